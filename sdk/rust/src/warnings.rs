//! Warns about a command's result that the worker has probably cut.

use std::io::Write as _;
use std::sync::Once;

use dtask_core::limits::OUTPUT_TAIL_BYTES_MAX;
use tracing::subscriber::NoSubscriber;

const CUT: &str = "the result is only the last 64 KiB of the command's output; write large output to \
                   a file, or use `dtask work --handler`";

/// Warns once in each process if [`is_cut`].
pub(crate) fn check_result(task_type: &str, stored: &[u8]) {
    static WARNED: Once = Once::new();
    if is_cut(task_type, stored) {
        WARNED.call_once(|| {
            if tracing::dispatcher::get_default(tracing::Dispatch::is::<NoSubscriber>) {
                let _nowhere_to_report = writeln!(std::io::stderr(), "dtask: {CUT}");
            } else {
                tracing::warn!(task_type, "{CUT}");
            }
        });
    }
}

/// Whether a result is a command's and has the size to which a worker cuts that.
pub(crate) fn is_cut(task_type: &str, stored: &[u8]) -> bool {
    // Text is stored as a JSON string, without its final newline.
    let bytes = || serde_json::from_slice::<String>(stored).map_or(stored.len(), |text| text.len());
    task_type == "exec" && (OUTPUT_TAIL_BYTES_MAX - 1..=OUTPUT_TAIL_BYTES_MAX).contains(&bytes())
}
