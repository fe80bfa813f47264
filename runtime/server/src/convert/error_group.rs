//! Assigns a failed attempt to the group of attempts with the same cause.

use dtask_core::api::error_group;
use dtask_proto::v1::{self, ExecutionStatus};

use super::failure_text;

/// The hexadecimal digits of a group's id.
const ID_DIGITS: usize = 12;

/// The line that describes a failed attempt. It is never empty.
pub(crate) fn headline(failure: &v1::Execution) -> String {
    match failure_text(failure).lines().find(|line| !line.trim().is_empty()) {
        Some(line) => line.trim(),
        None if failure.status() == ExecutionStatus::Lost => "the worker was lost",
        None if failure.status() == ExecutionStatus::TimedOut => "timed out",
        None => "failed without an error message",
    }
    .to_owned()
}

/// The id of the group of a headline.
pub(crate) fn id(headline: &str) -> String {
    format!("{:0ID_DIGITS$x}", error_group(headline))
}

pub(crate) fn is_id(text: &str) -> bool {
    text.len() == ID_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
