//! The markers that workers and the Python and TypeScript SDKs store in place of a value.
//!
//! No Rust program can get the value from a marker, and none may take the marker for the value.
//! Neither form is JSON, so a program that parses JSON needs to look only after an error.

use std::fmt;

const INEXACT: &str = "dtask-inexact:";

/// A payload or result that stands for a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marker<'a> {
    /// The value is in a store: `dtask-blob:sha256:KEY:SIZE`.
    Reference { key: &'a str, size: &'a str },
    /// The handler's result could not be stored exactly: `dtask-inexact:PROBLEM`, a newline and the
    /// nearest value, if there is one.
    Inexact { problem: &'a str, nearest: &'a [u8] },
}

/// Why a worker could not keep the output of a command or the body of a response. The problem of
/// the [`Marker::Inexact`] then starts with this reason and a colon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The value of a secret was replaced.
    Masked,
    /// The worker could not read the output to its end.
    CutOff,
    /// The worker has read all of the output, but it does not fit into a result.
    TooLarge,
}

impl Loss {
    const fn prefix(self) -> &'static str {
        match self {
            Self::Masked => "OUTPUT_MASKED: ",
            Self::CutOff => "OUTPUT_CUT_OFF: ",
            Self::TooLarge => "OUTPUT_TOO_LARGE: ",
        }
    }

    /// The stored form of a value with this loss. `detail` is one line.
    pub fn marker(self, detail: &str, nearest: &[u8]) -> Vec<u8> {
        inexact(&[self.prefix(), detail].concat(), nearest)
    }
}

/// The stored form of a [`Marker::Inexact`]. `problem` is one line.
pub fn inexact(problem: &str, nearest: &[u8]) -> Vec<u8> {
    [INEXACT.as_bytes(), problem.as_bytes(), b"\n", nearest].concat()
}

impl<'a> Marker<'a> {
    /// Returns `None` for an ordinary value.
    pub fn of(stored: &'a [u8]) -> Option<Self> {
        if let Some(rest) = stored.strip_prefix(INEXACT.as_bytes()) {
            let mut parts = rest.splitn(2, |byte| *byte == b'\n');
            let problem = str::from_utf8(parts.next()?).ok()?;
            return Some(Self::Inexact { problem, nearest: parts.next().unwrap_or_default() });
        }
        let rest = str::from_utf8(stored.strip_prefix(b"dtask-blob:sha256:")?).ok()?;
        let (key, size) = rest.split_once(':')?;
        let is_key =
            key.len() == 64 && key.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
        let is_size = (1..=20).contains(&size.len()) && size.bytes().all(|it| it.is_ascii_digit());
        (is_key && is_size).then_some(Self::Reference { key, size })
    }

    /// `None` for the marker of an SDK.
    pub fn loss(self) -> Option<Loss> {
        let Self::Inexact { problem, .. } = self else { return None };
        let all = [Loss::Masked, Loss::CutOff, Loss::TooLarge];
        all.into_iter().find(|loss| problem.starts_with(loss.prefix()))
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
            Self::Inexact { problem, .. } => {
                write!(f, "it succeeded, but its result was not stored exactly: {problem}")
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
        let problem = "total is a Decimal";
        for (stored, nearest) in [
            ("dtask-inexact:total is a Decimal\n\"9.99\"", &b"\"9.99\""[..]),
            ("dtask-inexact:total is a Decimal", b""),
        ] {
            let marker = Marker::of(stored.as_bytes());
            assert_eq!(marker, Some(Marker::Inexact { problem, nearest }));
            assert_eq!(marker.and_then(Marker::loss), None);
        }
    }

    #[test]
    fn stored_losses_are_recognized() {
        for (loss, stored) in [
            (Loss::Masked, "dtask-inexact:OUTPUT_MASKED: why\na\nb"),
            (Loss::CutOff, "dtask-inexact:OUTPUT_CUT_OFF: why\na\nb"),
            (Loss::TooLarge, "dtask-inexact:OUTPUT_TOO_LARGE: why\na\nb"),
        ] {
            assert_eq!(loss.marker("why", b"a\nb"), stored.as_bytes());
            assert_eq!(Marker::of(stored.as_bytes()).and_then(Marker::loss), Some(loss));
        }
    }
}
