//! A claim: a row that names the task behind a unique key for a limited time (P8.8). Level 3.

use alloc::boxed::Box;
use alloc::vec::Vec;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::tags;
use crate::cursor::{Cursor, DecodeError, Put};
use crate::namespace;
use crate::spec::Profile;
use crate::state::view::TaskStatus;
use crate::time::Timestamp;

/// Identifies a claim by its kind and a keyed hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ClaimId {
    /// The hash of a namespace, type and unique key. The claim keeps the key for `unique_for`.
    Key(u64),
    /// The hash of such a key and the id of a submit that another task answered. The claim gives a
    /// resend the same answer.
    Answer(u64),
}

/// The task that holds a unique key, or that held it when a submit arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub task: Box<str>,
    pub serial: u64,
    pub created_at: Timestamp,
    /// The task's status when the claim was last written.
    pub status: TaskStatus,
    /// When the claim expires.
    pub until: Timestamp,
    /// The hash of the task's command, if its type does not name its work. Level 5.
    pub command: Option<u64>,
}

/// The flag in a claim's status that says that the hash of a command follows the claim.
const HAS_COMMAND: u8 = 0x80;

/// The hash of a task's namespace, type and unique key, or `None` if it has no such key.
pub(crate) fn key_hash(seed: u64, id: &str, profile: &Profile) -> Option<u64> {
    let key = profile.conditions().unique.as_deref()?;
    let parts = [namespace::of(id), &profile.kind, key];
    Some(parts.iter().fold(seed, |hash, part| xxh3_64_with_seed(part.as_bytes(), hash)))
}

impl Claim {
    pub(crate) fn put(&self, out: &mut Vec<u8>, id: ClaimId) {
        let (ClaimId::Key(hash) | ClaimId::Answer(hash)) = id;
        out.put_flag(matches!(id, ClaimId::Answer(_)));
        out.put_u64(hash);
        out.put_text(&self.task);
        out.put_u64(self.serial);
        out.put_time(self.created_at);
        out.put_u8(self.status as u8 | self.command.map_or(0, |_| HAS_COMMAND));
        out.put_time(self.until);
        self.command.into_iter().for_each(|command| out.put_u64(command));
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<(ClaimId, Self), DecodeError> {
        let id = if from.flag()? { ClaimId::Answer } else { ClaimId::Key }(from.u64()?);
        let (task, serial, created_at) = (from.text()?.into(), from.u64()?, from.time()?);
        let tag = from.u8()?;
        let claim = Self {
            task,
            serial,
            created_at,
            status: tags::status(tag & !HAS_COMMAND)
                .ok_or(DecodeError::Range("a claim's status"))?,
            until: from.time()?,
            command: (tag & HAS_COMMAND != 0).then(|| from.u64()).transpose()?,
        };
        Ok((id, claim))
    }
}
