//! Defines the task that posts a notification: its type, queue, retries and timeout.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use crate::namespace;
use crate::spec::conditions::{NOTIFY_KIND, NOTIFY_QUEUE};
use crate::spec::task::defaults;
use crate::spec::workflows::steps::StepTask;
use crate::spec::{Backoff, Conditions, Profile, RetryPolicy, TaskMetadata};

/// These retries outlast a receiver that is unavailable for 30 minutes.
const RETRY: RetryPolicy = RetryPolicy {
    max_retries: 10,
    backoff: Backoff::Exponential,
    backoff_base_ms: 10_000,
    backoff_max_ms: defaults::BACKOFF_MAX_MS * 2,
    no_retry_exit: Vec::new(),
};
const RUN_TIMEOUT_MS: u64 = 30_000;

/// A notification task in the namespace `home`.
pub(super) fn work(
    home: &str,
    about: TaskMetadata,
    retain_ms: Option<u64>,
    payload: String,
) -> StepTask {
    let profile = Profile {
        kind: NOTIFY_KIND.into(),
        queue: namespace::qualify(home, NOTIFY_QUEUE).into(),
        retry: RETRY,
        run_timeout_ms: RUN_TIMEOUT_MS,
        key: Box::default(),
        debounce: None,
        about,
        conditions: Conditions { retain_ms, ..Conditions::default() }.boxed(),
    };
    StepTask { priority: defaults::PRIORITY, profile, payload: payload.into(), reused_result: None }
}
