//! A settled entry as a journal keeps it. Its optional parts take no memory if they are absent.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::{Totals, hash};
use crate::cursor::{Cursor, DecodeError, Put};
use crate::spec::durable::{
    EntryKind, EntryState, Fingerprint, Identity, JournalEntry, entry_bytes,
};
use crate::spec::error_class;

const IDENTITY_BYTES: u8 = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Settled {
    pub(super) kind: EntryKind,
    pub(super) state: EntryState,
    identity_bytes: u8,
    class_bytes: u8,
    /// The entry's identity, the class of its error, and its value.
    packed: Box<[u8]>,
}

impl Settled {
    pub(super) fn new(
        kind: EntryKind,
        state: EntryState,
        identity: Identity,
        class: &str,
        value: &[u8],
    ) -> Self {
        let class = error_class::bounded(class).as_bytes();
        let identity_bytes = if identity == Identity::default() { 0 } else { IDENTITY_BYTES };
        let mut packed =
            Vec::with_capacity(usize::from(identity_bytes) + class.len() + value.len());
        if identity_bytes > 0 {
            put_identity(&mut packed, identity);
        }
        packed.extend_from_slice(class);
        packed.extend_from_slice(value);
        Self { kind, state, identity_bytes, class_bytes: class.len() as u8, packed: packed.into() }
    }

    pub(super) fn identity(&self) -> Identity {
        read_identity(&mut Cursor::new(&self.packed[..self.identity_bytes.into()]))
            .unwrap_or_default()
    }

    /// The bytes that count against the journal's limit. A run that fitted without identities still
    /// does.
    pub(super) fn counted(&self) -> &[u8] {
        &self.packed[self.identity_bytes.into()..]
    }

    pub(super) fn class_and_value(&self) -> (&str, &[u8]) {
        let (class, value) = self.counted().split_at(self.class_bytes.into());
        (core::str::from_utf8(class).unwrap_or_default(), value)
    }

    pub(super) fn totals(&self, name: &str) -> Totals {
        let tag =
            [self.kind as u8, self.state as u8, self.class_bytes, self.identity_bytes, 0, 0, 0, 0];
        let sum = hash(u64::from_be_bytes(tag), name, &self.packed);
        Totals { sum, bytes: entry_bytes(name, self.counted()), event_bytes: 0 }
    }

    pub(super) fn entry(&self, name: &str) -> JournalEntry {
        let (class, value) = self.class_and_value();
        JournalEntry::new(name, self.kind, self.state, Bytes::copy_from_slice(value))
            .with_error_class(class)
            .with_identity(self.identity())
    }
}

pub(super) fn put_identity(out: &mut Vec<u8>, identity: Identity) {
    out.put_u64(identity.fingerprint.bits());
    out.put_u64(identity.child_number);
}

pub(super) fn read_identity(from: &mut Cursor<'_>) -> Result<Identity, DecodeError> {
    let (bits, child_number) = (from.u64()?, from.u64()?);
    let identity = Identity { fingerprint: Fingerprint::from_bits(bits), child_number };
    let is_valid = identity.fingerprint.bits() == bits && identity != Identity::default();
    is_valid.then_some(identity).ok_or(DecodeError::Range("an entry's identity"))
}
