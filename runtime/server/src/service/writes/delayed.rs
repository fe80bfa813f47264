//! Recognizes a repeated submit of a delayed task. The client computes `at` from its clock, so the
//! repeat has a later `at` and would otherwise be an ID conflict.

use dtask_client::api::{ApiError, Reason};
use dtask_proto::v1;

use crate::service::{Api, op};

/// The stored task's delay may differ from the requested one by 10%, within these limits. That covers
/// the clock difference between client and leader, and the time that the first submit took.
const TOLERANCE_MS_MIN: u64 = 2_000;
const TOLERANCE_MS_MAX: u64 = 60_000;

impl Api {
    /// Submits a task whose `at` lies `delay_ms` after the client's current time.
    pub(super) async fn submit_delayed(
        &self,
        mut request: v1::SubmitTaskRequest,
        delay_ms: i64,
    ) -> Result<v1::SubmitTaskResponse, ApiError> {
        if request.task.as_ref().is_none_or(|spec| spec.at.is_none()) {
            let hint = "set task.at to the current time plus the delay";
            return Err(self.count_refusal(ApiError::invalid("delay", "requires task.at", hint)));
        }
        let conflict = match self.submit_once(request.clone()).await {
            Err(error) if error.is(Reason::IdConflict) => error,
            result => return result,
        };
        let spec = request.task.get_or_insert_default();
        let read = v1::GetTaskRequest { id: spec.id.clone(), stale: false };
        let stored = self.call::<op::GetTask>(read).await;
        let Some(at) = stored.ok().and_then(|task| due_time_with_delay(&task, delay_ms)) else {
            return Err(conflict);
        };
        // The state machine compares all other fields. The idempotency key is left out, because it was
        // recorded with the request's own `at`.
        spec.at = Some(at);
        request.request_id.clear();
        self.submit_once(request).await
    }
}

/// The due time of `task`, if it was submitted with about this delay.
fn due_time_with_delay(task: &v1::Task, delay_ms: i64) -> Option<i64> {
    let stored_delay_ms = task.at?.saturating_sub(task.created_at) / 1_000;
    let tolerance_ms = (delay_ms.unsigned_abs() / 10).clamp(TOLERANCE_MS_MIN, TOLERANCE_MS_MAX);
    task.at.filter(|_| stored_delay_ms.abs_diff(delay_ms) <= tolerance_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tolerance_grows_with_the_delay() {
        let is_repeat = |stored_s: i64, requested_s: i64| {
            let task = v1::Task { at: Some(stored_s * 1_000_000), ..v1::Task::default() };
            due_time_with_delay(&task, requested_s * 1_000).is_some()
        };
        assert!(is_repeat(4, 5) && is_repeat(3_570, 3_600));
        assert!(!is_repeat(1, 55) && !is_repeat(55, 0) && !is_repeat(3_480, 3_600));
    }
}
