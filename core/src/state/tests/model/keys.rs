//! Concurrency keys in the reference model. All profiles that have a key share the same one.

use alloc::vec::Vec;

use super::{ModelPhase, ReferenceModel};

/// The types of the entry's profiles.
pub(in crate::state::tests) const KINDS: [&str; 4] = ["exec", "exec", "exec", "other"];
/// Which of the profiles have the key.
pub(in crate::state::tests) const KEYED: [bool; 4] = [false, false, true, true];

impl ReferenceModel {
    pub(in crate::state::tests) fn kind(&self, serial: u64) -> &'static str {
        KINDS[usize::from(self.records[&serial].profile)]
    }

    pub(super) fn is_keyed(&self, serial: u64) -> bool {
        KEYED[usize::from(self.records[&serial].profile)]
    }

    /// Whether the key is at its limit.
    pub(super) fn is_key_full(&self) -> bool {
        let open = self.open.values().filter(|attempt| self.is_keyed(attempt.serial)).count();
        open >= self.per_key.unwrap_or(1) as usize
    }

    /// The runs with the key that are queued or wait for it.
    fn sharing(&self) -> Vec<u64> {
        let all = self.records.iter().filter(|(serial, run)| match run.phase {
            ModelPhase::Ready(_) => self.is_keyed(**serial),
            ModelPhase::BehindKey => true,
            _ => false,
        });
        all.map(|(serial, _)| *serial).collect()
    }

    /// A run's type and priority. At most one run with the key is queued for each pair.
    fn key_group(&self, serial: u64) -> (&'static str, u8) {
        (self.kind(serial), self.records[&serial].priority)
    }

    /// Whether a run that is being admitted must wait for the key.
    pub(super) fn must_wait_for_key(&self, serial: u64) -> bool {
        let rank = self.key_group(serial);
        self.is_keyed(serial)
            && (self.is_key_full()
                || self.sharing().iter().any(|&it| it != serial && self.key_group(it) == rank))
    }

    /// Whether another run with the key is queued, which a new run must not overtake.
    pub(super) fn would_overtake(&self, serial: u64) -> bool {
        let other = |&it: &u64| it != serial && self.is_queued(it);
        self.is_keyed(serial) && self.sharing().iter().any(other)
    }

    fn is_queued(&self, serial: u64) -> bool {
        matches!(self.records[&serial].phase, ModelPhase::Ready(_))
    }

    /// After a command, queues the oldest waiting run of each type and priority that has none
    /// queued.
    pub(super) fn promote_key(&mut self) {
        if self.is_key_full() {
            return;
        }
        let sharing = self.sharing();
        for &serial in &sharing {
            let own =
                |&it: &u64| self.key_group(it) == self.key_group(serial) && self.is_queued(it);
            if !sharing.iter().any(own) {
                self.sequence += 1;
                self.at_mut(serial).phase = ModelPhase::Ready(self.sequence);
            }
        }
    }
}
