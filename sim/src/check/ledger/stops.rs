//! Ends: of a run, of its task, and those that somebody asked for (S13).

use std::collections::BTreeSet;

use dtask_core::id::RecordRef;
use dtask_core::state::{Applied, RequestId};
use dtask_core::time::Timestamp;

use super::steps::Outcome;
use super::{End, Entry, Kind, Ledger, Meaning, Record, Said};
use crate::check::{Violation, hold};

impl Ledger {
    pub(super) fn end(&mut self, serial: u64, end: End, at: Timestamp) {
        let Some(record) = self.records.get_mut(&serial) else { return };
        self.unfinished.remove(&serial);
        record.done = Some(end);
        record.done_at = at;
        // What has ended is not paused.
        record.paused = None;
        self.paused.remove(&serial);
        record.flow.outcome.good.get_or_insert(end == End::Succeeded);
        let outcome = record.flow.outcome.clone();
        let Kind::Run { parent } = record.kind else {
            self.ids_kept += 1;
            return self.hand_on(serial, &outcome);
        };
        if end != End::Replaced {
            self.hand_on(parent, &outcome);
        }
        match self.records.get_mut(&parent) {
            Some(Record { kind: Kind::Recurring { unfinished, .. }, .. }) => {
                unfinished.remove(&serial);
                self.next_may_begin(parent, at);
                self.wind(parent, at);
                self.close_if_over(parent, at);
            }
            Some(task @ Record { kind: Kind::Again { .. }, .. }) => {
                task.kind = Kind::Again { unfinished: BTreeSet::new() };
                (task.done, task.done_at, task.paused) = (Some(end), at, None);
                self.paused.remove(&parent);
                self.ids_kept += 1;
            }
            Some(_) | None => {}
        }
    }

    /// Ends a recurring task without further fire times once its runs have ended.
    pub(super) fn close_if_over(&mut self, serial: u64, at: Timestamp) {
        let Some(record) = self.records.get_mut(&serial) else { return };
        if let Kind::Recurring { unfinished, closing: Some(end), hand: None, .. } = &record.kind
            && unfinished.is_empty()
            && record.done.is_none()
        {
            record.done = Some(*end);
            (record.done_at, record.paused) = (at, None);
            self.paused.remove(&serial);
            self.ids_kept += 1;
            self.hand_on(serial, &Outcome::default());
        }
    }

    pub(super) fn cancel(
        &mut self,
        entry: Entry<'_>,
        target: RecordRef,
        key: Option<RequestId<'_>>,
        answer: Applied,
    ) -> Result<Meaning, Violation> {
        if let Some(key) = key {
            let said = Said::Cancel(self.id_of(target.serial.0));
            let meaning = self.request(entry.at, key.request, said, answer)?;
            if meaning != Meaning::Nothing {
                return Ok(meaning);
            }
        }
        if matches!(answer, Applied::Refused(_)) {
            return Ok(Meaning::CancelTooLate);
        }
        let Some(running) = self.stop(target.serial.0, entry.at) else {
            return Err(Violation::new("S13", format!("{target:?} is cancelled after its end")));
        };
        Ok(if running { Meaning::CancelledRunning } else { Meaning::CancelledWaiting })
    }

    /// What does not run ends at once; a running attempt is asked. Tells whether one runs; `None`
    /// when the record is unknown or has ended.
    pub(super) fn stop(&mut self, serial: u64, at: Timestamp) -> Option<bool> {
        let record = self.records.get_mut(&serial).filter(|record| record.done.is_none())?;
        record.cancelled = true;
        if let Kind::Recurring { unfinished, .. } | Kind::Again { unfinished } = &record.kind {
            let runs = unfinished.clone();
            self.set_closing(serial, End::Cancelled, at);
            let stopped: Vec<_> = runs.into_iter().map(|run| self.stop(run, at)).collect();
            return Some(stopped.contains(&Some(true)));
        }
        let running = record.open.is_some();
        if !running {
            self.end(serial, End::Cancelled, at);
        }
        Some(running)
    }

    pub(super) fn delete(
        &mut self,
        entry: Entry<'_>,
        serial: u64,
        cancel: bool,
        answer: Applied,
    ) -> Result<Meaning, Violation> {
        if matches!(answer, Applied::Refused(_)) {
            return Ok(Meaning::Nothing);
        }
        let Some(record) = self.records.get_mut(&serial) else {
            return Err(Violation::new("S8", format!("unknown {serial} is deleted")));
        };
        record.deleted = true;
        self.ids_kept += 1;
        let id = record.id.clone();
        let running = self.stop(serial, entry.at) == Some(true);
        hold!("S13", cancel || !running, "{id} is deleted while it runs");
        Ok(Meaning::Deleted { serial })
    }
}
