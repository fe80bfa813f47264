//! Reads the files that the CLI is given. Size, nesting and values are limited before a parser
//! sees the text, and byte order marks and line endings are normalized in one place.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

pub(crate) use super::yaml::{Foreign, MAX_REPEATED};
use super::{outline, yaml};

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
    decode(read_bytes(path, limit)?).map_err(|error| format!("{}: {error}", name_of(path)))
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

/// Decodes UTF-8, or UTF-16 with a byte order mark, and fails for other encodings. The result has
/// no byte order mark, and its lines end in LF whether they ended in LF, CRLF or CR.
pub(crate) fn decode(bytes: impl Into<Vec<u8>>) -> Result<String, String> {
    let bytes = bytes.into();
    let mut text = match &bytes[..] {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Err("the file is in UTF-32; save it as UTF-8".to_owned());
        }
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        _ => String::from_utf8(bytes).map_err(|error| {
            let line = line_at(error.as_bytes(), error.utf8_error().valid_up_to());
            format!("line {line} is not valid UTF-8; save the file as UTF-8")
        })?,
    };
    if let Some(at) = text.find('\0') {
        return Err(format!(
            "line {} has a NUL byte, so the file is binary or UTF-16 without a byte order mark; \
             save it as UTF-8",
            line_at(text.as_bytes(), at)
        ));
    }
    if text.contains('\r') {
        // In a file that has line feeds, a lone carriage return is data.
        text = text.replace(if text.contains('\n') { "\r\n" } else { "\r" }, "\n");
    }
    if text.contains('\u{feff}') {
        // Concatenated files have a mark at the start of each part.
        text = text.trim_start_matches('\u{feff}').replace("\n\u{feff}", "\n");
    }
    Ok(text)
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.ok().filter(|_| rest.is_empty()).ok_or_else(|| {
        "the file has a UTF-16 byte order mark but is not valid UTF-16; save it as UTF-8".to_owned()
    })
}

fn line_at(bytes: &[u8], offset: usize) -> usize {
    bytes[..offset].split(|byte| *byte == b'\n').count()
}

/// Checks in linear time that a YAML or JSON text is within the limits on nesting and values.
pub(crate) fn check_limits(text: &str) -> Result<(), String> {
    outline::scan(text).map(drop).map_err(|error| error.to_string())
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
    fn new(text: &str, error: &outline::Error) -> Self {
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
    yaml::foreign_yaml(text).map_err(|error| ForeignError::new(text, &error))
}

/// Parses one JSON value, or several in a row.
pub(crate) fn json_documents(text: &str) -> Result<Vec<Foreign>, ForeignError> {
    yaml::foreign_json(text).map_err(|error| ForeignError::new(text, &error))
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
            assert_eq!(decode(marked.repeat(2)), Ok(text.repeat(2)));
            for bytes in [saved.into_bytes(), marked.into_bytes(), little, big] {
                assert_eq!(decode(bytes).as_deref(), Ok(text));
            }
        }
        assert_eq!(decode("tr -d '\r'\n").as_deref(), Ok("tr -d '\r'\n"));
    }

    #[test]
    fn other_encodings_are_refused_with_the_cause() {
        let cases: [(&[u8], &str); 4] = [
            (b"id: a\nname: caf\xe9\n", "line 2 is not valid UTF-8"),
            (b"i\0d\0", "UTF-16 without a byte order mark"),
            (b"\xff\xfe\0\0i\0\0\0", "UTF-32"),
            (b"\xff\xfei\0d", "not valid UTF-16"),
        ];
        for (bytes, cause) in cases {
            let error = decode(bytes).expect_err(cause);
            assert!(error.contains(cause), "{error}");
        }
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
    fn deep_nesting_is_refused_before_parsing() {
        let text = format!("a: 1\nb: {}", "[".repeat(100_000));
        for error in [json_documents(&text).err(), yaml_documents(&text).err()] {
            let Some(ForeignError::Limit(error)) = error else { panic!("{error:?}") };
            assert!(error.contains("line 2") && error.contains("128 levels"), "{error}");
        }
    }
}
