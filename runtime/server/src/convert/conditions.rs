//! Converts a task's optional settings (`Conditions`) between the API and `dtask_core`.

use std::collections::BTreeMap;

use dtask_core::spec::conditions::{KEEP_FOREVER, NO_DEFAULT_NOTIFY, RETAIN_FOREVER};
use dtask_core::spec::{Conditions, ConditionsDraft, FieldError, OnFailure};
use dtask_proto::v1::{self, Delivery, OnUpstreamFailure};

use super::scalars::{decode_enum, millis};

/// Collects the unvalidated conditions of a spec. Unrecognized enum values are added to `unknown`.
pub(super) fn draft<'a>(
    spec: &'a v1::TaskSpec,
    unknown: &mut Vec<FieldError>,
) -> ConditionsDraft<'a> {
    ConditionsDraft {
        queue_timeout_ms: spec.queue_timeout,
        deadline_ms: spec.deadline,
        at_most_once: decode_enum("delivery", spec.delivery, Some, unknown)
            == Some(Delivery::AtMostOnce),
        require: pairs(&spec.require),
        prefer: pairs(&spec.prefer),
        slots: spec.slots,
        broadcast: spec.broadcast,
        after: &spec.after_task,
        on_failure: decode_enum(
            "on_upstream_failure",
            spec.on_upstream_failure,
            on_failure,
            unknown,
        ),
        notify: pairs(&spec.notify),
        late_after_ms: spec.late_after,
        retain_ms: spec.retain,
    }
}

pub(super) fn fill_task(conditions: &Conditions, task: &mut v1::Task) {
    let Conditions { needs, after, notify, .. } = conditions;
    task.queue_timeout = conditions.queue_timeout_ms.map(millis);
    task.deadline = conditions.deadline_ms.map(millis);
    task.delivery = if conditions.at_most_once { Delivery::AtMostOnce.into() } else { 0 };
    (task.require, task.prefer) = (labels(&needs.require), labels(&needs.prefer));
    task.slots = Some(needs.slots()).filter(|slots| *slots > 1);
    task.broadcast = needs.broadcast;
    task.after_task = after.iter().map(ToString::to_string).collect();
    task.on_upstream_failure = on_failure_to_proto(conditions.on_failure).into();
    task.notify =
        notify.iter().map(|(event, url)| (event.name().into(), url.to_string())).collect();
    if conditions.no_default_notify {
        task.notify.insert(NO_DEFAULT_NOTIFY.0.into(), NO_DEFAULT_NOTIFY.1.into());
    }
    task.late_after = conditions.late_after_ms.map(millis);
    task.retain =
        conditions.retain_ms.map(|ms| if ms == KEEP_FOREVER { RETAIN_FOREVER } else { millis(ms) });
}

pub(super) fn pairs(map: &BTreeMap<String, String>) -> Vec<(&str, &str)> {
    if map.is_empty() {
        return Vec::new();
    }
    map.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect()
}

/// Splits `name=value` labels into a map.
pub(super) fn labels(labels: &[Box<str>]) -> BTreeMap<String, String> {
    let pairs = labels.iter().map(|label| label.split_once('=').unwrap_or((label, "")));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

pub(super) const fn on_failure(value: OnUpstreamFailure) -> Option<OnFailure> {
    match value {
        OnUpstreamFailure::Unspecified => None,
        OnUpstreamFailure::Skip => Some(OnFailure::Skip),
        OnUpstreamFailure::Run => Some(OnFailure::Run),
        OnUpstreamFailure::Fail => Some(OnFailure::Fail),
        OnUpstreamFailure::Only => Some(OnFailure::Only),
    }
}

/// Converts a rule to its API value. The default rule is shown as unspecified.
pub(super) const fn on_failure_to_proto(rule: OnFailure) -> OnUpstreamFailure {
    match rule {
        OnFailure::Skip => OnUpstreamFailure::Unspecified,
        OnFailure::Run => OnUpstreamFailure::Run,
        OnFailure::Fail => OnUpstreamFailure::Fail,
        OnFailure::Only => OnUpstreamFailure::Only,
    }
}
