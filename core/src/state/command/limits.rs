//! A partial update of a queue's limits. Limits that it omits keep their values, so two clients
//! that set different limits do not overwrite each other.

use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::spec::Rate;
use crate::state::rows::tags::{limit, patch};

/// A change to an optional value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Becomes<T> {
    #[default]
    Same,
    Lifted,
    Is(T),
}

impl<T> Becomes<T> {
    /// Returns the value after the change.
    pub fn over(self, before: Option<T>) -> Option<T> {
        match self {
            Self::Same => before,
            Self::Lifted => None,
            Self::Is(new) => Some(new),
        }
    }
}

/// The changes to each limit of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewLimits {
    /// The maximum number of open attempts, at least 1.
    pub concurrency: Becomes<u32>,
    /// The maximum rate at which attempts start.
    pub rate: Becomes<Rate>,
    /// The maximum number of open attempts per concurrency key, 1 by default. If it is cleared,
    /// keys have no limit but still start round-robin.
    pub per_key: Becomes<u32>,
}

pub(super) fn put_limits(out: &mut Vec<u8>, new: &NewLimits) {
    put_becomes(out, new.concurrency, Vec::put_u32);
    if new.rate != Becomes::Same {
        out.put_u8(limit::RATE);
        put_becomes(out, new.rate, |out, rate| {
            out.put_u32(rate.starts);
            out.put_u64(rate.period_ms);
        });
    }
    if new.per_key != Becomes::Same {
        out.put_u8(limit::PER_KEY);
        put_becomes(out, new.per_key, Vec::put_u32);
    }
}

/// Reads what [`put_limits`] wrote, to the end of the input.
pub(super) fn read_limits(from: &mut Cursor<'_>) -> Result<NewLimits, DecodeError> {
    let mut new =
        NewLimits { concurrency: read_becomes(from, Cursor::u32)?, ..NewLimits::default() };
    while from.remaining() > 0 {
        match from.u8()? {
            limit::RATE => {
                new.rate = read_becomes(from, |from| {
                    Ok(Rate { starts: from.u32()?, period_ms: from.u64()? })
                })?;
            }
            limit::PER_KEY => new.per_key = read_becomes(from, Cursor::u32)?,
            other => return Err(DecodeError::Tag("a limit", other)),
        }
    }
    Ok(new)
}

fn put_becomes<T>(out: &mut Vec<u8>, new: Becomes<T>, put: impl FnOnce(&mut Vec<u8>, T)) {
    match new {
        Becomes::Lifted => out.put_u8(patch::CLEAR),
        Becomes::Is(new) => {
            out.put_u8(patch::SET);
            put(out, new);
        }
        Becomes::Same => out.put_u8(patch::KEEP),
    }
}

fn read_becomes<'a, T>(
    from: &mut Cursor<'a>,
    read: impl FnOnce(&mut Cursor<'a>) -> Result<T, DecodeError>,
) -> Result<Becomes<T>, DecodeError> {
    Ok(match from.u8()? {
        patch::CLEAR => Becomes::Lifted,
        patch::SET => Becomes::Is(read(from)?),
        patch::KEEP => Becomes::Same,
        other => return Err(DecodeError::Tag("a limit's new value", other)),
    })
}
