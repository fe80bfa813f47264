//! Creates notification tasks (P17.7). The entry that causes an event also creates its task, so
//! there is exactly one across leader changes, and it is retried like any task. Upholds S40.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use super::defaults::{admit_default, defaults_for};
use super::follow_ups::{added_default_url, notifies_for_root};
use super::message::{self, Notice, Subject};
use super::task::work;
use crate::id::{RecordRef, Slot};
use crate::invariant::Assume;
use crate::namespace;
use crate::seeded_bugs::Bug;
use crate::spec::workflows::steps::TaskNames;
use crate::spec::{NotifyEvent, TaskMetadata, role};
use crate::state::State;
use crate::state::changes::Changes;
use crate::state::view::{RunCause, TaskStatus};

/// Sends `failure` or `recovered` for a run that has just finished. Call it before the run is
/// counted in its task's failure streak.
pub(in crate::state) fn run_finished(
    state: &mut State,
    slot: Slot,
    status: TaskStatus,
    changes: &mut Changes,
) {
    let task = state.records.parent_of(slot).and_then(|task| state.records.series(task.slot));
    let was_failing = task.is_some_and(|task| task.failures > 0);
    if status == TaskStatus::Failed && (!was_failing || Bug::EveryFailureNotifies.is_on()) {
        notify(state, slot, NotifyEvent::Failure, changes);
    } else if status == TaskStatus::Succeeded && was_failing {
        notify(state, slot, NotifyEvent::Recovered, changes);
    }
}

/// Notifies an event of a run. A hook or a compensation can have 2 receivers: the URL that it has
/// inherited, and the cluster's default. Any other task has at most one.
pub(in crate::state) fn notify(
    state: &mut State,
    slot: Slot,
    event: NotifyEvent,
    changes: &mut Changes,
) {
    let named = state.records.reference(slot);
    let urls = [
        notify_url(state, named, event).map(|url| (url, defaults_for(state, named).is_some())),
        added_default_url(state, named, event).map(|url| (url, true)),
    ];
    let urls = urls.map(|it| it.map(|(url, is_default)| (Box::<str>::from(url), is_default)));
    for (url, is_default) in urls.into_iter().flatten() {
        let Some(run) = state.run_view(slot).filter(|run| run.cause != RunCause::Backfill) else {
            return;
        };
        let notice = Notice { event, url, subject: Subject::Run(run), serial: named.serial };
        post_notice(state, named, &notice, is_default, changes);
    }
}

/// The URL for an event of a task or run: its own, or else the cluster's default.
pub(super) fn notify_url(state: &State, source: RecordRef, event: NotifyEvent) -> Option<&str> {
    match defaults_for(state, source) {
        Some(row) => row.values.notify.url(event),
        None => state.profile_of(source)?.conditions().url(event),
    }
}

/// Creates the task that posts a notice about `source`, a run or task, or counts the notice as
/// suppressed. Returns false if the namespace or the cluster is full.
pub(super) fn post_notice(
    state: &mut State,
    source: RecordRef,
    notice: &Notice,
    is_default: bool,
    changes: &mut Changes,
) -> bool {
    if is_default && !admit_default(state, source, notice.event) {
        return true;
    }
    // P12.10: a notification can cost 100 times as much as its task.
    if !is_default && state.is_at_hard_quota(source.slot) {
        return false;
    }
    let found = state.profile_of(source).zip(state.id_of(source));
    let Some((own, task)) = found.assume("the source of a notice exists") else { return false };
    let context = state.rules().adds_notice_context().then(|| message::MessageContext {
        ui_url: state.settings().map_or("", |row| &row.values.ui_url),
        output: notice.subject.run().and_then(|run| run.token).map_or(&[], |it| state.tail_of(it)),
        labels: state.rules().labels_notices().then(|| {
            let record = state.task_of(source).and_then(|task| state.record(task));
            let name = record.map(|it| it.body.name()).filter(|name| !name.is_empty());
            [name.unwrap_or(task), &own.kind, &own.queue]
        }),
    });
    let payload = message::run(notice, task, context);
    let (event, serial) = (notice.event.name(), notice.serial);
    // An id that starts like a hook's or a compensation's would make the notification notify.
    let root = if notifies_for_root(state, task) { role::root_of(task) } else { task };
    // A default notification is outside the task's namespace, whose tokens and workers must not
    // see the cluster's URL.
    let (home, id, name) = match is_default {
        true => ("", format!("cluster~{event}.{serial}"), format!("{task}~{event}")),
        false => (namespace::of(task), format!("{root}~{event}.{serial}"), String::new()),
    };
    let about = if is_default { TaskMetadata::default() } else { own.about.clone() };
    let work = work(home, about, own.conditions().retain_ms, payload);
    // This is refused only with 20 million records in memory.
    state.spawn_task(TaskNames { id: &id, name: &name }, &work, changes).is_ok()
}
