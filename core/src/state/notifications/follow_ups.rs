//! Chooses who is notified when a hook or a compensation fails or recovers (P17.7).
//!
//! The failure of a step or a child reaches the run that waits for it. Hooks and compensations, the
//! *follow-ups*, start after their run has its outcome, so they must report their own failures.
//! From feature level 4, each notifies the URL of its *root*, the submitted task from which it
//! descends, and also the cluster's default URL. Below that level, they inherit no URL and get no
//! default one.

use crate::id::RecordRef;
use crate::spec::role::Role;
use crate::spec::{NotifyEvent, Profile};
use crate::state::State;

/// The events that hooks and compensations notify.
const OUTCOME_EVENTS: [NotifyEvent; 2] = [NotifyEvent::Failure, NotifyEvent::Recovered];

/// Gives a new hook or compensation of `run` the notification settings of its root. They are
/// copied, because the root may have left memory when the task fails or is retried.
pub(in crate::state) fn inherit_notify(
    state: &State,
    run: RecordRef,
    mut task: Profile,
) -> Profile {
    if state.rules().notifies_for_root()
        && !task.conditions().no_default_notify
        && let Some(root) = state.root_profile_of(run).map(Profile::conditions)
    {
        let mut own = task.conditions().clone();
        own.notify.extend(root.notify.iter().filter(|it| OUTCOME_EVENTS.contains(&it.0)).cloned());
        own.no_default_notify = root.no_default_notify;
        task.conditions = own.boxed();
    }
    task
}

/// The default URL that a hook or a compensation notifies in addition to its own.
pub(super) fn added_default_url(
    state: &State,
    source: RecordRef,
    event: NotifyEvent,
) -> Option<&str> {
    let url = state.settings()?.values.notify.url(event)?;
    let (id, own) = (state.id_of(source)?, state.profile_of(source)?.conditions());
    // A namespace has its own workers and secrets, so an equal URL can be another receiver.
    let is_repeat = own.url(event) == Some(url) && crate::namespace::of(id).is_empty();
    let applies = notifies_for_root(state, id) && OUTCOME_EVENTS.contains(&event);
    (applies && !own.no_default_notify && !is_repeat).then_some(url)
}

/// Whether a task is a hook or a compensation that notifies the receivers of its root (P17.7).
pub(super) fn notifies_for_root(state: &State, id: &str) -> bool {
    state.rules().notifies_for_root() && Role::of(id).is_follow_up()
}
