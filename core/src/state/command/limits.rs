//! A partial update of a queue's limits. Limits that it omits keep their values, so two clients
//! that set different limits do not overwrite each other.

use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::spec::Rate;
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
}

pub(super) fn put_limits(out: &mut Vec<u8>, new: &LimitsPatch) {
    put_patch(out, new.concurrency, Vec::put_u32);
    if new.rate != Patch::Keep {
        out.put_u8(limit::RATE);
        put_patch(out, new.rate, |out, rate| {
            out.put_u32(rate.starts);
            out.put_u64(rate.period_ms);
        });
    }
    if new.per_key != Patch::Keep {
        out.put_u8(limit::PER_KEY);
        put_patch(out, new.per_key, Vec::put_u32);
    }
}

/// Reads what [`put_limits`] wrote, to the end of the input.
pub(super) fn read_limits(from: &mut Cursor<'_>) -> Result<LimitsPatch, DecodeError> {
    let mut new =
        LimitsPatch { concurrency: read_patch(from, Cursor::u32)?, ..LimitsPatch::default() };
    while from.remaining() > 0 {
        match from.u8()? {
            limit::RATE => {
                new.rate = read_patch(from, |from| {
                    Ok(Rate { starts: from.u32()?, period_ms: from.u64()? })
                })?;
            }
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
