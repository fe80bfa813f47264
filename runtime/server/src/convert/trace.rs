//! Trace context that a submit takes from HTTP headers or from environment variables.

use dtask_core::spec::TraceContext;
use dtask_proto::v1;

/// Sets a trace context on each task that has none of its own. As the W3C standard asks, a malformed
/// `parent` is ignored, and a `state` that cannot be kept is dropped.
pub fn inherit(parent: &str, state: &str, tasks: &mut [v1::TaskSpec]) {
    let Ok(trace) = TraceContext::parse(parent, state).or_else(|_| TraceContext::parse(parent, ""))
    else {
        return;
    };
    for task in tasks.iter_mut().filter(|it| it.traceparent.is_empty() && it.tracestate.is_empty())
    {
        task.traceparent = trace.parent().to_owned();
        task.tracestate = trace.state().to_owned();
    }
}
