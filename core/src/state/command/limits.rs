//! What becomes of a queue's limits: those that a caller does not name stay, so that two who set
//! different ones do not undo each other's.

use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::spec::Rate;
use crate::state::rows::tags::{limit, patch};

/// What becomes of something that may be there or not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Becomes<T> {
    /// It stays as it is.
    #[default]
    Same,
    /// There is none from then on.
    Lifted,
    /// This.
    Is(T),
}

impl<T> Becomes<T> {
    /// What there is then, in place of what there was.
    pub fn over(self, before: Option<T>) -> Option<T> {
        match self {
            Self::Same => before,
            Self::Lifted => None,
            Self::Is(new) => Some(new),
        }
    }
}

/// The limits of a queue, as somebody wants them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewLimits {
    /// How many attempts may be open at once: at least one.
    pub concurrency: Becomes<u32>,
    /// How many may open in a while.
    pub rate: Becomes<Rate>,
    /// How many attempts of one key may be open at once: one, where nobody has said so. Lifted, keys
    /// only take turns.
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

/// Reads what [`put_limits`] wrote, up to its end.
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
