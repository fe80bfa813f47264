//! Looks up the secrets that tasks refer to by name (docs/guides/secrets.md).
//!
//! Values are read for each attempt, so a replaced file takes effect without a restart. No error
//! message contains a value.

mod mask;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use dtask_core::limits::SECRET_BYTES_MAX;
use dtask_core::spec::secret::{NAME_RULE, is_valid_name};
use dtask_core::worker::HandlerExit;
use rustix::fs::{Mode, OFlags};

pub(super) use mask::MaskedChunk;
pub use mask::SecretMask;

/// A secret's name, or a prefix of names followed by `*`.
#[derive(Clone, Debug)]
pub struct SecretPattern(String);

impl FromStr for SecretPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "*" || is_valid_name(text.strip_suffix('*').unwrap_or(text)) {
            return Ok(Self(text.to_owned()));
        }
        Err(format!("{NAME_RULE}; only the last character may be `*`"))
    }
}

impl SecretPattern {
    /// The text before the `*` of a pattern that has one.
    pub(super) fn prefix(&self) -> Option<&str> {
        self.0.strip_suffix('*')
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

/// The secrets that a worker's operator allows tasks to use. The default allows none.
#[derive(Clone, Debug, Default)]
pub struct Secrets {
    allowed: Vec<SecretPattern>,
    directory: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub enum SecretsError {
    #[error(
        "--allow-secret {0}: `*` matches only files, so it needs --secrets-dir; list environment \
         variables by their full names"
    )]
    WildcardWithoutDirectory(String),
    #[error("--secrets-dir needs --allow-secret; pass --allow-secret '*' to allow every file")]
    NothingAllowed,
    #[error("--secrets-dir: cannot open {}: {error}", path.display())]
    Directory { path: PathBuf, error: io::Error },
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SecretUnavailable {
    #[error(
        "SECRET_NOT_ALLOWED: secret {0:?} is not in --allow-secret of this worker; a task must give \
         the name of a secret, never its value"
    )]
    NotAllowed(String),
    #[error("SECRET_NOT_FOUND: secret {name:?} is missing on this worker, which has {places}")]
    NotFound { name: String, places: String },
    #[error("SECRET_INVALID: secret {name:?} {problem}")]
    Invalid { name: String, problem: String },
}

impl SecretUnavailable {
    pub(super) fn invalid(name: &str, problem: impl Into<String>) -> Self {
        Self::Invalid { name: name.to_owned(), problem: problem.into() }
    }
}

impl From<SecretUnavailable> for HandlerExit {
    /// The failure is retryable, because another worker may have the secret.
    fn from(error: SecretUnavailable) -> Self {
        Self::failure(error.to_string(), true)
    }
}

impl Secrets {
    /// Allows these names. A file in `directory` takes precedence over an environment variable.
    pub fn new(
        allowed: Vec<SecretPattern>,
        directory: Option<PathBuf>,
    ) -> Result<Self, SecretsError> {
        match &directory {
            Some(_) if allowed.is_empty() => return Err(SecretsError::NothingAllowed),
            // Resolving `.` needs the same permission as opening a file in the directory.
            Some(path) => {
                if let Err(error) = path.join(".").metadata() {
                    return Err(SecretsError::Directory { path: path.clone(), error });
                }
            }
            None => {
                if let Some(pattern) = allowed.iter().find(|pattern| pattern.prefix().is_some()) {
                    return Err(SecretsError::WildcardWithoutDirectory(pattern.0.clone()));
                }
            }
        }
        Ok(Self { allowed, directory })
    }

    pub(super) fn patterns(&self) -> &[SecretPattern] {
        &self.allowed
    }

    /// The name and the value of each secret that can be resolved now.
    pub(super) fn all(&self) -> impl Iterator<Item = (String, String)> + '_ {
        let files = self.directory.iter().flat_map(std::fs::read_dir).flatten().flatten();
        let files = files.filter_map(|file| file.file_name().into_string().ok());
        let names: BTreeSet<String> =
            files.chain(self.allowed.iter().map(|it| it.0.clone())).collect();
        let names = names.into_iter().filter(|name| is_valid_name(name));
        names.filter_map(|name| self.resolve(&name).ok().map(|value| (name, value)))
    }

    /// Returns the value of a secret. `name` has passed [`is_valid_name`].
    pub(crate) fn resolve(&self, name: &str) -> Result<String, SecretUnavailable> {
        // A wildcard must not expose the rest of the worker's environment.
        let is_listed = self.allowed.iter().any(|pattern| pattern.0 == name);
        let mut prefixes = self.allowed.iter().filter_map(SecretPattern::prefix);
        if !is_listed && !prefixes.any(|prefix| name.starts_with(prefix)) {
            return Err(SecretUnavailable::NotAllowed(name.to_owned()));
        }
        let checked = |value: Result<String, String>| {
            value.and_then(check).map_err(|problem| SecretUnavailable::invalid(name, problem))
        };
        let mut places = Vec::new();
        if let Some(directory) = &self.directory {
            let path = directory.join(name);
            match read(&path) {
                Ok(bytes) => return checked(decode(&bytes, &path)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    return checked(Err(format!(
                        "cannot be read from {}: {error}",
                        path.display()
                    )));
                }
            }
            places.push(format!("no file {}", path.display()));
        }
        if is_listed {
            if let Some(value) = std::env::var_os(name) {
                return checked(value.into_string().map_err(|_| NOT_TEXT.to_owned()));
            }
            places.push(format!("no environment variable {name}"));
        }
        Err(SecretUnavailable::NotFound { name: name.to_owned(), places: places.join(" and ") })
    }
}

const NOT_TEXT: &str = "is not text; store binary data as base64";

fn read(path: &Path) -> io::Result<Vec<u8>> {
    // Opening a named pipe would otherwise block the worker.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut bytes = Vec::new();
    file.take(SECRET_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > SECRET_BYTES_MAX {
        return Err(io::Error::other(format!("it exceeds the limit of {SECRET_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}

/// Removes what editors and `echo` add to a value: a byte order mark, and the line ending of a
/// single line. A value of several lines, such as a PEM key, keeps its line endings.
fn decode(bytes: &[u8], path: &Path) -> Result<String, String> {
    let text = dtask_client::text::decode(bytes).map_err(|error| {
        format!("cannot be read from {}: {error}, and binary data as base64", path.display())
    })?;
    let trimmed = text.trim_end_matches(['\r', '\n']);
    Ok(if trimmed.contains('\n') { text } else { trimmed.to_owned() })
}

fn check(value: String) -> Result<String, String> {
    match value.len() {
        0 => Err("is empty".to_owned()),
        1..=SECRET_BYTES_MAX => Ok(value),
        _ => Err(format!("exceeds the limit of {SECRET_BYTES_MAX} bytes")),
    }
}
