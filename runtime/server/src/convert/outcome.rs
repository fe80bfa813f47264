//! Describes the outcome of an attempt for people.

use dtask_proto::v1::{self, ExecutionStatus};

/// Returns the attempt's error, or else its exit code, signal or timeout. The text may be empty.
pub fn failure_text(execution: &v1::Execution) -> String {
    match (execution.error.as_str(), execution.exit_code, execution.signal) {
        ("", Some(code), _) if code != 0 => format!("exit code {code}"),
        ("", _, Some(signal)) => format!("killed by signal {signal}"),
        ("", _, _) if execution.status() == ExecutionStatus::TimedOut => "timed out".to_owned(),
        (error, _, _) => error.to_owned(),
    }
}
