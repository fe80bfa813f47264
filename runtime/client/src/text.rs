//! Turns the bytes of a file into text.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// The size limit of an access, key or certificate file. A system's CA bundle has less than 2 MiB.
const FILE_BYTES_MAX: usize = 16 << 20;

/// Decodes UTF-8, or UTF-16 with a byte order mark, and removes the mark. Line endings are kept.
/// The error does not name the file.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // UTF-16 without a mark and UTF-32 can decode without an error, into text with NULs.
    if is_malformed || text.contains('\0') {
        let line = text.lines().take_while(|line| !line.contains(['\0', '\u{fffd}'])).count() + 1;
        let message = format!("line {line} is not UTF-8 text; save the file as UTF-8");
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    // `iconv` adds a second mark when it converts a file that has one.
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Reads a whole file and [`decode`]s it. Fails if it is larger than 16 MiB.
pub fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > FILE_BYTES_MAX {
        let message = format!("it is larger than the limit of {} MiB", FILE_BYTES_MAX >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    decode(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str) -> [Vec<u8>; 2] {
        [u16::to_le_bytes, u16::to_be_bytes].map(|it| text.encode_utf16().flat_map(it).collect())
    }

    fn utf32(text: &str) -> [Vec<u8>; 2] {
        [u32::to_le_bytes, u32::to_be_bytes]
            .map(|it| text.chars().map(u32::from).flat_map(it).collect())
    }

    #[test]
    fn utf8_and_marked_utf16_are_read() {
        let text = "é🦀\u{fffd}\r\nb\n";
        let (marked, twice) = (format!("\u{feff}{text}"), format!("\u{feff}\u{feff}{text}"));
        let utf8 = [text.into(), marked.clone().into_bytes()];
        for bytes in [utf8, utf16(&marked), utf16(&twice)].concat() {
            assert_eq!(decode(&bytes).expect("text"), text);
        }
    }

    #[test]
    fn endless_file_is_refused() {
        let error = read(Path::new("/dev/zero")).expect_err("it has no end");
        assert_eq!(error.to_string(), "it is larger than the limit of 16 MiB");
    }

    #[test]
    fn other_encodings_are_refused() {
        let damaged = [b"\xff\xfei\0d".to_vec(), b"\xff\xfe\x3e\xd8i\0".to_vec()];
        for bytes in [utf16("id: a"), utf32("id: a"), utf32("\u{feff}id: a"), damaged].concat() {
            let error = decode(&bytes).expect_err("it is not UTF-8").to_string();
            assert_eq!(error, "line 1 is not UTF-8 text; save the file as UTF-8");
        }
        let latin1 = decode(b"id: a\nname: caf\xe9\n").expect_err("it is Latin-1");
        assert!(latin1.to_string().starts_with("line 2 "), "{latin1}");
    }
}
