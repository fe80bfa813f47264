//! The run-time switches of the mutants. This file becomes a module of the copy of `dtask-core`.
#![allow(missing_docs)]

use core::sync::atomic::{AtomicU8, Ordering::Relaxed};

pub const UNREACHED: u8 = 0;
pub const REACHED: u8 = 1;
pub const ON: u8 = 2;

pub static SWITCHES: [AtomicU8; 1 << 16] = [const { AtomicU8::new(UNREACHED) }; 1 << 16];

/// Records that a site was reached, and returns whether its mutant is on.
#[inline]
pub fn on(site: usize) -> bool {
    SWITCHES[site].load(Relaxed) != REACHED && first_or_on(site)
}

#[cold]
#[inline(never)]
fn first_or_on(site: usize) -> bool {
    SWITCHES[site].compare_exchange(UNREACHED, REACHED, Relaxed, Relaxed) == Err(ON)
}

#[inline]
pub fn negate(site: usize, condition: bool) -> bool {
    condition != on(site)
}

// A boundary counts as reached only when both sides are equal.
macro_rules! boundaries {
    ($($name:ident $at_boundary:literal),*) => {$(
        #[inline]
        pub fn $name<T: PartialOrd + ?Sized>(site: usize, left: &T, right: &T) -> bool {
            if left == right { $at_boundary != on(site) } else { PartialOrd::$name(left, right) }
        }
    )*};
}
boundaries!(lt false, le true, gt false, ge true);
