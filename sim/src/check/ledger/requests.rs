//! Checks request ids: each stands for one request while it is remembered (P8.3).

use dtask_core::id::RunNumber;
use dtask_core::limits;
use dtask_core::state::{Applied, Refusal, RerunKind};
use dtask_core::time::Timestamp;

use super::resends::IdKind;
use super::{Ledger, LedgerEvent};
use crate::check::{Violation, hold};

/// The content of a request with an id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RequestContent {
    /// A rerun of the task with this id: its kind, whether it ignores overlap, and its payload's
    /// hash.
    Run(Box<str>, RerunKind, bool, Option<u64>),
    /// A cancel of the task with this id, or of one of its runs, with the leader's hash of the request.
    Cancel(Box<str>, Option<u32>, u64),
    /// A backfill of the task with this id, with the leader's hash of the request.
    Backfill(Box<str>, u64),
    /// An event for the task with this id: its run, its name and the hash of its value.
    Event(Box<str>, Option<RunNumber>, Box<str>, u64),
    /// A submit, with the client's hash of its tasks.
    Tasks(u64),
}

impl Ledger {
    /// The id of the task or run with this serial.
    pub fn id_of(&self, serial: u64) -> Box<str> {
        self.records.get(&serial).map_or_else(Box::default, |record| record.id.clone())
    }

    /// S9: a repeated request changes nothing, a different request with the same id is refused, and
    /// no new request gets either answer.
    pub(super) fn request(
        &mut self,
        at: Timestamp,
        (request, is_resend): (&str, bool),
        content: RequestContent,
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        let known = self.requests.get(request).cloned();
        match answer {
            Applied::Repeated { .. } => {
                let same = known.as_ref().is_some_and(|(before, _)| *before == content);
                hold!("S9", same, "request {request} repeats {content:?}, it was {known:?}");
                return Ok(LedgerEvent::RequestRepeated);
            }
            Applied::Refused(Refusal::RequestReused) => {
                let other = known.as_ref().is_some_and(|(before, _)| *before != content);
                hold!(
                    "S9",
                    other,
                    "request {request} is refused for {content:?}, it was {known:?}"
                );
                return Ok(LedgerEvent::RequestReused);
            }
            Applied::Refused(Refusal::Forgotten) if !self.is_restored => {
                self.s9_evicted_partition_exceeded_its_part(request, IdKind::Operation)?;
                return Ok(LedgerEvent::Nothing);
            }
            Applied::Refused(_) => return Ok(LedgerEvent::Nothing),
            Applied::Created { .. }
            | Applied::Duplicate { .. }
            | Applied::Opened { .. }
            | Applied::Closed { .. }
            | Applied::Fired { .. }
            | Applied::Stopping { .. }
            | Applied::EventSent { .. }
            | Applied::Done => {}
        }
        let new = known.as_ref().is_none_or(|(_, then)| at.since(*then) >= limits::DEDUP_WINDOW);
        hold!("S9", new, "request {request} is carried out for {content:?}, it was {known:?}");
        let is_submit = matches!(content, RequestContent::Tasks(_));
        self.requests.insert(request.into(), (content, at));
        self.count_kept_id(request, if is_submit { IdKind::Task } else { IdKind::Operation });
        if is_resend {
            self.note_resend(request);
        }
        Ok(LedgerEvent::Nothing)
    }

    /// When a request id was first committed.
    pub fn request_since(&self, request: &str) -> Option<Timestamp> {
        self.requests.get(request).map(|(_, since)| *since)
    }
}
