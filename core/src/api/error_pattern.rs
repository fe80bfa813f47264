//! Reduces an error message to its cause, by masking the parts that differ between occurrences: numbers,
//! ids, times, addresses and paths.

use alloc::string::String;

/// Longer patterns are compared by their beginning.
const CHARS_MAX: usize = 200;
/// The part of a line that is read. It is longer than a pattern, because masking shortens it.
const LINE_BYTES_MAX: usize = 1_000;
/// Words before a number of up to 3 digits that names a cause: `exit code 2`, `HTTP 503`.
const CODE_WORDS: [&str; 9] =
    ["code", "signal", "status", "status_code", "statuscode", "error", "errno", "http", "returned"];
/// The parts of a date or time that have no digit.
const TIME_WORDS: &str = "Mon Tue Wed Thu Fri Sat Sun Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov \
                          Dec AM PM";
const MASK: char = '#';

/// The first line of an error, with `#` for each variable part. Errors are grouped by this pattern.
pub fn pattern(error: &str) -> String {
    let line = error.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
    let mut pattern = Pattern::default();
    let mut in_url = false;
    for token in line[..line.floor_char_boundary(LINE_BYTES_MAX)].split_inclusive(is_delimiter) {
        let bare = token.trim_end_matches(is_delimiter).trim_end_matches(['.', ':']);
        if !in_url {
            pattern.token(bare);
        }
        // A URL continues after the `=` of a query parameter.
        in_url = (in_url || bare.contains("://")) && token.ends_with('=');
        if !in_url {
            pattern.literal(&token[bare.len()..]);
        }
    }
    pattern.text.chars().take(CHARS_MAX).collect()
}

/// Identifies the group of errors with the same [`pattern`], in 12 hexadecimal digits. Among 10,000
/// groups, the chance that two share an id is about 1 in 5 million.
pub fn error_group(error: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(pattern(error).as_bytes()) >> 16
}

#[derive(Default)]
struct Pattern {
    text: String,
    /// The previous word announces a code.
    expects_code: bool,
}

impl Pattern {
    /// Adds a part of the line that has no spaces, quotes or brackets.
    fn token(&mut self, token: &str) {
        if let Some((_, rest)) = token.split_once("://") {
            // Different hosts are different causes, and different paths on one host are not.
            let path = rest.find(['/', '?']).map_or(0, |start| rest.len() - start);
            self.words(&token[..token.len() - path]);
        } else if token.starts_with("HTTP/") {
            self.words("HTTP");
        } else if is_path(token) || token.split_once('@').is_some_and(|it| it.1.contains('.')) {
            self.mask();
        } else {
            self.words(token);
        }
    }

    fn words(&mut self, text: &str) {
        for part in text.split_inclusive(|c| !is_word_part(c)) {
            let word = part.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
            let is_code = word.len() <= 3 && word.bytes().all(|byte| byte.is_ascii_digit());
            if is_variable(word) && !(is_code && self.expects_code) {
                self.mask();
            } else if !word.is_empty() {
                self.text.push_str(word);
                self.expects_code = CODE_WORDS.iter().any(|it| word.eq_ignore_ascii_case(it));
            }
            self.literal(&part[word.len()..]);
        }
    }

    /// Adjacent variable parts become one mask, so that the length of a list does not matter.
    fn mask(&mut self) {
        let kept = self.text.trim_end_matches([' ', ',', '/', '+']);
        if kept.ends_with(MASK) {
            self.text.truncate(kept.len());
        } else {
            self.text.push(MASK);
        }
        self.expects_code = false;
    }

    fn literal(&mut self, text: &str) {
        // Numbers are often padded to a width.
        if text != " " || !self.text.ends_with(' ') {
            self.text.push_str(text);
        }
    }
}

const fn is_delimiter(c: char) -> bool {
    c.is_whitespace()
        || matches!(c, '"' | '\'' | '`' | '‘' | '’' | '(' | ')' | '[' | ']' | '<' | '>' | '{' | '}')
        || matches!(c, ',' | ';' | '=')
}

const fn is_word_part(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | ':')
}

