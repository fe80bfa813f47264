//! Maps the profile numbers of a log entry to those of the state.

use alloc::vec::Vec;

use crate::state::State;
use crate::state::outcome::Refusal;

/// The profile table of the entry that is being applied. Profiles are interned on first use and
/// released at the end of the entry, so no profile number outlives it (P5.2).
pub(super) struct EntryProfiles<'a> {
    bytes: &'a [&'a [u8]],
    interned: Vec<Option<u32>>,
}

impl<'a> EntryProfiles<'a> {
    pub(super) fn new(bytes: &'a [&'a [u8]]) -> Self {
        Self { bytes, interned: alloc::vec![None; bytes.len()] }
    }

    /// Maps the entry's profile `number` to the state's.
    pub(in crate::state) fn resolve(
        &mut self,
        state: &mut State,
        number: u16,
    ) -> Result<u32, Refusal> {
        let position = self.interned.get_mut(usize::from(number)).ok_or(Refusal::Malformed)?;
        if let Some(held) = *position {
            return Ok(held);
        }
        let bytes = self.bytes.get(usize::from(number)).ok_or(Refusal::Malformed)?;
        let held = state.retain_profile(bytes).map_err(|_| Refusal::Malformed)?;
        *position = Some(held);
        Ok(held)
    }

    pub(super) fn release(self, state: &mut State) {
        for number in self.interned.into_iter().flatten() {
            state.release_profile(number);
        }
    }
}
