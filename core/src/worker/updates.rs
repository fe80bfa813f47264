//! Buffers a running handler's latest progress and checkpoint until they are sent to the leader.

use alloc::boxed::Box;

use bytes::Bytes;

use crate::frame::Progress;
use crate::limits;
use crate::time::Instant;

/// The latest progress and checkpoint of one handler.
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

    /// Marks both values for resending, because a new session's leader may have neither.
    pub(super) const fn mark_unsent(&mut self) {
        self.progress_unsent = self.progress.is_some();
        self.save_unsent = self.saved.is_some();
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
