//! Keeps a node of version 0.2.0, which ignores unknown fields, from widening a search.

use dtask_proto::v1;
use tonic::Status;

use super::{ApiError, level};

/// Whether a request has a filter that nodes evaluate row by row.
pub const fn is_search(request: &v1::ListTasksRequest) -> bool {
    !request.error.is_empty()
        || !request.error_group.is_empty()
        || request.exit_code.is_some()
        || !request.worker.is_empty()
        || request.finished_after.is_some()
        || request.finished_before.is_some()
        || !request.payload_field.is_empty()
}

/// Whether the node has ignored a part of the request.
pub const fn was_ignored(request: &v1::ListTasksRequest, page: &v1::ListTasksResponse) -> bool {
    is_search(request) && !page.searched || request.count && page.counts.is_empty()
}

/// Moves the filter of a bulk action to `search` if the request needs a node that knows that field.
/// An older node then finds no filter, and refuses the request.
pub fn protect(request: &mut v1::ActOnTasksRequest) -> Result<(), ApiError> {
    let has_search = request.filter.as_ref().is_some_and(is_search);
    if !has_search && request.rate.is_none() || request.search.is_some() {
        return Ok(());
    }
    let mut filter = request.filter.take().unwrap_or_default();
    let has_filter =
        (v1::ListTasksRequest { one_off: false, ..filter.clone() }) != Default::default();
    if !request.ids.is_empty() || request.all && has_filter {
        let detail = "a search or a rate needs filters or `all`, but not both, and no ids";
        return Err(ApiError::invalid("filter", detail, "select the tasks with filters alone"));
    }
    if std::mem::take(&mut request.all) {
        // This selects every task too.
        filter.created_after = Some(0);
    }
    request.search = Some(filter);
    Ok(())
}

/// Replaces the error of an older node, which has not found the filter that [`protect`] has moved.
pub fn explain(request: &v1::ActOnTasksRequest, status: Status) -> Status {
    let is_about_filter = |error: ApiError| error.0.errors.iter().any(|it| it.field == "filter");
    if request.search.is_some() && ApiError::from_status(&status).is_some_and(is_about_filter) {
        return level::node_too_old("search filters and rates").into_status();
    }
    status
}
