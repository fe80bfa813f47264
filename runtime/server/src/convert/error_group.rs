//! Assigns a failed attempt to the group of attempts with the same cause.

use dtask_core::api::error_group;
use dtask_core::spec::AttemptOutcome;
use dtask_proto::v1::{self, ExecutionStatus};

/// The hexadecimal digits of a group's id.
const ID_DIGITS: usize = 12;

/// The line that describes a failed attempt. It is never empty.
pub(crate) fn headline(failure: &v1::Execution) -> String {
    let outcome = match failure.status() {
        ExecutionStatus::Lost => AttemptOutcome::Lost,
        ExecutionStatus::TimedOut => AttemptOutcome::TimedOut,
        _ => AttemptOutcome::Failed,
    };
    outcome.headline(&failure.error, failure.exit_code.or(failure.signal.map(i32::saturating_neg)))
}

/// The id of the group of a headline.
pub(crate) fn id(headline: &str) -> String {
    format!("{:0ID_DIGITS$x}", error_group(headline))
}

pub(crate) fn is_id(text: &str) -> bool {
    text.len() == ID_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
