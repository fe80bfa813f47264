//! A log of the `http` runs that have entered or left a ready queue, or whose payload has changed.
//! The leader follows it to keep its index of their destinations current. It is derived.

use alloc::collections::VecDeque;

use crate::id::Slot;

/// Far more changes than one turn applies. A reader that misses some must read all runs again.
const KEPT_MAX: usize = 1 << 16;

/// The slots of the latest changes, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RequestLog {
    slots: VecDeque<Slot>,
    clock: u64,
}

impl RequestLog {
    /// The number of changes so far.
    pub(crate) const fn clock(&self) -> u64 {
        self.clock
    }

    pub(super) fn record(&mut self, slot: Slot) {
        if self.slots.len() == KEPT_MAX {
            self.slots.pop_front();
        }
        self.slots.push_back(slot);
        self.clock += 1;
    }

    /// The changes since [`Self::clock`] returned `clock`, or `None` if not all of them are kept.
    pub(crate) fn since(&self, clock: u64) -> Option<impl Iterator<Item = Slot> + '_> {
        let count = usize::try_from(self.clock.checked_sub(clock)?).ok()?;
        Some(self.slots.range(self.slots.len().checked_sub(count)?..).copied())
    }
}
