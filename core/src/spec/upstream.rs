//! The result of a dependency (an upstream task or step), and its effect on those that depend on
//! it.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::Token;
use crate::limits;

/// What happens to a step or task if one of its dependencies does not succeed. The position of a
/// variant is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum OnFailure {
    #[default]
    Skip,
    /// It runs regardless of the failure.
    Run,
    /// It fails without running.
    Fail,
    /// It runs only in that case, as a cleanup.
    Only,
}

/// How a step or task finished, as seen by its dependents. The position of a variant is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Succeeded,
    Failed,
    Cancelled,
    Skipped,
    /// A cleanup that did not run because all its dependencies succeeded.
    NotNeeded,
}

/// The result of a finished step or task, as it is passed to dependents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handed {
    pub fate: Fate,
    /// The fencing token of its last attempt.
    pub execution: Option<Token>,
    /// The output, if it is passed by value. All dependents share the allocation.
    pub output: Option<Arc<str>>,
}

/// The results of dependencies that have left memory, read from the history database, by task id.
pub type Recalled = Vec<(Box<str>, Handed)>;

impl OnFailure {
    /// All variants, in the order of their stored tags.
    pub const ALL: [Self; 4] = [Self::Skip, Self::Run, Self::Fail, Self::Only];

    /// Given the outcomes of its dependencies, returns the outcome of a step that must not run, or
    /// `None` if it runs.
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

    /// Whether dependents treat this as a success.
    pub const fn is_good(self) -> bool {
        matches!(self, Self::Succeeded | Self::NotNeeded)
    }
}

impl Handed {
    /// A result without an execution or output.
    pub const fn bare(fate: Fate) -> Self {
        Self { fate, execution: None, output: None }
    }

    /// The output is kept only if the outcome is a success and the output is small and valid text.
    pub fn new(fate: Fate, execution: Option<Token>, result: Option<&[u8]>) -> Self {
        let small =
            result.filter(|it| fate == Fate::Succeeded && it.len() <= limits::HANDED_BYTES_MAX);
        let is_text = |it: &&[u8]| it.iter().all(|byte| *byte >= b' ' || b"\n\r\t".contains(byte));
        let output = small.filter(is_text).and_then(|it| core::str::from_utf8(it).ok());
        Self { fate, execution, output: output.map(Into::into) }
    }

    /// The length of the output in bytes.
    pub fn bytes(&self) -> usize {
        self.output.as_deref().map_or(0, str::len)
    }

    /// Returns a copy that keeps its output only if it fits in `budget`, and deducts it from
    /// `budget`.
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

/// Appends nothing for an empty list.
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

/// An estimate of the list's size in a log entry.
pub(crate) fn recalled_bytes(recalled: &Recalled) -> usize {
    recalled.iter().map(|(id, handed)| 20 + id.len() + handed.bytes()).sum()
}
