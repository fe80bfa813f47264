//! A list of names for a warning, which stays short however many names it counts.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

/// The most names in one list of a warning.
const NAMED_MAX: usize = 5;

/// A list in a warning: its first names, and its length.
#[derive(Debug, Default)]
pub(super) struct Names {
    first: Vec<Box<str>>,
    count: usize,
}

impl Names {
    pub(super) const fn is_empty(&self) -> bool {
        self.count == 0
    }
}

impl<'a> Extend<&'a str> for Names {
    fn extend<I: IntoIterator<Item = &'a str>>(&mut self, names: I) {
        for name in names {
            self.first.extend((self.count < NAMED_MAX).then(|| name.into()));
            self.count += 1;
        }
    }
}

impl<'a> FromIterator<&'a str> for Names {
    fn from_iter<I: IntoIterator<Item = &'a str>>(names: I) -> Self {
        let mut list = Self::default();
        list.extend(names);
        list
    }
}

impl fmt::Display for Names {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.first.join(", "))?;
        match self.count - self.first.len() {
            0 => Ok(()),
            more => write!(out, " and {more} more"),
        }
    }
}
