//! The rule for which tasks an access token may start. `apply` enforces it, and the API uses it to
//! explain a refusal.

use alloc::string::String;

use super::Profile;
use super::conditions::{NOTIFY_KIND, NOTIFY_QUEUE};
use crate::grant::TokenGrant;
use crate::namespace;

/// A permission that an access token lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MissingAccess {
    /// The task's queue.
    Queue,
    /// The task's type.
    Kind,
    /// All types, which a debounced task needs because it replaces tasks of any type.
    AllKinds,
    /// The type of the tasks that send notifications.
    NotifyKind,
    /// The queue with this name, in which notifications are sent.
    NotifyQueue(String),
    /// The type of a hook.
    HookKind(String),
    /// The queue of the hooks.
    HookQueue(String),
}

impl MissingAccess {
    /// The first permission that `grant` lacks to start a task or step with this profile.
    pub fn to_start(grant: &TokenGrant, task: &Profile) -> Option<Self> {
        let hooks = &task.conditions().hooks;
        if !grant.covers_queue(&task.queue) {
            Some(Self::Queue)
        } else if !grant.can_start(&task.kind) {
            Some(Self::Kind)
        } else if task.debounce.is_some() && !grant.scoped_kinds().is_empty() {
            Some(Self::AllKinds)
        } else if let Some((_, kind)) = hooks.kinds().find(|(_, kind)| !grant.can_start(kind)) {
            Some(Self::HookKind(kind.into()))
        } else if let Some(queue) = hooks.queue.as_deref().filter(|it| !grant.covers_queue(it)) {
            Some(Self::HookQueue(queue.into()))
        } else if task.conditions().notify.is_empty() {
            None
        } else if !grant.can_start(NOTIFY_KIND) {
            Some(Self::NotifyKind)
        } else {
            let queue = namespace::qualify(grant.namespace().unwrap_or(""), NOTIFY_QUEUE);
            (!grant.covers_queue(&queue)).then_some(Self::NotifyQueue(queue))
        }
    }
}
