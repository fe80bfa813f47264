//! Reads the files that the CLI is given, within limits on their size, nesting and values.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

pub(crate) use super::tree::{Foreign, MAX_REPEATED};
pub(crate) use super::yaml::AMBIGUOUS_BREAKS;
use super::{json, tree, yaml};

/// The size limit of a file, unless its reader has a limit of its own.
pub(crate) const MAX_BYTES: usize = 16 << 20;

pub(crate) fn name_of(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
}

/// Reads a text file of at most [`MAX_BYTES`], or standard input for `-`, and [`decode`]s it.
pub(crate) fn read_text(path: &Path) -> Result<String, String> {
    read_text_up_to(path, MAX_BYTES)
}

pub(crate) fn read_text_up_to(path: &Path, limit: usize) -> Result<String, String> {
    decode(&read_bytes(path, limit)?).map_err(|error| format!("{}: {error}", name_of(path)))
}

/// Reads a file, or standard input for `-`, unchanged. Fails if it has more than `limit` bytes.
pub(crate) fn read_bytes(path: &Path, limit: usize) -> Result<Vec<u8>, String> {
    let bytes = if path == Path::new("-") {
        read_stream(std::io::stdin().lock(), limit)
    } else {
        File::open(path).and_then(|file| read_file(file, limit))
    };
    bytes.map_err(|error| format!("cannot read {}: {error}", name_of(path)))
}

/// Reads an open file. A regular file over the limit is refused without reading any of it.
pub(crate) fn read_file(file: File, limit: usize) -> io::Result<Vec<u8>> {
    if file.metadata().is_ok_and(|it| it.is_file() && it.len() > limit as u64) {
        return Err(too_large(limit));
    }
    read_stream(file, limit)
}

fn read_stream(stream: impl Read, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    stream.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > limit { Err(too_large(limit)) } else { Ok(bytes) }
}

fn too_large(limit: usize) -> io::Error {
    let message = format!("it is larger than the limit of {} ({limit} bytes)", size(limit));
    io::Error::new(io::ErrorKind::FileTooLarge, message)
}

/// Formats a size limit, such as `16 MiB`.
pub(crate) fn size(bytes: usize) -> String {
    match bytes.trailing_zeros() {
        20.. => format!("{} MiB", bytes >> 20),
        10.. => format!("{} KiB", bytes >> 10),
        _ => format!("{bytes} bytes"),
    }
}

/// Decodes a file, and ends its lines in LF whether they ended in LF, CRLF or CR.
pub(crate) fn decode(bytes: &[u8]) -> io::Result<String> {
    let text = dtask_client::text::decode(bytes)?;
    // In a file that has line feeds, a lone carriage return is data.
    let ending = if text.contains('\n') { "\r\n" } else { "\r" };
    // Concatenated files have a byte order mark at the start of each part.
    Ok(text.replace(ending, "\n").replace("\n\u{feff}", "\n"))
}

/// Checks that a YAML text can be read within the limits on nesting and values.
pub(crate) fn check_limits(text: &str) -> Result<(), String> {
    let documents = yaml::documents(text);
    documents.and_then(|mut all| all.try_for_each(|it| it.map(drop))).map_err(|it| it.to_string())
}

/// Why the file of another program cannot be read.
#[derive(Debug)]
pub(crate) enum ForeignError {
    /// The hint names a likely cause, or is empty.
    Syntax {
        detail: String,
        hint: String,
    },
    Limit(String),
}

impl ForeignError {
    fn new(text: &str, error: &tree::Error) -> Self {
        match error.is_syntax {
            true => Self::Syntax {
                detail: error.to_string(),
                hint: yaml::syntax_hint(text, error.line),
            },
            false => Self::Limit(error.to_string()),
        }
    }
}

/// Parses every document of a YAML text, with aliases expanded and merge keys resolved. An empty
/// document is `Null`.
pub(crate) fn yaml_documents(text: &str) -> Result<Vec<Foreign>, ForeignError> {
    yaml::foreign(text).map_err(|error| ForeignError::new(text, &error))
}

/// Parses one JSON value, or several in a row.
pub(crate) fn json_documents(text: &str) -> Result<Vec<Foreign>, ForeignError> {
    json::foreign(text).map_err(|error| ForeignError::new(text, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_marks_and_line_endings_do_not_change_the_text() {
        let text = "id: é🦀\ntype: x\n";
        for ending in ["\n", "\r\n", "\r"] {
            let saved = text.replace('\n', ending);
            let marked = format!("\u{feff}{saved}");
            let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
            assert_eq!(decode(marked.repeat(2).as_bytes()).expect("text"), text.repeat(2));
            for bytes in [saved.into_bytes(), marked.into_bytes(), little, big] {
                assert_eq!(decode(&bytes).expect("text"), text);
            }
        }
        assert_eq!(decode(b"tr -d '\r'\n").expect("text"), "tr -d '\r'\n");
    }

    #[test]
    fn other_encoding_is_refused_with_the_name_of_the_file() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(file.path(), b"id: a\nname: caf\xe9\n").expect("it is written");
        let advice = "line 2 is not UTF-8 text; save the file as UTF-8";
        assert_eq!(read_text(file.path()), Err(format!("{}: {advice}", file.path().display())));
    }

    #[test]
    fn files_and_endless_streams_over_the_limit_are_refused() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        file.as_file().set_len(300_000_000).expect("a sparse file");
        let error = read_text(file.path()).expect_err("the file is too large");
        assert!(error.contains("larger than the limit of 16 MiB"), "{error}");
        let error = read_bytes(Path::new("/dev/zero"), 1024).expect_err("the stream never ends");
        assert!(error.contains("limit of 1 KiB"), "{error}");
        file.as_file().set_len(1024).expect("the file shrinks");
        assert_eq!(read_bytes(file.path(), 1024).map(|bytes| bytes.len()), Ok(1024));
    }

    #[test]
    fn deep_nesting_is_refused_as_a_limit() {
        let text = format!("\n{}{}", "[".repeat(100_000), "]".repeat(100_000));
        for error in [json_documents(&text).err(), yaml_documents(&text).err()] {
            let Some(ForeignError::Limit(error)) = error else { panic!("{error:?}") };
            assert!(error.contains("line 2") && error.contains("128 levels"), "{error}");
        }
    }
}
