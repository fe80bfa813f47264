//! A record of which entries of a table have changed, for readers that keep derived data current.
//!
//! A reader remembers only a clock value, so the table needs no list of readers and nothing grows
//! when nobody reads. Recording a change takes constant time.

use alloc::vec::Vec;

/// The positions of a table's entries, linked in the order of their latest change.
#[derive(Debug, Default)]
pub(crate) struct ChangeList {
    links: Vec<Link>,
    newest: Option<u32>,
    clock: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Link {
    older: Option<u32>,
    newer: Option<u32>,
    changed_at: u64,
}

impl ChangeList {
    /// The number of changes so far.
    pub(crate) const fn clock(&self) -> u64 {
        self.clock
    }

    pub(crate) fn record(&mut self, position: usize) {
        if self.links.len() <= position {
            self.links.resize(position + 1, Link::default());
        }
        self.clock += 1;
        let link = &mut self.links[position];
        link.changed_at = self.clock;
        let own = Some(position as u32);
        if self.newest == own {
            return;
        }
        let (older, newer) = (core::mem::replace(&mut link.older, self.newest), link.newer.take());
        if let Some(older) = older {
            self.links[older as usize].newer = newer;
        }
        if let Some(newer) = newer {
            self.links[newer as usize].older = older;
        }
        if let Some(previous) = core::mem::replace(&mut self.newest, own) {
            self.links[previous as usize].newer = own;
        }
    }

    /// Each position that has changed since [`Self::clock`] returned `clock`, newest first.
    pub(crate) fn since(&self, clock: u64) -> impl Iterator<Item = usize> + '_ {
        core::iter::successors(self.newest, |position| self.links[*position as usize].older)
            .map(|position| position as usize)
            .take_while(move |position| self.links[*position].changed_at > clock)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn each_changed_position_is_listed_once_newest_first() {
        let (mut list, mut log, mut rng) = (ChangeList::default(), Vec::new(), Rng::new(1));
        for _ in 0..500 {
            let position = rng.below(12) as usize;
            list.record(position);
            log.push(position);
            let clock = rng.below(list.clock() + 1);
            let mut expected = Vec::new();
            for position in log[clock as usize..].iter().rev() {
                if !expected.contains(position) {
                    expected.push(*position);
                }
            }
            assert_eq!(list.since(clock).collect::<Vec<_>>(), expected);
        }
    }
}
