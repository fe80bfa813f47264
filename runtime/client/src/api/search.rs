//! Recognizes search filters, and puts those of a bulk action where every node accepts them.

use dtask_proto::v1;

use super::ApiError;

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

/// Moves the filter of a bulk action to `search` if it has a search filter or a rate. Nodes of
/// release 0.4.0 refuse those with `filter`.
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
