//! Buffers a running handler's latest progress, checkpoint and journal write for the leader.

use alloc::boxed::Box;

use bytes::Bytes;

use crate::frame::Progress;
use crate::id::Token;
use crate::limits;
use crate::spec::durable::{JournalChanges, JournalWrite};
use crate::time::Instant;

/// The latest progress, checkpoint and journal write of one handler.
#[derive(Debug, Default)]
pub(super) struct HandlerUpdates {
    progress: Option<Progress>,
    saved: Option<Bytes>,
    /// `progress` has not been sent in this session.
    progress_unsent: bool,
    /// `saved` has not been sent in this session.
    save_unsent: bool,
    /// The earliest time for sending the next checkpoint.
    save_at: Instant,
    /// The write that the leader has not answered.
    write: Option<JournalWrite>,
    /// `write` has not been sent in this session.
    write_unsent: bool,
    /// The number of answered writes.
    written: u64,
}

impl HandlerUpdates {
    pub(super) fn progress(&mut self, progress: Progress) {
        self.progress = Some(progress);
        self.progress_unsent = true;
    }

    pub(super) fn save(&mut self, data: Bytes) {
        self.saved = Some(data);
        self.save_unsent = true;
    }

    /// Starts a write. It is ignored while another is in flight.
    pub(super) fn write(&mut self, token: Token, changes: JournalChanges) {
        if self.write.is_none() {
            self.write = Some(JournalWrite { token, sequence: self.written + 1, changes });
            self.write_unsent = true;
        }
    }

    /// The write in flight, if it has not been sent.
    pub(super) fn take_write(&mut self) -> Option<JournalWrite> {
        core::mem::take(&mut self.write_unsent).then(|| self.write.clone())?
    }

    /// Ends the write in flight if it has this sequence number, and returns whether it had.
    pub(super) fn end_write(&mut self, sequence: u64) -> bool {
        let is_answered = self.write.take_if(|write| write.sequence == sequence).is_some();
        self.written += u64::from(is_answered);
        is_answered
    }

    /// Marks all values for resending, because a new session's leader may have none.
    pub(super) const fn mark_unsent(&mut self) {
        self.progress_unsent = self.progress.is_some();
        self.save_unsent = self.saved.is_some();
        self.write_unsent = self.write.is_some();
    }

    /// The progress, if it has not been sent.
    pub(super) fn take_progress(&mut self) -> Option<Progress> {
        core::mem::take(&mut self.progress_unsent).then(|| self.progress.clone())?
    }

    /// The progress for the attempt's report, whether or not it has been sent.
    pub(super) fn last_progress(&self) -> Option<Box<Progress>> {
        self.progress.clone().map(Box::new)
    }

    /// The checkpoint, if it has not been sent and the rate limit allows it. An oversized one would
    /// end the session, so it is left for the report, which fails the attempt.
    pub(super) fn take_save(&mut self, now: Instant) -> Option<Bytes> {
        if now < self.save_at || !core::mem::take(&mut self.save_unsent) {
            return None;
        }
        self.save_at = now + limits::SAVE_PERIOD;
        self.saved.clone().filter(|data| data.len() <= limits::SAVED_BYTES_MAX)
    }

    pub(super) const fn has_unsent_progress(&self) -> bool {
        self.progress_unsent
    }

    pub(super) const fn has_unsent(&self) -> bool {
        self.progress_unsent || self.save_unsent
    }

    pub(super) fn into_saved(self) -> Option<Bytes> {
        self.saved
    }
}
