//! The cluster setting `strict_dedup`: the namespaces in which an unmarked submit is checked like a
//! marked resend if its id may have been evicted early (P8.2). It exists from feature level 2.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::error::FieldError;
use super::qualify::check_namespace;
use crate::cursor::{Cursor, DecodeError, Put};
use crate::limits;
use crate::namespace::{self, WILDCARD};

/// The most namespaces in the list, so that its audit entry stays at a few kilobytes.
const NAMESPACES_MAX: usize = 100;

/// A set of namespace names. The name `*` covers every id, with or without a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StrictDedup(BTreeSet<Box<str>>);

impl StrictDedup {
    pub const NONE: Self = Self(BTreeSet::new());

    /// Validates the names that a client sent.
    pub fn new(names: &[&str]) -> Result<Self, FieldError> {
        if names.len() > NAMESPACES_MAX {
            let detail = format!("has {} names, but the limit is {NAMESPACES_MAX}", names.len());
            return Err(FieldError::invalid("strict_dedup", detail, "use * for all namespaces"));
        }
        for name in names.iter().filter(|name| **name != WILDCARD) {
            check_namespace("strict_dedup", name)?;
        }
        Ok(Self(names.iter().map(|name| (*name).into()).collect()))
    }

    /// Whether the setting applies to this task id.
    pub fn covers(&self, id: &str) -> bool {
        !self.0.is_empty() && (self.covers_all() || self.0.contains(namespace::of(id)))
    }

    pub fn covers_all(&self) -> bool {
        self.0.contains(WILDCARD)
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|name| &**name)
    }

    /// An upper bound on the encoded size.
    pub(super) fn bytes(&self) -> usize {
        self.names().map(|name| name.len() + size_of::<u64>()).sum()
    }

    /// The part of an audit entry that sets this value. Its wording is frozen.
    pub(super) fn audit_part(&self) -> String {
        let names = Vec::from_iter(self.names()).join(",");
        format!("strict_dedup=[{names}]")
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.put_list(&Vec::from_iter(self.names()), |out, name| out.put_text(name));
    }

    pub(super) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let names = from.list(NAMESPACES_MAX, |from| {
            let name = Some(from.text()?).filter(|it| it.len() <= limits::NAMESPACE_CHARS_MAX);
            name.map(Box::<str>::from).ok_or(DecodeError::Range("a namespace"))
        })?;
        if !names.is_sorted_by(|a, b| a < b) {
            return Err(DecodeError::Range("the order of namespaces"));
        }
        Ok(Self(names.into_iter().collect()))
    }
}
