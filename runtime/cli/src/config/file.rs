//! Parses `dtask.toml`, checks its keys and records the line of each value.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use dtask_client::api::json::nearest;
use toml::de::{DeTable, DeValue};

use crate::files::input;

/// The size limit of a configuration file. The TOML parser limits nesting itself.
const MAX_BYTES: usize = 1 << 20;

pub(super) fn read_text(file: std::fs::File) -> std::io::Result<String> {
    input::decode(&input::read_file(file, MAX_BYTES)?)
}

/// A parsed configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct File {
    /// The file's path, or `None` if there is no file.
    pub path: Option<PathBuf>,
    /// Values by section and key. The top-level section is the empty string.
    pub values: BTreeMap<(String, String), Value>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// The line of the key, counted from 1.
    pub line: usize,
    /// The value as a string, or the items of a list.
    pub texts: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileError {
    pub path: PathBuf,
    /// The line, counted from 1, or 0 if the file could not be read.
    pub line: usize,
    pub detail: String,
    /// How to fix the problem. May be empty.
    pub hint: String,
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}: {}", self.path.display(), self.detail),
            line => write!(f, "{}:{line}: {}", self.path.display(), self.detail),
        }
    }
}

impl std::error::Error for FileError {}

impl File {
    /// Reads a configuration file. Fails for a section or key that is not in `known`.
    pub fn read(path: &Path, known: &[(String, String)]) -> Result<Self, FileError> {
        let text = std::fs::File::open(path).and_then(read_text).map_err(|error| FileError {
            path: path.to_owned(),
            line: 0,
            detail: format!("cannot read the configuration file: {error}"),
            hint: "check the path in --config or DTASK_CONFIG".to_owned(),
        })?;
        Self::parse(path, &text, known)
    }

    pub fn parse(path: &Path, text: &str, known: &[(String, String)]) -> Result<Self, FileError> {
        let reader = ConfigParser { path, text, known };
        let table = DeTable::parse(text).map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            reader.error(offset, error.message().replace('\n', ", "), "")
        })?;
        let mut values = BTreeMap::new();
        for (key, value) in table.get_ref() {
            let offset = key.span().start;
            let name = key.get_ref().as_ref();
            if let DeValue::Table(section) = value.get_ref() {
                reader.check_section(offset, name)?;
                for (key, value) in section {
                    reader.insert(
                        &mut values,
                        name,
                        key.get_ref(),
                        key.span().start,
                        value.get_ref(),
                    )?;
                }
            } else {
                reader.insert(&mut values, "", name, offset, value.get_ref())?;
            }
        }
        Ok(Self { path: Some(path.to_owned()), values })
    }
}

struct ConfigParser<'a> {
    path: &'a Path,
    text: &'a str,
    known: &'a [(String, String)],
}

impl ConfigParser<'_> {
    fn insert(
        &self,
        values: &mut BTreeMap<(String, String), Value>,
        section: &str,
        key: &str,
        offset: usize,
        value: &DeValue<'_>,
    ) -> Result<(), FileError> {
        let keys: Vec<_> =
            self.known.iter().filter(|(s, _)| s == section).map(|(_, k)| k.as_str()).collect();
        if !keys.contains(&key) {
            let place = if section.is_empty() { String::new() } else { format!(" in [{section}]") };
            return Err(self.unknown(offset, format!("unknown key `{key}`{place}"), key, &keys));
        }
        let texts = match value {
            DeValue::Array(list) => list
                .iter()
                .map(|value| self.scalar(offset, key, value.get_ref()))
                .collect::<Result<_, _>>()?,
            scalar => vec![self.scalar(offset, key, scalar)?],
        };
        let line = self.line(offset);
        values.insert((section.to_owned(), key.to_owned()), Value { line, texts });
        Ok(())
    }

    fn scalar(&self, offset: usize, key: &str, value: &DeValue<'_>) -> Result<String, FileError> {
        match value {
            DeValue::String(text) => Ok(text.to_string()),
            DeValue::Integer(number) => Ok(number.to_string()),
            DeValue::Boolean(flag) => Ok(flag.to_string()),
            DeValue::Float(_) | DeValue::Datetime(_) | DeValue::Array(_) | DeValue::Table(_) => {
                let detail = format!("`{key}` cannot be a {}", value.type_str());
                Err(self.error(
                    offset,
                    detail,
                    "use a string, an integer, a boolean or a list of these",
                ))
            }
        }
    }

    fn check_section(&self, offset: usize, name: &str) -> Result<(), FileError> {
        let mut sections: Vec<_> =
            self.known.iter().map(|(s, _)| s.as_str()).filter(|s| !s.is_empty()).collect();
        sections.dedup();
        if sections.contains(&name) {
            return Ok(());
        }
        Err(self.unknown(offset, format!("unknown section [{name}]"), name, &sections))
    }

    fn unknown(&self, offset: usize, detail: String, word: &str, known: &[&str]) -> FileError {
        let hint = match nearest(word, known) {
            Some(near) => format!("did you mean `{near}`?"),
            None => format!("expected one of: {}", known.join(", ")),
        };
        self.error(offset, detail, &hint)
    }

    fn error(&self, offset: usize, detail: String, hint: &str) -> FileError {
        FileError {
            path: self.path.to_owned(),
            line: self.line(offset),
            detail,
            hint: hint.to_owned(),
        }
    }

    fn line(&self, offset: usize) -> usize {
        self.text.get(..offset).map_or(1, |before| before.matches('\n').count() + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_is_decoded_and_limited_in_size_and_nesting() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let read = |bytes: Vec<u8>| {
            std::fs::write(file.path(), bytes).expect("it is written");
            File::read(file.path(), &[(String::new(), "server".to_owned())])
        };
        let utf16 = "\u{feff}server = 'a'\r\n".encode_utf16().flat_map(u16::to_le_bytes);
        assert_eq!(read(utf16.collect()).map(|file| file.values.len()), Ok(1));
        let large = read(vec![b'#'; MAX_BYTES + 1]).expect_err("it is too large");
        assert!(large.detail.contains("limit of 1 MiB"), "{large}");
        let deep = read(format!("server = {}", "[".repeat(100_000)).into()).expect_err("too deep");
        assert!(deep.detail.contains("recurs"), "{deep}");
    }
}
