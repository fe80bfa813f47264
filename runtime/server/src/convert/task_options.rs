//! Converts a task's optional settings (`Conditions`) between the API and `dtask_core`.

use std::collections::BTreeMap;

use dtask_core::spec::conditions::{KEEP_FOREVER, LEVEL_3_MARK, NO_DEFAULT_NOTIFY, RETAIN_FOREVER};
use dtask_core::spec::{Conditions, ConditionsDraft, FieldError, HooksDraft, OnFailure};
use dtask_proto::plain_conditions;
use dtask_proto::v1::{self, Delivery};

use super::scalars::{Choice as _, Plain as _, choice, decode_enum, millis};

/// Collects the unvalidated conditions of a spec. Unrecognized enum values are added to `unknown`.
pub(super) fn draft<'a>(
    spec: &'a v1::TaskSpec,
    unknown: &mut Vec<FieldError>,
) -> ConditionsDraft<'a> {
    let delivery = decode_enum("delivery", spec.delivery, unknown);
    let mut notify = pairs(&spec.notify);
    notify.retain(|entry| *entry != LEVEL_3_MARK);
    macro_rules! draft { ($($field:ident => $own:ident: $type:ty,)*) => {
        ConditionsDraft {
            $($own: spec.$field,)*
            at_most_once: delivery == Some(Delivery::AtMostOnce),
            require: pairs(&spec.require),
            prefer: pairs(&spec.prefer),
            slots: spec.slots,
            broadcast: spec.broadcast,
            durable: spec.durable,
            after: &spec.after_task,
            on_failure: choice("on_upstream_failure", spec.on_upstream_failure, unknown),
            notify,
            late_after_ms: spec.late_after,
            retain_ms: spec.retain,
            unique: &spec.unique,
            hooks: HooksDraft {
                on_finish: &spec.on_finish,
                on_failure: &spec.on_failure,
                queue: &spec.hook_queue,
            },
        }
    }}
    plain_conditions!(draft)
}

pub(super) fn fill_task(conditions: &Conditions, task: &mut v1::Task) {
    macro_rules! fill { ($($field:ident => $own:ident: $type:ty,)*) => {
        // The pattern makes a field that is neither plain nor copied below fail to compile.
        let Conditions {
            $($own,)* at_most_once: _, needs: _, after: _, on_failure: _, notify: _,
            late_after_ms: _, retain_ms: _, no_default_notify: _, unique: _, hooks: _,
        } = *conditions;
        $(task.$field = $own.for_api();)*
    }}
    plain_conditions!(fill);
    let (needs, after, notify) = (&conditions.needs, &conditions.after, &conditions.notify);
    task.delivery = if conditions.at_most_once { Delivery::AtMostOnce.into() } else { 0 };
    (task.require, task.prefer) = (labels(&needs.require), labels(&needs.prefer));
    task.slots = Some(needs.slots()).filter(|slots| *slots > 1);
    (task.broadcast, task.durable) = (needs.broadcast, needs.durable);
    task.after_task = after.iter().map(ToString::to_string).collect();
    task.on_upstream_failure = on_failure_to_proto(conditions.on_failure);
    task.notify =
        notify.iter().map(|(event, url)| (event.name().into(), url.to_string())).collect();
    if conditions.no_default_notify {
        task.notify.insert(NO_DEFAULT_NOTIFY.0.into(), NO_DEFAULT_NOTIFY.1.into());
    }
    let (hooks, text) =
        (&conditions.hooks, |it: &Option<Box<str>>| it.as_deref().unwrap_or("").into());
    (task.unique, task.hook_queue) = (text(&conditions.unique), text(&hooks.queue));
    (task.on_finish, task.on_failure) = (text(&hooks.on_finish), text(&hooks.on_failure));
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

/// Converts a rule to its API value. The default rule is shown as unspecified.
pub(super) fn on_failure_to_proto(rule: OnFailure) -> i32 {
    if rule == OnFailure::Skip { 0 } else { rule.to_api() }
}
