//! Little-endian fields: appended to a buffer, and read back by a cursor that never panics.

use alloc::vec::Vec;

use crate::time::Timestamp;

/// Why bytes could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes end inside a field.
    #[error("the data ends in the middle of a field")]
    Truncated,
    /// Bytes are left over after the last field.
    #[error("there is trailing data after the last field")]
    Trailing,
    /// The layout's version is not ours.
    #[error("layout version {0} is unknown")]
    Version(u8),
    /// A tag names no variant that we know.
    #[error("tag {1} of {0} is unknown")]
    Tag(&'static str, u8),
    /// Text is not UTF-8.
    #[error("text is not UTF-8")]
    Text,
    /// A number lies outside its range.
    #[error("{0} is out of range")]
    Range(&'static str),
}

/// A place in borrowed bytes.
#[derive(Clone, Copy, Debug)]
pub struct Cursor<'a> {
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    /// Starts at the first byte.
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Bytes that were not read yet.
    pub const fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// The next `len` bytes.
    ///
    /// # Errors
    /// When fewer are left.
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

    /// # Errors
    /// When no byte is left.
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array::<1>().map(|[byte]| byte)
    }

    /// # Errors
    /// When fewer than two bytes are left.
    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_le_bytes)
    }

    /// # Errors
    /// When fewer than four bytes are left.
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    /// # Errors
    /// When fewer than eight bytes are left.
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    /// # Errors
    /// When fewer than sixteen bytes are left.
    pub fn u128(&mut self) -> Result<u128, DecodeError> {
        self.array().map(u128::from_le_bytes)
    }

    /// # Errors
    /// When fewer than four bytes are left.
    pub fn i32(&mut self) -> Result<i32, DecodeError> {
        self.array().map(i32::from_le_bytes)
    }

    /// # Errors
    /// When fewer than eight bytes are left.
    pub fn time(&mut self) -> Result<Timestamp, DecodeError> {
        self.array().map(|bytes| Timestamp::from_micros(i64::from_le_bytes(bytes)))
    }

    /// A byte that is 0 or 1.
    ///
    /// # Errors
    /// When it is missing or something else.
    pub fn flag(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(DecodeError::Tag("a flag", other)),
        }
    }

    /// A flag, and a value if it is set.
    ///
    /// # Errors
    /// When either is malformed.
    pub fn option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if self.flag()? { read(self).map(Some) } else { Ok(None) }
    }

    /// Values behind their 16-bit count.
    ///
    /// # Errors
    /// When they are more than `most`, or one is malformed.
    pub fn list<T>(
        &mut self,
        most: usize,
        mut read: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let len = usize::from(self.u16()?);
        if len > most {
            return Err(DecodeError::Range("a list"));
        }
        (0..len).map(|_| read(self)).collect()
    }

    /// One of `all`, by its place.
    ///
    /// # Errors
    /// When the byte is missing or names none.
    pub fn one_of<T: Copy>(&mut self, what: &'static str, all: &[T]) -> Result<T, DecodeError> {
        let tag = self.u8()?;
        all.get(usize::from(tag)).copied().ok_or(DecodeError::Tag(what, tag))
    }

    /// A last field, which is left out where it says nothing.
    ///
    /// # Errors
    /// When it is there and malformed.
    pub fn last<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if self.rest.is_empty() { Ok(None) } else { read(self).map(Some) }
    }

    /// Bytes behind a 32-bit length.
    ///
    /// # Errors
    /// When the length exceeds what is left.
    pub fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let len = self.u32()?;
        self.take(usize::try_from(len).map_err(|_| DecodeError::Truncated)?)
    }

    /// Text behind a 16-bit length.
    ///
    /// # Errors
    /// When the length exceeds what is left, or it is not UTF-8.
    pub fn text(&mut self) -> Result<&'a str, DecodeError> {
        let len = self.u16()?;
        core::str::from_utf8(self.take(usize::from(len))?).map_err(|_| DecodeError::Text)
    }

    /// Says that nothing may follow.
    ///
    /// # Errors
    /// When something does.
    pub const fn end(&self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::Trailing) }
    }
}

/// Appends fields to a buffer.
pub trait Put {
    /// Appends bytes as they are.
    fn raw(&mut self, bytes: &[u8]);

    /// Appends a byte.
    #[inline]
    fn put_u8(&mut self, value: u8) {
        self.raw(&[value]);
    }

    /// Appends two bytes.
    #[inline]
    fn put_u16(&mut self, value: u16) {
        self.raw(&value.to_le_bytes());
    }

    /// Appends four bytes.
    #[inline]
    fn put_u32(&mut self, value: u32) {
        self.raw(&value.to_le_bytes());
    }

    /// Appends eight bytes.
    #[inline]
    fn put_u64(&mut self, value: u64) {
        self.raw(&value.to_le_bytes());
    }

    /// Appends sixteen bytes.
    #[inline]
    fn put_u128(&mut self, value: u128) {
        self.raw(&value.to_le_bytes());
    }

    /// Appends four bytes.
    #[inline]
    fn put_i32(&mut self, value: i32) {
        self.raw(&value.to_le_bytes());
    }

    /// Appends eight bytes of microseconds.
    #[inline]
    fn put_time(&mut self, value: Timestamp) {
        self.raw(&value.as_micros().to_le_bytes());
    }

    /// Appends 0 or 1.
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

    /// Appends fields that take `N` bytes together, with one look at the room that is left: the rows of a
    /// plain task are encoded a dozen times in its life.
    #[inline]
    fn put_fixed<const N: usize>(&mut self, put: impl FnOnce(&mut Fixed<N>)) {
        let mut fixed = Fixed { bytes: [0; N], len: 0 };
        put(&mut fixed);
        debug_assert_eq!(fixed.len, N);
        self.raw(&fixed.bytes);
    }

    /// Appends a 16-bit count and that many values (every list has a bound far below it).
    fn put_list<T>(&mut self, values: &[T], mut put: impl FnMut(&mut Self, &T)) {
        let len = u16::try_from(values.len()).unwrap_or(u16::MAX);
        self.put_u16(len);
        for value in &values[..usize::from(len)] {
            put(self, value);
        }
    }

    /// Appends a 32-bit length and that many bytes; what exceeds the length's range is cut.
    fn put_bytes(&mut self, bytes: &[u8]) {
        let len = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        self.put_u32(len);
        self.raw(bytes.get(..len as usize).unwrap_or(bytes));
    }

    /// Appends a 16-bit length and text; text beyond the length's range is cut at a character
    /// (every text has a bound far below it).
    fn put_text(&mut self, text: &str) {
        let text = &text[..text.floor_char_boundary(usize::from(u16::MAX))];
        self.put_u16(text.len() as u16);
        self.raw(text.as_bytes());
    }
}

/// See [`Put::put_fixed`].
pub struct Fixed<const N: usize> {
    bytes: [u8; N],
    len: usize,
}

impl<const N: usize> Put for Fixed<N> {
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
