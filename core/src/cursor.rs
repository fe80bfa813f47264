//! Primitives for the hand-written binary codecs. [`Put`] appends little-endian fields to a buffer,
//! and [`Cursor`] reads them back without panicking on bad input.

use alloc::vec::Vec;

use crate::time::Timestamp;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("the data ends in the middle of a field")]
    Truncated,
    #[error("there is trailing data after the last field")]
    Trailing,
    #[error("layout version {0} is unknown")]
    Version(u8),
    /// An unknown tag: the name of the field, and the value found.
    #[error("tag {1} of {0} is unknown")]
    Tag(&'static str, u8),
    #[error("text is not UTF-8")]
    Text,
    #[error("{0} is out of range")]
    Range(&'static str),
}

/// A read position in a byte slice. Each read consumes its field, and fails with
/// [`DecodeError::Truncated`] if too few bytes remain.
#[derive(Clone, Copy, Debug)]
pub struct Cursor<'a> {
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub const fn remaining(&self) -> usize {
        self.rest.len()
    }

    pub fn take(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let (head, tail) = self.rest.split_at_checked(len).ok_or(DecodeError::Truncated)?;
        self.rest = tail;
        Ok(head)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (head, tail) = self.rest.split_first_chunk::<N>().ok_or(DecodeError::Truncated)?;
        self.rest = tail;
        Ok(*head)
    }

    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_le_bytes)
    }

    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    pub fn u128(&mut self) -> Result<u128, DecodeError> {
        self.array().map(u128::from_le_bytes)
    }

    pub fn i32(&mut self) -> Result<i32, DecodeError> {
        self.array().map(i32::from_le_bytes)
    }

    pub fn time(&mut self) -> Result<Timestamp, DecodeError> {
        self.array().map(|bytes| Timestamp::from_micros(i64::from_le_bytes(bytes)))
    }

    /// Reads a byte that must be 0 or 1.
    pub fn flag(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(DecodeError::Tag("a flag", other)),
        }
    }

    /// Reads a flag, and then a value if the flag is set.
    pub fn option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if self.flag()? { read(self).map(Some) } else { Ok(None) }
    }

    /// Reads a 16-bit count and that many values. Fails if the count exceeds `max_len`.
    pub fn list<T>(
        &mut self,
        max_len: usize,
        mut read: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let len = usize::from(self.u16()?);
        if len > max_len {
            return Err(DecodeError::Range("a list"));
        }
        (0..len).map(|_| read(self)).collect()
    }

    /// Reads one byte as an index into `all`. `what` names the field in the error.
    pub fn one_of<T: Copy>(&mut self, what: &'static str, all: &[T]) -> Result<T, DecodeError> {
        let tag = self.u8()?;
        all.get(usize::from(tag)).copied().ok_or(DecodeError::Tag(what, tag))
    }

    /// Reads an optional final field, which is absent if the input has ended.
    pub fn trailing<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if self.rest.is_empty() { Ok(None) } else { read(self).map(Some) }
    }

    /// Reads a 32-bit length and that many bytes.
    pub fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let len = self.u32()?;
        self.take(usize::try_from(len).map_err(|_| DecodeError::Truncated)?)
    }

    /// Reads a 16-bit length and that many bytes of UTF-8.
    pub fn text(&mut self) -> Result<&'a str, DecodeError> {
        let len = self.u16()?;
        core::str::from_utf8(self.take(usize::from(len))?).map_err(|_| DecodeError::Text)
    }

    /// Fails if any bytes are unread.
    pub const fn end(&self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::Trailing) }
    }
}

/// Appends little-endian fields to a buffer.
pub trait Put {
    /// Appends bytes without a length prefix.
    fn raw(&mut self, bytes: &[u8]);

    #[inline]
    fn put_u8(&mut self, value: u8) {
        self.raw(&[value]);
    }

    #[inline]
    fn put_u16(&mut self, value: u16) {
        self.raw(&value.to_le_bytes());
    }

    #[inline]
    fn put_u32(&mut self, value: u32) {
        self.raw(&value.to_le_bytes());
    }

    #[inline]
    fn put_u64(&mut self, value: u64) {
        self.raw(&value.to_le_bytes());
    }

    #[inline]
    fn put_u128(&mut self, value: u128) {
        self.raw(&value.to_le_bytes());
    }

    #[inline]
    fn put_i32(&mut self, value: i32) {
        self.raw(&value.to_le_bytes());
    }

    /// Appends a timestamp as 64-bit microseconds.
    #[inline]
    fn put_time(&mut self, value: Timestamp) {
        self.raw(&value.as_micros().to_le_bytes());
    }

    #[inline]
    fn put_flag(&mut self, value: bool) {
        self.put_u8(u8::from(value));
    }

    /// Appends a flag, and the value if there is one.
    fn put_option<T>(&mut self, value: Option<T>, put: impl FnOnce(&mut Self, T)) {
        self.put_flag(value.is_some());
        if let Some(value) = value {
            put(self, value);
        }
    }

    /// Appends fields that total `N` bytes with a single capacity check. This matters because the
    /// rows of a simple task are encoded about a dozen times during its lifecycle.
    #[inline]
    fn put_fixed<const N: usize>(&mut self, put: impl FnOnce(&mut FixedBuf<N>)) {
        let mut fixed = FixedBuf { bytes: [0; N], len: 0 };
        put(&mut fixed);
        debug_assert_eq!(fixed.len, N);
        self.raw(&fixed.bytes);
    }

    /// Appends a 16-bit count and that many values. Every list has a limit far below `u16::MAX`.
    fn put_list<T>(&mut self, values: &[T], mut put: impl FnMut(&mut Self, &T)) {
        let len = u16::try_from(values.len()).unwrap_or(u16::MAX);
        self.put_u16(len);
        for value in &values[..usize::from(len)] {
            put(self, value);
        }
    }

    /// Appends a 32-bit length and that many bytes, truncated to `u32::MAX`.
    fn put_bytes(&mut self, bytes: &[u8]) {
        let len = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        self.put_u32(len);
        self.raw(bytes.get(..len as usize).unwrap_or(bytes));
    }

    /// Appends a 16-bit length and the text, truncated at a character boundary to `u16::MAX` bytes.
    /// Every text has a limit far below that.
    fn put_text(&mut self, text: &str) {
        let text = &text[..text.floor_char_boundary(usize::from(u16::MAX))];
        self.put_u16(text.len() as u16);
        self.raw(text.as_bytes());
    }
}

/// The stack buffer that [`Put::put_fixed`] fills.
pub struct FixedBuf<const N: usize> {
    bytes: [u8; N],
    len: usize,
}

impl<const N: usize> Put for FixedBuf<N> {
    #[inline]
    fn raw(&mut self, bytes: &[u8]) {
        self.bytes[self.len..][..bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }
}

impl Put for Vec<u8> {
    #[inline]
    fn raw(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}
