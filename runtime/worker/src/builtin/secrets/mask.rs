//! Replaces the values of an attempt's secrets in everything that the attempt sends to the cluster.

use std::sync::atomic::{AtomicBool, Ordering};

use aho_corasick::{AhoCorasick, AhoCorasickKind, MatchKind};
use bytes::Bytes;

const REPLACEMENT: &[u8] = b"***";
/// A shorter part of a value, such as a line with only `}`, is too likely to be ordinary output.
const PART_BYTES_MIN: usize = 8;
/// Appended to the log, so that nobody mistakes masked output for the original.
const NOTE: &str = "[dtask: a secret's value was replaced by *** in this attempt's output]\n";

/// The texts to hide. The default hides nothing and copies no data.
#[derive(Default)]
pub struct SecretMask {
    texts: Vec<String>,
    finder: Option<AhoCorasick>,
    has_replaced: AtomicBool,
}

/// Masked data, with the end that could be the start of a value.
#[derive(Default)]
pub(crate) struct MaskedChunk {
    pub(crate) data: Bytes,
    pub(crate) held: Bytes,
    /// Whether anything in `data` was replaced.
    pub(crate) is_changed: bool,
}

impl SecretMask {
    /// Hides each value, each of its lines, and each of `parts`: as they are, as JSON string
    /// content, and percent-encoded.
    pub fn new(values: &[String], parts: &[String]) -> Self {
        if values.is_empty() {
            return Self::default();
        }
        let lines = values.iter().flat_map(|value| value.lines().map(str::trim));
        let parts = lines.chain(parts.iter().map(String::as_str));
        let parts = parts.filter(|part| part.len() >= PART_BYTES_MIN);
        let whole = values.iter().flat_map(|value| [value.as_str(), value.trim()]);
        let mut texts: Vec<String> =
            whole.chain(parts).filter(|text| !text.is_empty()).flat_map(encodings).collect();
        texts.sort_unstable();
        texts.dedup();
        let finder = AhoCorasick::builder()
            .match_kind(MatchKind::LeftmostLongest)
            // The quickest to build, which happens for each attempt.
            .kind(Some(AhoCorasickKind::NoncontiguousNFA))
            .build(&texts)
            .expect("the limits on secrets keep the automaton far below 2^31 states");
        Self { texts, finder: Some(finder), has_replaced: AtomicBool::new(false) }
    }

    /// Masks data that is complete.
    pub fn all(&self, data: Bytes) -> Bytes {
        self.replace(&[], data, false).data
    }

    /// Masks data that is only hashed, so that the log gets no [`SecretMask::note`] for it.
    pub(crate) fn unnoted(&self, data: Vec<u8>) -> Vec<u8> {
        match &self.finder {
            Some(finder) => finder.replace_all_bytes(&data, &vec![REPLACEMENT; self.texts.len()]),
            None => data,
        }
    }

    /// Whether `data` contains a text that would be masked.
    pub(crate) fn is_in(&self, data: &[u8]) -> bool {
        self.finder.as_ref().is_some_and(|finder| finder.is_match(data))
    }

    pub(crate) fn text(&self, text: &str) -> String {
        String::from_utf8_lossy(&self.all(Bytes::copy_from_slice(text.as_bytes()))).into_owned()
    }

    /// Masks the next chunk of a stream. An end that could be the start of a value stays in `held`
    /// until the next call. Pass what remains there to [`SecretMask::all`] when the stream ends.
    pub fn chunk(&self, held: &mut Bytes, chunk: Bytes) -> Bytes {
        let masked = self.replace(held, chunk, true);
        *held = masked.held;
        masked.data
    }

    /// The line to append to the attempt's log, if anything was replaced.
    pub(crate) fn note(&self) -> Bytes {
        if self.has_replaced.load(Ordering::Relaxed) { NOTE.into() } else { Bytes::new() }
    }

