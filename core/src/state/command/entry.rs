//! The encoding of a log entry (P5.1, P5.2), which holds a timestamp, profiles and commands. It is
//! versioned and little-endian, and is decoded without copying.
//!
//! ```text
//! version u8 = 1 | level u32 | at i64 µs
//! profiles u16, each: len u32, bytes        (each distinct profile of the entry once)
//! commands u32, each: len u32, tag u8, fields
//! ```
//! Each command has a length, so a reader can skip one that it cannot decode. Only that command is
//! refused, never the whole entry (P2.5).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::spec::Profile;
use crate::state::Command;
use crate::state::rows::tags::command;
use crate::time::Timestamp;

pub use crate::cursor::{Cursor, DecodeError, Put};

const VERSION: u8 = 1;
/// The size of the version, level, timestamp and both counts.
const FRAME_BYTES: usize = 1 + 4 + 8 + 2 + 4;

/// Encodes the commands of one log entry.
#[derive(Clone, Debug)]
pub struct EntryBuilder {
    level: u32,
    at: Timestamp,
    numbers: BTreeMap<Vec<u8>, u16>,
    profiles: Vec<u8>,
    scratch: Vec<u8>,
    commands: Vec<u8>,
    count: u32,
}

impl EntryBuilder {
    pub const fn new(level: u32, at: Timestamp) -> Self {
        Self {
            level,
            at,
            numbers: BTreeMap::new(),
            profiles: Vec::new(),
            scratch: Vec::new(),
            commands: Vec::new(),
            count: 0,
        }
    }

    /// Returns the index of `profile` in this entry's table, adding it if it is new. The index
    /// saturates at 65,535, far more than an entry has commands.
    pub fn intern(&mut self, profile: &Profile) -> u16 {
        self.scratch.clear();
        crate::spec::codec::put_profile(&mut self.scratch, profile);
        if let Some(&number) = self.numbers.get(&self.scratch) {
            return number;
        }
        let number = u16::try_from(self.numbers.len()).unwrap_or(u16::MAX);
        self.profiles.put_bytes(&self.scratch);
        self.numbers.insert(self.scratch.clone(), number);
        number
    }

    /// Appends a command and returns its position, which is also its index in `Changes::answers`.
    pub fn push(&mut self, command: &Command<'_>) -> u32 {
        let length_at = self.commands.len();
        self.commands.put_u32(0);
        super::codec::put_command(&mut self.commands, command);
        let len = u32::try_from(self.commands.len() - length_at - 4).unwrap_or(u32::MAX);
        self.commands[length_at..length_at + 4].copy_from_slice(&len.to_le_bytes());
        self.count += 1;
        self.count - 1
    }

    pub const fn commands(&self) -> usize {
        self.count as usize
    }

    /// The encoded size of the entry.
    pub fn bytes(&self) -> usize {
        FRAME_BYTES + self.profiles.len() + self.commands.len()
    }

    pub fn finish(self) -> Bytes {
        let mut out = Vec::with_capacity(self.bytes());
        out.put_u8(VERSION);
        out.put_u32(self.level);
        out.put_time(self.at);
        out.put_u16(u16::try_from(self.numbers.len()).unwrap_or(u16::MAX));
        out.raw(&self.profiles);
        out.put_u32(self.count);
        out.raw(&self.commands);
        Bytes::from(out)
    }
}

/// The first 5 bytes of every entry. Their layout never changes, so that any release can detect an
/// entry that it does not support (P15.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryHeader {
    pub version: u8,
    /// The feature level that the entry needs.
    pub level: u32,
}

impl EntryHeader {
    pub const VERSION: u8 = VERSION;

    /// Returns `None` if the entry is too short for a header, which no release writes.
    pub fn of(entry: &[u8]) -> Option<Self> {
        let &[version, a, b, c, d] = entry.first_chunk()?;
        Some(Self { version, level: u32::from_le_bytes([a, b, c, d]) })
    }
}

/// A parsed log entry that borrows its bytes.
#[derive(Clone, Debug)]
pub struct EntryRef<'a> {
    level: u32,
    at: Timestamp,
    profiles: Vec<&'a [u8]>,
    commands: Cursor<'a>,
    count: u32,
}

impl<'a> EntryRef<'a> {
    /// Parses the framing, and fails if it is malformed. Profiles and commands are decoded later.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut from = Cursor::new(bytes);
        let version = from.u8()?;
        if version != VERSION {
            return Err(DecodeError::Version(version));
        }
        let level = from.u32()?;
        let at = from.time()?;
        let len = usize::from(from.u16()?);
        let mut profiles = Vec::with_capacity(len.min(from.remaining() / 4));
        for _ in 0..len {
            profiles.push(from.bytes()?);
        }
        let count = from.u32()?;
        let commands = from;
        for _ in 0..count {
            from.bytes()?;
        }
        from.end()?;
        Ok(Self { level, at, profiles, commands, count })
    }

    pub const fn level(&self) -> u32 {
        self.level
    }

    /// The leader's timestamp for the entry.
    pub const fn at(&self) -> Timestamp {
        self.at
    }

    pub const fn len(&self) -> usize {
        self.count as usize
    }

    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The encoded profiles. The encoding is canonical, so equal profiles have equal bytes.
    pub fn profile_bytes(&self) -> &[&'a [u8]] {
        &self.profiles
    }

    /// Decodes a profile of the entry's table. Fails if it is missing or malformed.
    pub fn profile(&self, number: u16) -> Result<Profile, DecodeError> {
        let bytes = self.profiles.get(usize::from(number));
        crate::spec::codec::read_profile(bytes.ok_or(DecodeError::Range("a profile's number"))?)
    }

    /// The ids of the tasks that the entry asks to create, without decoding anything else.
    pub(crate) fn created_ids(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut from = self.commands;
        (0..self.count).filter_map(move |_| {
            let mut fields = Cursor::new(from.bytes().ok()?);
            fields.u8().ok().filter(|tag| *tag == command::CREATE)?;
            let len = fields.u16().ok()?;
            fields.take(usize::from(len)).ok()
        })
    }

    /// Decodes the commands in order. A malformed command does not end the iteration.
    pub fn commands(&self) -> impl Iterator<Item = Result<Command<'a>, DecodeError>> + use<'a> {
        let mut from = self.commands;
        (0..self.count).map(move |_| from.bytes().and_then(super::codec::read_command))
    }
}
