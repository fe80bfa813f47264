//! The row with the state of one concurrency key's rate limit (P17.14). Level 3.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::limits::Limiter;
use crate::cursor::{Cursor, DecodeError, Put};
use crate::time::Timestamp;

/// The keyed hash of a queue's name and a concurrency key.
pub(crate) type KeyRateId = u128;

/// A key that has not recovered from its recent starts. It may have no tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyRate {
    pub(crate) queue: Box<str>,
    pub(crate) key: Box<str>,
    /// The state of the key's [`Limiter`]. The row is not needed from this time on.
    pub(crate) next_start: Timestamp,
    /// Set while the key is *closed*: it starts nothing until `apply` reopens it at this time.
    pub(crate) closed_until: Option<Timestamp>,
}

impl KeyRate {
    /// The row with this limiter state at `at`, or `None` if the key has recovered.
    pub(crate) fn with(
        self,
        limiter: Limiter,
        next_start: Timestamp,
        at: Timestamp,
    ) -> Option<Self> {
        let is_closed = limiter.starts_at(next_start, at) == 0;
        let closed_until = is_closed.then(|| limiter.opens_at(next_start));
        (next_start > at).then_some(Self { next_start, closed_until, ..self })
    }

    /// When the key reopens or, if it is open, when its row is removed.
    pub(crate) fn due(&self) -> Timestamp {
        self.closed_until.unwrap_or(self.next_start)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>, id: KeyRateId) {
        out.put_u128(id);
        out.put_text(&self.queue);
        out.put_text(&self.key);
        out.put_time(self.next_start);
        out.put_option(self.closed_until, Vec::put_time);
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<(KeyRateId, Self), DecodeError> {
        let (id, queue, key) = (from.u128()?, from.text()?.into(), from.text()?.into());
        let (next_start, closed_until) = (from.time()?, from.option(Cursor::time)?);
        Ok((id, Self { queue, key, next_start, closed_until }))
    }
}