    /// Masks `held` followed by `chunk`. Holds nothing back unless more follows.
    pub(crate) fn replace(&self, held: &[u8], chunk: Bytes, more_follows: bool) -> MaskedChunk {
        let data = if held.is_empty() { chunk } else { [held, &chunk].concat().into() };
        let Some(finder) = &self.finder else {
            return MaskedChunk { data, ..MaskedChunk::default() };
        };
        let undecided =
            |from| if more_follows { self.partial_match(&data, from) } else { data.len() };
        let (mut masked, mut done, mut end) = (Vec::with_capacity(data.len()), 0, undecided(0));
        for found in finder.find_iter(&data[..]) {
            if found.start() >= end {
                break;
            }
            masked.extend_from_slice(&data[done..found.start()]);
            masked.extend_from_slice(REPLACEMENT);
            self.has_replaced.store(true, Ordering::Relaxed);
            done = found.end();
            if done > end {
                end = undecided(done);
            }
        }
        masked.extend_from_slice(&data[done..end]);
        MaskedChunk { data: masked.into(), held: data.slice(end..), is_changed: done > 0 }
    }

    /// The first position, at or after `from`, where the rest of `data` is the start of a text.
    fn partial_match(&self, data: &[u8], from: usize) -> usize {
        let starts = self.texts.iter().filter_map(|text| {
            let first = from.max(data.len().saturating_sub(text.len() - 1));
            (first..data.len()).find(|start| text.as_bytes().starts_with(&data[*start..]))
        });
        starts.min().unwrap_or(data.len())
    }
}

impl std::fmt::Debug for SecretMask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mask").finish_non_exhaustive()
    }
}

fn encodings(text: &str) -> [String; 8] {
    let json = serde_json::Value::from(text).to_string();
    let json = &json[1..json.len() - 1];
    // Python's `json` module escapes everything outside ASCII.
    let escape = |unit: u16| match u8::try_from(unit) {
        Ok(byte @ ..0x7f) => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    let form: String = url::form_urlencoded::byte_serialize(text.as_bytes()).collect();
    let percent = form.replace('+', "%20").replace('*', "%2A").replace("%7E", "~");
    let ascii: String = json.encode_utf16().map(escape).collect();
    // PHP also escapes slashes, and Go escapes HTML. Python's `quote` leaves slashes as they are.
    let php = ascii.replace('/', "\\/");
    let go = json.replace('&', "\\u0026").replace('<', "\\u003c").replace('>', "\\u003e");
    let path = percent.replace("%2F", "/");
    [text.to_owned(), json.to_owned(), ascii, php, go, form, percent, path]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mask(values: &[&str]) -> SecretMask {
        SecretMask::new(&values.iter().map(|value| (*value).to_owned()).collect::<Vec<_>>(), &[])
    }

    #[test]
    fn output_is_the_same_wherever_the_stream_is_split() {
        let mask = mask(&["abab", "ababc", "cd"]);
        let input = b"xabababcd ababc cd aba";
        for first in 0..input.len() {
            for second in first..input.len() {
                let (mut held, mut output) = (Bytes::new(), Vec::new());
                for chunk in [&input[..first], &input[first..second], &input[second..]] {
                    output.extend(mask.chunk(&mut held, Bytes::copy_from_slice(chunk)));
                }
                output.extend(mask.all(held));
                assert_eq!(output, b"x***ab*** *** *** aba", "split at {first} and {second}");
            }
        }
    }

    #[test]
    fn only_the_possible_start_of_a_value_is_delayed() {
        let (mask, mut held) = (mask(&["hunter2"]), Bytes::new());
        assert_eq!(mask.chunk(&mut held, "ready\n".into()), "ready\n");
        assert_eq!(mask.chunk(&mut held, "a hunt".into()), "a ");
        assert_eq!(mask.chunk(&mut held, "ing".into()), "hunting");
        assert!(mask.note().is_empty());
    }

    #[test]
    fn encodings_of_python_php_and_go_are_masked() {
        let masked = mask(&["a/b+c&d"]).text(r"a/b%2Bc%26d a\/b+c&d a/b+c\u0026d");
        assert_eq!(masked, "*** *** ***");
    }

    #[test]
    fn encoded_values_and_single_lines_are_masked() {
        let mask = mask(&["p\"ä s/s", "{\n  first-long-line\n}\n"]);
        let text = r#"p"ä s/s p\"ä s/s p\"\u00e4 s/s p%22%C3%A4+s%2Fs p%22%C3%A4%20s%2Fs"#;
        assert_eq!(mask.text(text), "*** *** *** *** ***");
        assert_eq!(mask.text("{ first-long-line }"), "{ *** }");
        assert_eq!(mask.note(), NOTE);
    }
}
