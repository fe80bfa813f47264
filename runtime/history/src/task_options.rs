//! The JSON form of a task's options (`Conditions`) in the column `more`. Durations are in
//! milliseconds.

use std::collections::BTreeMap;

use dtask_core::spec::{Conditions, Hooks, NotifyEvent, OnFailure, WorkerRequirements};
use serde::{Deserialize, Serialize};

/// The stored names of [`OnFailure`], by discriminant. The default is omitted.
const RULES: [&str; 4] = ["", "run", "fail", "only"];

macro_rules! stored_conditions { ($($field:ident => $own:ident: $type:ty,)*) => {
    /// [`Conditions`] as stored. Fields with default values are omitted.
    #[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
    #[serde(default)]
    pub(super) struct StoredConditions {
        $(#[serde(skip_serializing_if = "is_default")] $field: $type,)*
        #[serde(skip_serializing_if = "is_default")]
        at_most_once: bool,
        #[serde(skip_serializing_if = "is_default")]
        require: Vec<Box<str>>,
        #[serde(skip_serializing_if = "is_default")]
        prefer: Vec<Box<str>>,
        #[serde(skip_serializing_if = "is_default")]
        slots: Option<u32>,
        #[serde(skip_serializing_if = "is_default")]
        broadcast: bool,
        #[serde(skip_serializing_if = "is_default")]
        after_task: Vec<Box<str>>,
        #[serde(skip_serializing_if = "is_default")]
        on_upstream_failure: Box<str>,
        #[serde(skip_serializing_if = "is_default")]
        notify: BTreeMap<Box<str>, Box<str>>,
        #[serde(skip_serializing_if = "is_default")]
        late_after: Option<u64>,
        #[serde(skip_serializing_if = "is_default")]
        retain: Option<u64>,
        #[serde(skip_serializing_if = "is_default")]
        no_default_notify: bool,
        #[serde(skip_serializing_if = "is_default")]
        unique: Option<Box<str>>,
        #[serde(skip_serializing_if = "is_default")]
        on_finish: Option<Box<str>>,
        #[serde(skip_serializing_if = "is_default")]
        on_failure: Option<Box<str>>,
        #[serde(skip_serializing_if = "is_default")]
        hook_queue: Option<Box<str>>,
        #[serde(skip_serializing_if = "is_default")]
        durable: bool,
    }

    impl From<&Conditions> for StoredConditions {
        fn from(it: &Conditions) -> Self {
            Self {
                $($field: it.$own,)*
                at_most_once: it.at_most_once,
                // PostgreSQL's JSON cannot hold NUL, which older worker names could contain.
                require: it
                    .needs
                    .require
                    .iter()
                    .map(|it| it.replace('\0', "\u{fffd}").into())
                    .collect(),
                prefer: it.needs.prefer.clone(),
                slots: Some(it.needs.slots()).filter(|slots| *slots > 1),
                broadcast: it.needs.broadcast,
                durable: it.needs.durable,
                after_task: it.after.clone(),
                on_upstream_failure: RULES[it.on_failure as usize].into(),
                notify: it
                    .notify
                    .iter()
                    .map(|(event, url)| (event.name().into(), url.clone()))
                    .collect(),
                late_after: it.late_after_ms,
                retain: it.retain_ms,
                unique: it.unique.clone(),
                on_finish: it.hooks.on_finish.clone(),
                on_failure: it.hooks.on_failure.clone(),
                hook_queue: it.hooks.queue.clone(),
                no_default_notify: it.no_default_notify,
            }
        }
    }

    impl From<&StoredConditions> for Conditions {
        fn from(it: &StoredConditions) -> Self {
            let rule = RULES.iter().position(|rule| **rule == *it.on_upstream_failure);
            let url = |event: NotifyEvent| Some((event, it.notify.get(event.name())?.clone()));
            Self {
                $($own: it.$field,)*
                at_most_once: it.at_most_once,
                needs: WorkerRequirements {
                    require: it.require.clone(),
                    prefer: it.prefer.clone(),
                    extra_slots: it.slots.unwrap_or(1).saturating_sub(1),
                    broadcast: it.broadcast,
                    durable: it.durable,
                },
                after: it.after_task.clone(),
                on_failure: OnFailure::ALL[rule.unwrap_or(0)],
                notify: NotifyEvent::ALL.into_iter().filter_map(url).collect(),
                late_after_ms: it.late_after,
                retain_ms: it.retain,
                unique: it.unique.clone(),
                hooks: Hooks {
                    on_finish: it.on_finish.clone(),
                    on_failure: it.on_failure.clone(),
                    queue: it.hook_queue.clone(),
                },
                no_default_notify: it.no_default_notify,
            }
        }
    }
}}
dtask_proto::plain_conditions!(stored_conditions);

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
