//! Writes command output as a table, JSON or YAML, and notes to standard error.

use std::io::{self, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use clap::ValueEnum;
use comfy_table::presets::NOTHING;
use comfy_table::{Cell, ContentArrangement, Table};
use rustix::fs::{FileType, Mode};
use serde::Serialize;

use crate::failure::Failure;

/// The output format that `-o` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable tables and text.
    Table,
    /// One JSON document.
    Json,
    /// One YAML document.
    Yaml,
}

/// Prints results to standard output in the selected format.
#[derive(Debug)]
pub(crate) struct Printer {
    format: Format,
    /// A `partial` response was shown.
    is_incomplete: AtomicBool,
}

impl Printer {
    pub(crate) const fn new(format: Format) -> Self {
        Self { format, is_incomplete: AtomicBool::new(false) }
    }

    /// Prints a value, using `table` for the table format and serde for the others.
    pub(crate) fn show<T: Serialize>(
        &self,
        value: &T,
        table: impl FnOnce(&T) -> String,
    ) -> Result<(), Failure> {
        let json = || serde_json::to_string_pretty(value).map_err(encode_failure);
        match self.format {
            Format::Table => text(&sanitize(table(value).trim_end())),
            Format::Json => text(&json()?),
            Format::Yaml => text(yaml(&json()?)?.trim_end()),
        }
    }

    /// Makes the command fail if a response is `partial`. Its rows are shown first, because live tasks
    /// matter during an outage. An empty table is not shown, because it says that nothing matches.
    pub(crate) fn check_complete(&self, partial: bool, is_empty: bool) -> Result<(), Failure> {
        if partial && is_empty && self.is_table() {
            return Err(Failure::incomplete());
        }
        self.is_incomplete.fetch_or(partial, Ordering::Relaxed);
        Ok(())
    }

    /// Ends a command that has otherwise succeeded.
    pub(crate) fn finish(self) -> Result<(), Failure> {
        if self.is_incomplete.into_inner() { Err(Failure::incomplete()) } else { Ok(()) }
    }

    pub(crate) fn is_table(&self) -> bool {
        self.format == Format::Table
    }
}

/// Writes a line to standard output, unless it is empty.
pub(crate) fn text(line: &str) -> Result<(), Failure> {
    if line.is_empty() {
        return Ok(());
    }
    raw(format!("{line}\n").as_bytes())
}

/// Writes bytes to standard output unchanged.
pub(crate) fn raw(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(Failure::output)
}

/// Protects the file that a shell has created or emptied for `> FILE`, before payloads or an access
/// token are written to it. A log that is appended to keeps its mode, and so does a file that not
/// every user may read.
pub(crate) fn make_stdout_private() {
    let Ok(status) = rustix::fs::fstat(io::stdout()) else { return };
    let is_empty = FileType::from_raw_mode(status.st_mode).is_file() && status.st_size == 0;
    if is_empty && Mode::from_raw_mode(status.st_mode).contains(Mode::ROTH) {
        // The file may belong to another user, or its file system may have no permissions.
        let _unchanged = rustix::fs::fchmod(io::stdout(), Mode::RUSR | Mode::WUSR);
    }
}

/// Converts through JSON, because only serde_json can serialize a payload's raw text.
fn yaml(json: &str) -> Result<String, Failure> {
    // `Value` cannot represent every number or character of a payload. JSON is valid YAML too.
    let Ok(value) = serde_json::from_str::<serde_json::Value>(json) else { return Ok(json.into()) };
    super::yaml::to_string(value).map_err(encode_failure)
}

fn encode_failure(error: impl std::error::Error + Send + Sync + 'static) -> Failure {
    Failure::output(io::Error::other(error))
}

/// Writes bytes to standard error or output on a blocking thread. A terminal or pipe may block for
/// hours, and signals and connections must be served meanwhile.
pub(crate) async fn write_blocking(stderr: bool, bytes: Bytes) -> Result<(), Failure> {
    let written = tokio::task::spawn_blocking(move || {
        if stderr {
            return io::stderr().lock().write_all(&bytes);
        }
        let mut out = io::stdout().lock();
        out.write_all(&bytes)?;
        out.flush()
    });
    written.await.map_err(io::Error::other).flatten().map_err(Failure::output)
}

/// Writes a line to standard error, ignoring write errors.
pub(crate) fn note(line: &str) {
    let _ = writeln!(io::stderr().lock(), "{}", sanitize(line));
}

/// A count with its noun: `1 voter`, `2 voters`.
pub(crate) fn counted(count: impl ToString, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" || count == "at least 1" { "" } else { "s" })
}

/// Formats a table without borders.
pub(crate) fn table<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut table = borderless();
    table.set_header(header);
    for row in rows {
        table.add_row(row.map(cell));
    }
    lines(&table)
}

/// Formats one name and value per line, omitting absent values.
pub(crate) fn key_values<N: ToString>(
    facts: impl IntoIterator<Item = (N, Option<String>)>,
) -> String {
    let mut table = borderless();
    for (name, value) in facts {
        if let Some(value) = value {
            table.add_row([Cell::new(name), cell(value)]);
        }
    }
    lines(&table)
}

/// Replaces control characters, so that text from workers and clients cannot control the terminal.
pub(crate) fn sanitize(text: &str) -> String {
    text.replace(|c: char| c.is_control() && !matches!(c, '\n' | '\t'), "\u{fffd}")
}

fn cell(text: String) -> Cell {
    Cell::new(sanitize(&text))
}

fn borderless() -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table
}

fn lines(table: &Table) -> String {
    // Remove the padding at both ends of each line, so that lines can be copied cleanly.
    let lines: Vec<_> = table.lines().map(|line| line.trim_end().to_owned()).collect();
    let indent = lines.iter().all(|line| line.is_empty() || line.starts_with(' '));
    lines
        .iter()
        .map(|line| if indent { line.get(1..).unwrap_or_default() } else { line.as_str() })
        .collect::<Vec<_>>()
        .join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_has_no_borders() {
        let rows = [["a".to_owned(), "running".to_owned()], ["long-id".into(), "ready".into()]];
        let expected = "ID       STATUS\na        running\nlong-id  ready";
        assert_eq!(table(["ID", "STATUS"], rows), expected);
    }

    #[test]
    fn absent_values_are_omitted() {
        let shown =
            key_values([("id", Some("a".to_owned())), ("at", None), ("queue", Some("q".into()))]);
        assert_eq!(shown, "id     a\nqueue  q");
    }
}
