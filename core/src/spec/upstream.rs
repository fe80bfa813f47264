//! How something ended that a step or a task comes after, and what follows from that.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::Token;
use crate::limits;

/// What becomes of a step or a task when something before it has not succeeded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum OnFailure {
    /// It is skipped.
    #[default]
    Skip,
    /// It runs all the same.
    Run,
    /// It fails without running.
    Fail,
    /// It runs then alone: a clean-up.
    Only,
}

/// How a step or a task ended, to those behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Well.
    Succeeded,
    /// Badly.
    Failed,
    /// On request.
    Cancelled,
    /// Without running.
    Skipped,
    /// A clean-up, with nothing to clean up.
    NotNeeded,
}

/// What is handed on of something that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handed {
    /// How.
    pub fate: Fate,
    /// Its last attempt.
    pub execution: Option<Token>,
    /// Its result, where that goes by value: one text for all who come after it.
    pub output: Option<Arc<str>>,
}

/// What history tells of tasks that have left memory, by their ids: for one that comes after them.
pub type Recalled = Vec<(Box<str>, Handed)>;

impl OnFailure {
    /// All, by their numbers.
    pub const ALL: [Self; 4] = [Self::Skip, Self::Run, Self::Fail, Self::Only];

    /// How it ends without running, behind those that ended so; `None` when it runs.
    pub fn judge(self, mut before: impl Iterator<Item = Fate>) -> Option<Fate> {
        match (self, before.all(Fate::is_good)) {
            (Self::Skip, false) => Some(Fate::Skipped),
            (Self::Fail, false) => Some(Fate::Failed),
            (Self::Only, true) => Some(Fate::NotNeeded),
            (Self::Run, _) | (Self::Only, false) | (Self::Skip | Self::Fail, true) => None,
        }
    }
}

impl Fate {
    const ALL: [Self; 5] =
        [Self::Succeeded, Self::Failed, Self::Cancelled, Self::Skipped, Self::NotNeeded];

    /// Whether nothing went wrong.
    pub const fn is_good(self) -> bool {
        matches!(self, Self::Succeeded | Self::NotNeeded)
    }
}

impl Handed {
    /// Of something that did not run.
    pub const fn bare(fate: Fate) -> Self {
        Self { fate, execution: None, output: None }
    }

    /// A result goes by value if it is that of a success, small, and text.
    pub fn new(fate: Fate, execution: Option<Token>, result: Option<&[u8]>) -> Self {
        let small =
            result.filter(|it| fate == Fate::Succeeded && it.len() <= limits::HANDED_BYTES_MAX);
        let is_text = |it: &&[u8]| it.iter().all(|byte| *byte >= b' ' || b"\n\r\t".contains(byte));
        let output = small.filter(is_text).and_then(|it| core::str::from_utf8(it).ok());
        Self { fate, execution, output: output.map(Into::into) }
    }

    /// What its result weighs.
    pub fn bytes(&self) -> usize {
        self.output.as_deref().map_or(0, str::len)
    }

    /// The same, with its result only if there is so much room left, which it then takes.
    #[must_use]
    pub fn within(&self, room: &mut usize) -> Self {
        let output = self.output.as_ref().filter(|output| output.len() <= *room).cloned();
        let kept = Self { output, ..*self };
        *room -= kept.bytes();
        kept
    }

    pub(crate) fn put(out: &mut Vec<u8>, handed: &Self) {
        out.put_u8(handed.fate as u8);
        out.put_option(handed.execution, |out, token| out.put_u64(token.0));
        out.put_option(handed.output.as_deref().map(str::as_bytes), Vec::put_bytes);
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let text = |from: &mut Cursor<'_>| {
            core::str::from_utf8(from.bytes()?).map(Arc::from).map_err(|_| DecodeError::Text)
        };
        Ok(Self {
            fate: from.one_of("a fate", &Fate::ALL)?,
            execution: from.option(Cursor::u64)?.map(Token),
            output: from.option(text)?,
        })
    }
}

/// Appends nothing where there is nothing.
pub(crate) fn put_recalled(out: &mut Vec<u8>, recalled: &Recalled) {
    if recalled.is_empty() {
        return;
    }
    out.put_list(recalled, |out, (id, handed)| {
        out.put_text(id);
        Handed::put(out, handed);
    });
}

pub(crate) fn read_recalled(from: &mut Cursor<'_>) -> Result<Recalled, DecodeError> {
    let read =
        from.list(limits::UPSTREAMS_MAX, |from| Ok((from.text()?.into(), Handed::read(from)?)))?;
    if read.is_empty() { Err(DecodeError::Trailing) } else { Ok(read) }
}

/// What that weighs in an entry.
pub(crate) fn recalled_bytes(recalled: &Recalled) -> usize {
    recalled.iter().map(|(id, handed)| 20 + id.len() + handed.bytes()).sum()
}
