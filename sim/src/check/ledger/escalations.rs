//! Models how the failure of a hook or a compensation reaches an operator: its notifications
//! (S40, S48) and the list of failed compensations (S46).

use dtask_core::api::{Trouble, TroubleKind};
use dtask_core::spec::{NotifyEvent, Profile};

use super::access::namespace;
use super::hooks::is_hook;
use super::{FinalStatus, Ledger, LedgerRecord};
use crate::check::{Verdict, hold};

const EVENTS: [NotifyEvent; 2] = [NotifyEvent::Failure, NotifyEvent::Recovered];
/// The most compensations that the state keeps, and that their trouble names.
const KEPT_MAX: usize = 1_000;
const LISTED_MAX: usize = 20;

/// The profile of a hook or a compensation that descends from `root`.
pub(super) fn with_inherited_urls(task: Profile, root: &LedgerRecord) -> Profile {
    let (mut own, root) = (task.conditions().clone(), root.profile.conditions());
    if own.no_default_notify {
        return task;
    }
    (own.notify, own.no_default_notify) = (root.notify.clone(), root.no_default_notify);
    own.notify.retain(|(event, _)| EVENTS.contains(event));
    Profile { conditions: own.boxed(), ..task }
}

impl Ledger {
    pub(super) fn escalates(&self, id: &str) -> bool {
        is_hook(id) || id.contains("~undo.")
    }

    /// Expects the default notification that a hook or a compensation sends beside its own.
    pub(super) fn expect_escalation(&mut self, serial: u64, event: NotifyEvent) {
        let run = &self.records[&serial];
        let (own, number) = (run.profile.conditions(), run.run_number());
        if !self.escalates(&run.id) || !EVENTS.contains(&event) || own.no_default_notify {
            return;
        }
        let Some(url) = self.defaults.settings.notify.url(event).map(String::from) else { return };
        if own.url(event) != Some(&*url) || !namespace(&run.id).is_empty() {
            self.expect_notification(serial, number, event, &url, true);
        }
    }

    pub(super) fn keeps_next_compensation(&self) -> bool {
        self.failed_compensations.len() < KEPT_MAX
    }

    /// Updates the failed compensations for a run that has just finished.
    pub(super) fn track_compensation(&mut self, run: u64, end: FinalStatus) {
        let task = &self.records[&self.task_of(run)];
        if end == FinalStatus::Succeeded {
            self.failed_compensations.remove(&task.id);
        } else if end == FinalStatus::Failed
            && task.id.contains("~undo.")
            && !task.deleted
            && self.keeps_next_compensation()
        {
            self.failed_compensations.entry(task.id.clone()).or_insert(self.at);
        }
    }

    pub(super) fn erase_compensations(&mut self, erased: &str) {
        self.failed_compensations
            .retain(|id, _| **id != *erased && id.split('~').next() != Some(erased));
    }

    /// S46: one trouble counts the failed compensations and names the newest.
    pub fn s46_failed_compensations_are_exact(&self, troubles: &[Trouble]) -> Verdict {
        let mut all = Vec::from_iter(self.failed_compensations.iter().map(|(id, at)| (&**id, *at)));
        all.sort_by_key(|(_, at)| std::cmp::Reverse(*at));
        let named = Vec::from_iter(all.iter().copied().take(LISTED_MAX));
        let expected = all.last().map(|(_, since)| (*since, all.len() as u64, named));
        let found = troubles.iter().filter(|it| it.kind == TroubleKind::CompensationFailed);
        let found = found.map(|it| {
            (
                it.since,
                it.count,
                Vec::from_iter(it.tasks.iter().map(|task| (&*task.id, task.since))),
            )
        });
        let is_right = found.eq(expected);
        hold!("S46", is_right, "the compensations {all:?} have failed: {troubles:?}");
        Ok(())
    }
}
