//! Finds the last line of a command's stderr, which usually names the cause of its failure.

use std::collections::VecDeque;

/// How much of the end of stderr is searched. It covers a long stack trace.
const TAIL_BYTES: usize = 8 << 10;
/// The line appears in lists and notifications, so it is cut to this length.
const LINE_CHARS_MAX: usize = 200;
/// The prefixes of lines that language runtimes, git and `dtask` print after an error message.
const TRAILERS: [&str; 3] = ["Node.js v", "hint: ", "note: run with `RUST_BACKTRACE"];

/// The end of a command's stderr.
#[derive(Debug, Default)]
pub struct StderrTail(VecDeque<u8>);

impl StderrTail {
    pub fn push(&mut self, data: &[u8]) {
        self.0.extend(&data[data.len().saturating_sub(TAIL_BYTES)..]);
        self.0.drain(..self.0.len().saturating_sub(TAIL_BYTES));
    }

    /// The last line that has a message, without colors and control characters. `hide_secrets` sees
    /// the line before it is shortened, because removing colors can join the parts of a secret.
    pub fn last_line(mut self, hide_secrets: impl Fn(&str) -> String) -> Option<String> {
        let text = String::from_utf8_lossy(self.0.make_contiguous());
        // A progress bar overwrites its line after each carriage return.
        let mut lines = text.rsplit(['\n', '\r']).map(printable);
        // Node.js prints an error's properties after its stack, indented and in braces.
        let mut is_in_braces = false;
        let line = lines.find(|line| {
            is_in_braces = line == "}" || is_in_braces && line.starts_with(' ');
            !is_in_braces && has_message(line)
        })?;
        let mut line = hide_secrets(line.trim());
        if let Some((end, _)) = line.char_indices().nth(LINE_CHARS_MAX) {
            line.replace_range(end.., "…");
        }
        Some(line)
    }
}

fn printable(line: &str) -> String {
    let plain = anstream::adapter::strip_str(line).to_string();
    plain.replace(char::is_control, " ")
}

/// False for blank lines, stack frames and trailers, which are alike for all causes.
fn has_message(line: &str) -> bool {
    let text = line.trim_start();
    let is_frame =
        text.len() < line.len() && ["at ", "from ", "... "].iter().any(|it| text.starts_with(it));
    let is_trailer = TRAILERS.iter().any(|it| line.starts_with(it))
        || line.starts_with("Try ") && line.ends_with("for more information.");
    text.contains(char::is_alphanumeric) && !is_frame && !is_trailer
}

#[cfg(test)]
mod tests {
    use super::*;

    fn last_line(chunks: &[&[u8]]) -> Option<String> {
        let mut tail = StderrTail::default();
        chunks.iter().for_each(|chunk| tail.push(chunk));
        tail.last_line(|line| line.replace("s3cret", "***"))
    }

    #[test]
    fn line_is_found_across_chunks_and_blank_lines() {
        let found = last_line(&[b"first\r\ndisk is ", b"full\r\n", b"\n  \n"]);
        assert_eq!(found.as_deref(), Some("disk is full"));
        assert_eq!(last_line(&[b"10%\r20%\rtimeout"]).as_deref(), Some("timeout"));
        assert_eq!(last_line(&[b"\n\n"]), None);
    }

    #[test]
    fn stack_frames_and_trailers_are_skipped() {
        let node = b"Error: no route\n    at main (/a.js:1:7)\n\nNode.js v22.1.0\n";
        assert_eq!(last_line(&[node]).as_deref(), Some("Error: no route"));
        let properties =
            b"Error: ENOENT\n    at a (b:1) {\n  path: '/nope'\n}\n\nNode.js v22.1.0\n";
        assert_eq!(last_line(&[properties]).as_deref(), Some("Error: ENOENT"));
        let usage = b"ls: unrecognized option\nTry 'ls --help' for more information.\n";
        assert_eq!(last_line(&[usage]).as_deref(), Some("ls: unrecognized option"));
        let hinted = b"error: not durable\nhint: keep the variable\n";
        assert_eq!(last_line(&[hinted]).as_deref(), Some("error: not durable"));
        let java = b"Caused by: Timeout\n\tat A.b(A.java:1)\n\t... 3 more\n";
        assert_eq!(last_line(&[java]).as_deref(), Some("Caused by: Timeout"));
        assert_eq!(last_line(&[b"at least 1 failed"]).as_deref(), Some("at least 1 failed"));
    }

    #[test]
    fn line_is_plain_short_and_without_secrets() {
        let colored = last_line(&[b"\x1b[31mbad\tkey s3\x1b[0mcret\0 \xff\n"]);
        assert_eq!(colored.as_deref(), Some("bad key *** \u{fffd}"));
        let long = last_line(&["é".repeat(20_000).as_bytes()]).expect("a line");
        assert_eq!(long, format!("{}…", "é".repeat(LINE_CHARS_MAX)));
    }
}
