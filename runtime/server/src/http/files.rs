//! The web UI's files in `runtime/web`, which every build embeds. If `DTASK_WEB_DIR` is set, a debug
//! build reads them from there on each request, so a reload shows your changes.

use std::borrow::Cow;
use std::path::PathBuf;

/// The directory that replaces the embedded files.
pub(super) fn live_directory() -> Option<PathBuf> {
    if cfg!(debug_assertions) { std::env::var_os("DTASK_WEB_DIR").map(PathBuf::from) } else { None }
}

/// The content of a file in [`NAMES`]. Other names give `None`, which rules out path traversal.
pub(super) fn read(name: &str) -> Option<Cow<'static, str>> {
    let embedded = embedded(name)?;
    match live_directory() {
        Some(directory) => std::fs::read_to_string(directory.join(name)).ok().map(Cow::Owned),
        None => Some(Cow::Borrowed(embedded)),
    }
}

// `web` in this crate is a symbolic link to `runtime/web`, so that `cargo package` includes it.
macro_rules! files {
    (preloaded [$($preloaded:literal)*] others [$($other:literal)*]) => {
        /// The modules that the overview and task pages need.
        pub(super) const PRELOADED: &[&str] = &[$($preloaded),*];
        files! { $($preloaded)* $($other)* }
    };
    ($($name:literal)*) => {
        pub(super) const NAMES: &[&str] = &[$($name),*];

        fn embedded(name: &str) -> Option<&'static str> {
            Some(match name {
                $($name => include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/web/", $name)),)*
                _ => return None,
            })
        }
    };
}

// `tests/web/files.test.js` fails if a file is missing here or is in the wrong list.
files! {
    preloaded [
        "acts.js"
        "ansi.js"
        "api.js"
        "app.js"
        "attempt.js"
        "axis.js"
        "calls.js"
        "command.js"
        "copy.js"
        "ends.js"
        "fires.js"
        "frame.js"
        "hooks.js"
        "identity.js"
        "keys.js"
        "log.js"
        "login.js"
        "pages/now.js"
        "pages/task.js"
        "parts.js"
        "poll.js"
        "ranges.js"
        "rule.js"
        "runs.js"
        "say.js"
        "shape.js"
        "strip.js"
        "summary.js"
        "text.js"
        "time.js"
        "troubles.js"
        "vendor/lit-html/lit-html.js"
        "why.js"
    ]
    others [
        "activity.js"
        "app.css"
        "bulk.js"
        "chart.js"
        "chartarea.js"
        "charts.css"
        "dialog.js"
        "fields.js"
        "filters.js"
        "graph.js"
        "heat.js"
        "icon-failing.svg"
        "icon.svg"
        "index.html"
        "journal.js"
        "limits.js"
        "pages/audit.js"
        "pages/calendar.js"
        "pages/calendarform.js"
        "pages/calendars.js"
        "pages/cluster.js"
        "pages/edit.js"
        "pages/errors.js"
        "pages/execution.js"
        "pages/executions.js"
        "pages/fires.js"
        "pages/missing.js"
        "pages/queue.js"
        "pages/queues.js"
        "pages/tasks.js"
        "pages/workers.js"
        "queue.js"
        "retention.js"
        "scales.js"
        "series.js"
        "spec.js"
        "steady.js"
        "timeline.js"
        "vendor/lit-html/LICENSE"
        "workflow.js"
    ]
}
