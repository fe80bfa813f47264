//! A partial update of a queue's limits. Limits that it omits keep their values, so two clients
//! that set different limits do not overwrite each other.

use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::spec::Rate;
use crate::state::rows::limits::{put_rate, read_rate};
use crate::state::rows::tags::{limit, patch};

/// A change to an optional value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Patch<T> {
    #[default]
    Keep,
    Clear,
    Set(T),
}

impl<T> Patch<T> {
    pub fn apply_to(self, before: Option<T>) -> Option<T> {
        match self {
            Self::Keep => before,
            Self::Clear => None,
            Self::Set(new) => Some(new),
        }
    }
}

/// The changes to each limit of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LimitsPatch {
    /// The maximum number of open attempts, at least 1.
    pub concurrency: Patch<u32>,
    pub rate: Patch<Rate>,
    /// The maximum number of open attempts per concurrency key, 1 by default. If it is cleared,
    /// keys have no limit but still start round-robin.
    pub per_key: Patch<u32>,
    /// The rate limit of each concurrency key.
    pub key_rate: Patch<Rate>,
    /// How many starts each rate limit allows at once, 1 by default.
    pub burst: Patch<u32>,
    /// Whether the runs of a concurrency key start in order. `None` keeps the setting.
    pub ordered: Option<bool>,
}

impl LimitsPatch {
    /// The patch without the limits of feature level 3.
    #[must_use]
    pub(in crate::state) const fn below_level_3(self) -> Self {
        Self { key_rate: Patch::Keep, burst: Patch::Keep, ordered: None, ..self }
    }
}

pub(super) fn put_limits(out: &mut Vec<u8>, new: &LimitsPatch) {
    put_patch(out, new.concurrency, Vec::put_u32);
    if new.rate != Patch::Keep {
        out.put_u8(limit::RATE);
        put_patch(out, new.rate, put_rate);
    }
    if new.per_key != Patch::Keep {
        out.put_u8(limit::PER_KEY);
        put_patch(out, new.per_key, Vec::put_u32);
    }
    if new.key_rate != Patch::Keep {
        out.put_u8(limit::KEY_RATE);
        put_patch(out, new.key_rate, put_rate);
    }
    if new.burst != Patch::Keep {
        out.put_u8(limit::BURST);
        put_patch(out, new.burst, Vec::put_u32);
    }
    if let Some(ordered) = new.ordered {
        out.put_u8(limit::ORDERED);
        out.put_flag(ordered);
    }
}

/// Reads what [`put_limits`] wrote, to the end of the input.
pub(super) fn read_limits(from: &mut Cursor<'_>) -> Result<LimitsPatch, DecodeError> {
    let mut new =
        LimitsPatch { concurrency: read_patch(from, Cursor::u32)?, ..LimitsPatch::default() };
    while from.remaining() > 0 {
        match from.u8()? {
            limit::RATE => new.rate = read_patch(from, read_rate)?,
            limit::KEY_RATE => new.key_rate = read_patch(from, read_rate)?,
            limit::BURST => new.burst = read_patch(from, Cursor::u32)?,
            limit::ORDERED => new.ordered = Some(from.flag()?),
            limit::PER_KEY => new.per_key = read_patch(from, Cursor::u32)?,
            other => return Err(DecodeError::Tag("a limit", other)),
        }
    }
    Ok(new)
}

fn put_patch<T>(out: &mut Vec<u8>, new: Patch<T>, put: impl FnOnce(&mut Vec<u8>, T)) {
    match new {
        Patch::Clear => out.put_u8(patch::CLEAR),
        Patch::Set(new) => {
            out.put_u8(patch::SET);
            put(out, new);
        }
        Patch::Keep => out.put_u8(patch::KEEP),
    }
}

fn read_patch<'a, T>(
    from: &mut Cursor<'a>,
    read: impl FnOnce(&mut Cursor<'a>) -> Result<T, DecodeError>,
) -> Result<Patch<T>, DecodeError> {
    Ok(match from.u8()? {
        patch::CLEAR => Patch::Clear,
        patch::SET => Patch::Set(read(from)?),
        patch::KEEP => Patch::Keep,
        other => return Err(DecodeError::Tag("a limit's new value", other)),
    })
}
