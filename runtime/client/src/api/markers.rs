//! Recognizes the markers that the Python and TypeScript SDKs store in place of a value.
//!
//! No Rust program can get the value from a marker, and none may take the marker for the value.
//! Neither form is JSON, so a program that parses JSON needs to look only after an error.

use std::fmt;

/// A payload or result that stands for a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marker<'a> {
    /// The value is in a store: `dtask-blob:sha256:KEY:SIZE`.
    Reference { key: &'a str, size: &'a str },
    /// The handler's result could not be stored exactly: `dtask-inexact:PROBLEM`, a newline and the
    /// nearest JSON.
    Inexact { problem: &'a str },
}

impl<'a> Marker<'a> {
    /// Returns `None` for an ordinary value.
    pub fn of(stored: &'a [u8]) -> Option<Self> {
        if let Some(rest) = stored.strip_prefix(b"dtask-inexact:") {
            let line = rest.split(|byte| *byte == b'\n').next()?;
            return Some(Self::Inexact { problem: str::from_utf8(line).ok()? });
        }
        let rest = str::from_utf8(stored.strip_prefix(b"dtask-blob:sha256:")?).ok()?;
        let (key, size) = rest.split_once(':')?;
        let is_key =
            key.len() == 64 && key.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
        let is_size = (1..=20).contains(&size.len()) && size.bytes().all(|it| it.is_ascii_digit());
        (is_key && is_size).then_some(Self::Reference { key, size })
    }

    /// The reason of the error, which is the same in every SDK.
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Reference { .. } => "STORE_NOT_CONFIGURED",
            Self::Inexact { .. } => "RESULT_INEXACT",
        }
    }
}

/// Formats the error for a program that needs the value.
impl fmt::Display for Marker<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.reason())?;
        match self {
            Self::Reference { key, size } => write!(
                f,
                "the value {key} ({size} bytes) is in a store, which only the Python and TypeScript \
                 SDKs can read; use one of them, or write the value without a store"
            ),
            Self::Inexact { problem } => {
                write!(f, "the task succeeded, but its result was not stored exactly: {problem}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_reference_is_a_marker() {
        let key = "0123456789abcdef".repeat(4);
        let whole = format!("dtask-blob:sha256:{key}:61441");
        assert_eq!(
            Marker::of(whole.as_bytes()),
            Some(Marker::Reference { key: &key, size: "61441" })
        );
        for other in [
            format!("{whole:?}"),
            format!("{whole}\n"),
            whole.to_uppercase(),
            whole.replace("61441", ""),
            whole.replacen('0', "", 1),
            String::new(),
        ] {
            assert_eq!(Marker::of(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn inexact_result_names_its_problem() {
        for stored in [
            &b"dtask-inexact:total is a Decimal\n\"9.99\""[..],
            b"dtask-inexact:total is a Decimal",
        ] {
            assert_eq!(Marker::of(stored), Some(Marker::Inexact { problem: "total is a Decimal" }));
        }
    }
}
