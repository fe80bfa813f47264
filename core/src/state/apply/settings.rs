//! Applies updates of the cluster's settings (P17.10, P17.12).

use crate::spec::conditions::KEEP_FOREVER;
use crate::spec::{Conditions, NotifyEvent, QuotasUpdate, SettingsUpdate};
use crate::state::rows::settings::SettingsRow;
use crate::state::{Applied, Refusal, State};

impl State {
    pub(super) fn update_settings(&mut self, update: &SettingsUpdate) -> Applied {
        let Some(quotas) = self.quotas().updated(&update.quotas) else {
            return Applied::Refused(Refusal::Full);
        };
        let former =
            (update.quotas != QuotasUpdate::default()).then(|| self.former_limits_under(&quotas));
        let (at, next_serial) = (self.meta.at, self.meta.next_serial);
        let late = |row: &SettingsRow| {
            row.values.notify.url(NotifyEvent::Late).map(|_| row.values.late_after_ms)
        };
        self.cluster.edit_settings(|row| {
            let late_before = late(row);
            row.update(update, quotas, at);
            if let Some(former) = former {
                row.former = former;
            }
            if late(row) != late_before {
                row.late_from_serial = next_serial;
            }
            // A URL that is set later must be notified of the faults that are still active.
            if row.values.notify.node.is_none() {
                row.faults.clear();
            }
        });
        if update.notify.as_ref().is_some_and(|targets| targets.trouble.is_none()) {
            while let Some(key) = self.open_troubles().keys().next().cloned() {
                self.cluster.troubles.remove(&key);
            }
        }
        Applied::Done
    }

    /// How long history keeps a task with these conditions, or `None` for forever.
    pub(in crate::state) fn retain_ms_of(&self, conditions: &Conditions) -> Option<u64> {
        let default = || self.settings().map(|row| row.values.retain_ms);
        conditions.retain_ms.or_else(default).filter(|ms| *ms != KEEP_FOREVER)
    }
}
