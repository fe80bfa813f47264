//! The parts of an attempt's end that most attempts lack, and their encoding. They exist from
//! feature level 3.

use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::frame::Progress;
use crate::limits;
use crate::spec::error_class;
use crate::state::view::{BackoffView, ProgressView};
use crate::time::Timestamp;

/// A [`ProgressView`] that borrows from a log entry or a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProgressRef<'a> {
    pub percent: u8,
    pub note: &'a str,
    pub data: &'a str,
    pub at: Timestamp,
}

impl<'a> ProgressRef<'a> {
    pub fn of(ProgressView { value, at }: &'a ProgressView) -> Self {
        Self { percent: value.percent, note: &value.note, data: &value.data, at: *at }
    }

    pub fn to_view(self) -> ProgressView {
        let Self { percent, note, data, at } = self;
        ProgressView { value: Progress { percent, note: note.into(), data: data.into() }, at }
    }

    /// The progress within its limits, because a report is never refused for its size.
    pub(crate) fn bounded(self) -> Self {
        Self {
            percent: self.percent.min(100),
            note: &self.note[..self.note.floor_char_boundary(limits::NOTE_BYTES_MAX)],
            data: if self.data.len() <= limits::PROGRESS_DATA_BYTES_MAX { self.data } else { "" },
            at: self.at.clamped(),
        }
    }

    /// The size of the encoding.
    pub(crate) const fn bytes(self) -> usize {
        13 + self.note.len() + self.data.len()
    }

    pub(crate) fn put(out: &mut Vec<u8>, progress: Self) {
        out.put_u8(progress.percent);
        out.put_text(progress.note);
        out.put_text(progress.data);
        out.put_time(progress.at);
    }

    pub(crate) fn read(from: &mut Cursor<'a>) -> Result<Self, DecodeError> {
        Ok(Self { percent: from.u8()?, note: from.text()?, data: from.text()?, at: from.time()? })
    }
}

/// The bits of the byte that says which fields about the retry follow.
const HAS_RETRY_DELAY: u8 = 1;
const HAS_BACKOFF: u8 = 2;

/// What a closed attempt may record besides its result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AttemptDetails<'a> {
    pub(crate) progress: Option<ProgressRef<'a>>,
    /// The exact delay before the retry that the handler chose.
    pub(crate) retry_delay_ms: Option<u64>,
    /// The delay before the next attempt, which can be empty. Level 4.
    pub(crate) backoff: Option<BackoffView>,
    /// The class of a failed attempt's error, or empty. Level 4.
    pub(crate) error_class: &'a str,
}

impl<'a> AttemptDetails<'a> {
    pub(crate) const fn is_empty(&self) -> bool {
        self.progress.is_none()
            && self.retry_delay_ms.is_none()
            && self.backoff.is_none()
            && self.error_class.is_empty()
    }

    pub(crate) fn put(self, out: &mut Vec<u8>) {
        out.put_option(self.progress, ProgressRef::put);
        out.put_u8(
            self.retry_delay_ms.map_or(0, |_| HAS_RETRY_DELAY)
                | self.backoff.map_or(0, |_| HAS_BACKOFF),
        );
        self.retry_delay_ms.into_iter().for_each(|millis| out.put_u64(millis));
        if let Some(BackoffView { from, until }) = self.backoff {
            out.put_time(from);
            out.put_time(until);
        }
        if !self.error_class.is_empty() {
            out.put_text(self.error_class);
        }
    }

    pub(crate) fn read(from: &mut Cursor<'a>) -> Result<Self, DecodeError> {
        let progress = from.option(ProgressRef::read)?;
        let flags = from.u8()?;
        if flags & !(HAS_RETRY_DELAY | HAS_BACKOFF) != 0 {
            return Err(DecodeError::Tag("an attempt's retry", flags));
        }
        let retry_delay_ms = (flags & HAS_RETRY_DELAY != 0).then(|| from.u64()).transpose()?;
        let backoff = match flags & HAS_BACKOFF {
            0 => None,
            _ => Some(BackoffView { from: from.time()?, until: from.time()? }),
        };
        let error_class = from.trailing(error_class::read)?.unwrap_or_default();
        let details = Self { progress, retry_delay_ms, backoff, error_class };
        if details.is_empty() || progress.is_some_and(|it| it != it.bounded()) {
            return Err(DecodeError::Range("an attempt's details"));
        }
        Ok(details)
    }
}
