//! Applies the search filters to one task, for the fuzz targets.

use dtask_client::api::ApiError;
use dtask_proto::v1;

use super::criteria::Criteria;

/// Whether the search filters of `request` select a task with this latest attempt.
pub fn search_selects(
    mut request: v1::ListTasksRequest,
    task: &v1::Task,
    attempt: Option<&v1::Execution>,
) -> Result<bool, ApiError> {
    Ok(Criteria::take(&mut request)?.is_none_or(|criteria| {
        criteria.matches_task(task)
            && (!criteria.needs_attempt() || criteria.matches_attempt(task, attempt))
            && (!criteria.needs_payload() || criteria.matches_payload(&task.payload))
    }))
}