/// `/tmp`, `out/report.csv` and `a/b/c` are paths, and `I/O` is not.
fn is_path(token: &str) -> bool {
    let slashes = token.matches(['/', '\\']).count();
    slashes > 1
        || slashes == 1 && token.len() > 1 && (token.starts_with(['/', '~']) || token.contains('.'))
}

fn is_variable(word: &str) -> bool {
    if word.ends_with("Error") || word.ends_with("Exception") {
        return false;
    }
    // The random part of an id such as `cus_NffrFeUfNVHib` may have no digit.
    let tail = word.rsplit_once('_').map_or("", |(_, tail)| tail);
    let capitals = tail.bytes().filter(u8::is_ascii_uppercase).count();
    word.contains(|c: char| c.is_ascii_digit())
        || tail.len() >= 8 && (2..tail.len()).contains(&capitals)
        || TIME_WORDS.split(' ').any(|name| name == word)
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;
    use alloc::format;

    use super::*;

    #[test]
    fn variable_parts_are_masked() {
        for (error, same) in [
            ("exit code 1: connection refused", "exit code 1: connection refused"),
            ("connect to 10.0.0.1:5432 failed after 30s", "connect to # failed after #"),
            ("order 0197f3ab-12cd-7e00-9b01-5ad1c2e3f4a5 is gone", "order # is gone"),
            ("\n  no space left on /dev/sda1 \nmore", "no space left on #"),
            ("status 503 from node-7.", "status 503 from #."),
            ("keine Verbindung: Überlauf", "keine Verbindung: Überlauf"),
            ("", ""),
        ] {
            assert_eq!(pattern(error), same, "{error}");
        }
        assert_ne!(pattern("exit code 1"), pattern("exit code 2"));
    }

    #[test]
    fn each_cause_has_one_pattern_of_its_own() {
        let causes = [
            [
                "cp: error writing '/tmp/tmp.XkqzAb/a': No space left on device",
                "cp: error writing 'out/résumé.pdf': No space left on device",
            ],
            [
                "cp: error writing '/srv/a': Permission denied",
                "cp: error writing '~/b': Permission denied",
            ],
            [
                "Sat Dec 26 09:00:01 UTC 2026 lock is held",
                "Fri Jan  1 10:20:00 UTC 2027 lock is held",
            ],
            [
                "[2026-12-26T09:00:01.5Z] pid=7 timeout",
                "[2026-12-27T11:00:00+01:00] pid=4711 timeout",
            ],
            ["curl: (22) The requested URL returned error: 502"; 2],
            ["curl: (22) The requested URL returned error: 404"; 2],
            [
                "HTTP 502 from https://api.example.com/orders/abc?x=y",
                "HTTP/1.1 502 from https://api.example.com",
            ],
            ["HTTP 503 from https://api.example.com/orders"; 2],
            ["HTTP 503 from https://mail.example.com/orders"; 2],
            ["No such customer: 'cus_NffrFeUfNVHib'", "No such customer: 'cus_9s6XKzkNRiz8i3'"],
            ["cannot send to ann@example.com", "cannot send to bob@example.org"],
            ["rows 1, 2, 3 are invalid", "rows 17 are invalid"],
            ["KeyError: 'email'"; 2],
            ["KeyError: 'name'"; 2],
            ["psycopg2.OperationalError"; 2],
            ["psycopg2.IntegrityError"; 2],
            ["ERR_CONNECTION_RESET"; 2],
            ["ERR_CONNECTION_DECLINED"; 2],
            ["I/O error"; 2],
            ["TCP/IP error"; 2],
        ];
        let mut seen = BTreeSet::new();
        for cause in causes {
            let [one, other] = cause.map(|line| pattern(&format!("exit code 1: {line}")));
            assert_eq!(one, other);
            assert!(seen.insert(one), "{other} has two causes");
        }
    }

    #[test]
    fn long_error_is_cut_after_masking() {
        assert_eq!(pattern(&"ü".repeat(5_000)).chars().count(), CHARS_MAX);
        let long = |id: &str| pattern(&format!("order {id}: {}", "bad ".repeat(100)));
        assert_eq!(long("7"), long("123456"));
    }
}
