//! Warns about submits and reads that are valid, but probably do not do what their author meant.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::sync::{Mutex, PoisonError};

use dtask_core::limits::OUTPUT_TAIL_BYTES_MAX;
use dtask_core::namespace;
use dtask_proto::v1;
use tracing::subscriber::NoSubscriber;

use crate::{Accepted, Context};

/// A process gives at most this many warnings, because task types can be made at run time.
const GIVEN_MAX: usize = 1_000;

/// The warnings that were given, each with its task type.
pub(crate) static GIVEN: Mutex<BTreeSet<(Warning, String)>> = Mutex::new(BTreeSet::new());

tokio::task_local! {
    /// The attempt whose handler is being polled.
    pub(crate) static ATTEMPT: Context;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Warning {
    IdSelectsNamespace,
    UniqueHidesDebounce,
    OwnSuccessor,
    OutputCut,
    NotText,
}

pub(crate) fn check_spec(spec: &v1::TaskSpec, client_has_namespace: bool) {
    let (id, space) = (&spec.id, namespace::of(&spec.id));
    // An id with `@` is a step's idempotency key, whose slashes select nothing.
    let selects = !client_has_namespace && !space.is_empty() && !id.contains('@');
    if selects && namespace::of(&spec.queue) != space {
        warn(
            Warning::IdSelectsNamespace,
            &spec.r#type,
            format_args!(
                "the id {id:?} puts the task and its queue in the namespace {space:?}; use another \
             character than `/`, or give the client that namespace"
            ),
        );
    }
    let is_one_off = spec.cron_expr.is_empty() && spec.every.is_none();
    if is_one_off && !spec.unique.is_empty() && spec.overlap() == v1::Overlap::BufferLatest {
        warn(
            Warning::UniqueHidesDebounce,
            &spec.r#type,
            format_args!(
                "`unique` keeps the first payload, although debouncing asks for the latest; remove \
             one of them"
            ),
        );
    }
}

pub(crate) fn check_accepted(task: &Accepted) {
    if task.created {
        return;
    }
    let _outside_a_handler = ATTEMPT.try_with(|attempt| {
        let own = attempt.task_id();
        if [own, namespace::local_name(namespace::of(own), own)].contains(&&*task.id) {
            warn(
                Warning::OwnSuccessor,
                attempt.task_type(),
                format_args!(
                    "task {own:?} submitted a task with its own id or unique key, so nothing was \
                 created; use another key, or return `Failure::again_after`"
                ),
            );
        }
    });
}

/// Warns if a result is not text, or is a command's and has the size to which a worker cuts that.
pub(crate) fn check_result(task_type: &str, stored: &[u8]) {
    if std::str::from_utf8(stored).is_err() {
        let message = format_args!("the result is not UTF-8; encode it, as with base64");
        warn(Warning::NotText, task_type, message);
    }
    if task_type != "exec" {
        return;
    }
    // Text is stored as a JSON string, without its final newline.
    let bytes = serde_json::from_slice::<String>(stored).map_or(stored.len(), |text| text.len());
    if (OUTPUT_TAIL_BYTES_MAX - 1..=OUTPUT_TAIL_BYTES_MAX).contains(&bytes) {
        let advice = "write large output to a file, or use `dtask work --handler`";
        let message = "the result is only the last 64 KiB of the command's output";
        warn(Warning::OutputCut, task_type, format_args!("{message}; {advice}"));
    }
}

fn warn(warning: Warning, task_type: &str, message: std::fmt::Arguments<'_>) {
    let mut given = GIVEN.lock().unwrap_or_else(PoisonError::into_inner);
    if given.len() >= GIVEN_MAX || !given.insert((warning, task_type.to_owned())) {
        return;
    }
    drop(given);
    if tracing::dispatcher::get_default(tracing::Dispatch::is::<NoSubscriber>) {
        let _nowhere_to_report = writeln!(std::io::stderr(), "dtask: type {task_type}: {message}");
    } else {
        tracing::warn!(task_type, "{message}");
    }
}
