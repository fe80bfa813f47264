//! The replicated troubles: those of queues that have been notified, with the notice that starts or
//! ends one (P17.16), and failed compensations (P19.10).

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::limits;
use crate::time::Timestamp;

/// Every text of a notice fits in this, so that a notification stays small.
const TEXT_BYTES_MAX: usize = 16 * limits::NAME_CHARS_MAX + 8_192;

/// The troubles that notify. The position of a variant is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueueTrouble {
    /// One-off tasks fail with one error.
    Failing,
    /// Runs wait, and no worker can take them.
    NoWorker,
    /// Runs have waited for `late_after`, although a worker can take them.
    Late,
}

/// Identifies a trouble. Each key is notified independently of all others.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TroubleKey {
    pub trouble: QueueTrouble,
    /// The queue, with its namespace.
    pub queue: Box<str>,
    pub kind: Box<str>,
    /// The error group of failures. It is 0 for errors that are frequent only together, and for
    /// the other troubles.
    pub group: u64,
}

/// The facts of a trouble at the time of a notification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TroubleRow {
    pub since: Timestamp,
    /// The number of failed attempts or of waiting runs.
    pub count: u64,
    /// The first line of one of the errors, or empty.
    pub error: Box<str>,
}

/// The start or end of a trouble, with the wording that the leader has chosen for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TroubleNotice {
    pub key: TroubleKey,
    pub facts: TroubleRow,
    /// False if the trouble has ended.
    pub active: bool,
    pub text: Box<str>,
    /// The page of the web UI that shows the trouble.
    pub path: Box<str>,
}

/// A compensation that has failed and needs an operator. Its key is its task's id. The row has no
/// error or name, because it can outlive the retention of that data.
#[derive(Debug)]
pub(crate) struct FailedCompensation {
    pub(crate) since: Timestamp,
    pub(crate) kind: Box<str>,
    pub(crate) queue: Box<str>,
}

impl FailedCompensation {
    pub(crate) fn put(&self, out: &mut Vec<u8>, id: &str) {
        out.put_text(id);
        out.put_time(self.since);
        out.put_text(&self.kind);
        out.put_text(&self.queue);
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<(Box<str>, Self), DecodeError> {
        let (id, since) = (from.text()?.into(), from.time()?);
        Ok((id, Self { since, kind: from.text()?.into(), queue: from.text()?.into() }))
    }
}

impl QueueTrouble {
    const ALL: [Self; 3] = [Self::Failing, Self::NoWorker, Self::Late];

    /// The value of `trouble` in a notification.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Failing => "failing",
            Self::NoWorker => "no_worker",
            Self::Late => "late",
        }
    }
}

impl TroubleRow {
    pub(crate) fn put(&self, out: &mut Vec<u8>, key: &TroubleKey) {
        out.put_u8(key.trouble as u8);
        out.put_text(&key.queue);
        out.put_text(&key.kind);
        out.put_u64(key.group);
        out.put_time(self.since);
        out.put_u64(self.count);
        out.put_text(&self.error);
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<(TroubleKey, Self), DecodeError> {
        let key = TroubleKey {
            trouble: from.one_of("a trouble", &QueueTrouble::ALL)?,
            queue: read_text(from)?,
            kind: read_text(from)?,
            group: from.u64()?,
        };
        Ok((key, Self { since: from.time()?, count: from.u64()?, error: read_text(from)? }))
    }
}

impl TroubleNotice {
    pub(crate) fn bytes(&self) -> usize {
        let Self { key, facts, text, path, .. } = self;
        key.queue.len() + key.kind.len() + facts.error.len() + text.len() + path.len()
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        self.facts.put(out, &self.key);
        out.put_flag(self.active);
        out.put_text(&self.text);
        out.put_text(&self.path);
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let (key, facts) = TroubleRow::read(from)?;
        Ok(Self {
            key,
            facts,
            active: from.flag()?,
            text: read_text(from)?,
            path: read_text(from)?,
        })
    }
}

fn read_text(from: &mut Cursor<'_>) -> Result<Box<str>, DecodeError> {
    let text = Some(from.text()?).filter(|text| text.len() <= TEXT_BYTES_MAX);
    text.map(Box::from).ok_or(DecodeError::Range("a trouble"))
}
