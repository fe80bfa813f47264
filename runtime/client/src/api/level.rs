//! Keeps an older node from accepting a task and silently ignoring its newer fields.
//!
//! Nodes of version 0.2.0 and older drop unknown fields, but refuse unknown notification events. A
//! spec with a field of feature level 3 therefore carries [`LEVEL_3_MARK`], which newer nodes drop.

use dtask_core::spec::conditions::LEVEL_3_MARK;
use dtask_proto::v1;
use tonic::Code;

use super::{ApiError, Reason};

/// Adds the mark if the spec needs it. Call this on every spec that a submit or update sends.
pub fn mark(spec: &mut v1::TaskSpec) {
    let texts = [&spec.unique, &spec.on_finish, &spec.on_failure, &spec.hook_queue];
    if texts.iter().any(|text| !text.is_empty())
        || spec.durable
        || !spec.calendars.is_empty()
        || spec.on_closed != 0
        || spec.business_day.is_some()
        || spec.unique_for.is_some()
        || spec.hook_retries.or(spec.lost_retries).is_some()
        || spec.steps.iter().any(|step| step.lost_retries.is_some())
    {
        spec.notify.insert(LEVEL_3_MARK.0.to_owned(), LEVEL_3_MARK.1.to_owned());
    }
}

/// Replaces an older node's refusal of the mark with its cause. Other errors are unchanged.
pub fn explain(error: ApiError) -> ApiError {
    // Released nodes name the unknown event only in this text.
    let is_mark = |it: &v1::FieldError| it.field == "notify" && it.detail.contains(LEVEL_3_MARK.0);
    match error.0.errors.iter().any(is_mark) {
        true => node_too_old("calendars, durable tasks, unique keys, hooks and lost_retries"),
        false => error,
    }
}

/// The error for `features`, in the plural, that the responding node does not know.
pub fn node_too_old(features: &str) -> ApiError {
    let detail = format!(
        "{features} require DTask 0.3.0, but the node runs an older version; upgrade the cluster"
    );
    ApiError::new(Code::FailedPrecondition, Reason::FeatureLevelTooLow, detail)
}

/// The error for a field of a request that the leader would ignore.
pub fn leader_too_old(field: &str, release: &str) -> ApiError {
    let detail = format!(
        "`{field}` requires DTask {release}, but the leader runs an older version; finish \
         upgrading the cluster"
    );
    ApiError::new(Code::FailedPrecondition, Reason::FeatureLevelTooLow, detail)
}

/// The error for a call that a `node` or the `leader` does not have.
pub fn unknown_operation(server: &str) -> ApiError {
    let detail = format!(
        "the {server} runs an older version of DTask that lacks this operation; finish upgrading \
         the cluster"
    );
    ApiError::new(Code::FailedPrecondition, Reason::FeatureLevelTooLow, detail)
}

#[cfg(test)]
mod tests {
    use dtask_proto::fields::{FIELDS, InStep};

    use super::*;
    use crate::api::json::read;

    #[test]
    fn exactly_the_fields_of_level_3_are_marked() {
        for field in FIELDS {
            let own = format!(r#"{{"{}":{}}}"#, field.name, field.example);
            let in_step = (field.step != InStep::None).then(|| format!(r#"{{"steps":[{own}]}}"#));
            for json in in_step.into_iter().chain([own]) {
                let mut spec: v1::TaskSpec = read(json.as_bytes()).expect(&json);
                mark(&mut spec);
                assert_eq!(spec.notify.contains_key(LEVEL_3_MARK.0), field.level == 3, "{json}");
            }
        }
    }
}
