//! The private temporary directory of a command's attempt (docs/guides/handlers.md). It holds the
//! results of dependencies, the checkpoint, the report file that the command writes, and the
//! socket of a durable command.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use dtask_core::frame::Progress;
use dtask_core::spec::text::parse_duration_ms;
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use tokio::sync::watch;

use super::outcome::unless_masked;
use super::secrets::SecretMask;
use crate::function::check_progress_data;
use crate::runner::AttemptLog;

/// The path that a command gets for a file without content.
const DEV_NULL: &str = "/dev/null";
/// How often the report file of a running command is read. Progress is due within a second.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How much of the report file is read before yielding to other tasks.
const READ_BYTES: u64 = 64 << 10;
/// If more than this was appended since the last read, the older part is skipped.
const UNREAD_BYTES_MAX: u64 = 16 << 20;
/// The maximum length of a report line, which is far above the limit for a checkpoint.
const LINE_BYTES_MAX: usize = 1 << 20;
/// Example lines for error messages.
const EXAMPLE: &str = r#"{"progress":40,"note":"…"}, {"save":…} or {"again_after":"30s"}"#;

/// The delays that a command has asked for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RequestedDelays {
    /// Before a rerun, which uses no retry.
    pub(super) again_after: Option<Duration>,
    /// Before the retry, in place of the task's backoff.
    pub(super) retry_after: Option<Duration>,
}

/// The temporary directory of one attempt. Dropping it removes the directory.
#[derive(Debug)]
pub(super) struct AttemptDir {
    path: PathBuf,
}

impl AttemptDir {
    /// Creates a directory at `stem` plus a suffix. Also returns the variables that name its files.
    pub(super) fn create(
        stem: &Path,
        upstreams: &[u8],
        saved: &[u8],
    ) -> io::Result<(Self, Vec<(String, OsString)>)> {
        // Other users can write to the parent directory, so the name must be unguessable. It must
        // also be short, because the path of a socket in the directory is limited to 103 bytes.
        let path = stem.with_extension(format!("{:x}", uuid::Uuid::new_v4().as_u64_pair().1));
        DirBuilder::new().mode(0o700).create(&path)?;
        let folder = Self { path };
        let given = |name, data: &[u8]| match data {
            [] => Ok(PathBuf::from(DEV_NULL)),
            data => fs::write(folder.file(name), data).map(|()| folder.file(name)),
        };
        let env = vec![
            ("DTASK_TASK_UPSTREAMS".to_owned(), given("upstreams", upstreams)?.into()),
            ("DTASK_TASK_SAVED".to_owned(), given("saved", saved)?.into()),
            ("DTASK_TASK_REPORT".to_owned(), folder.file("report").into()),
        ];
        Ok((folder, env))
    }

    /// Forwards the command's reports until `over` changes.
    pub(super) async fn follow_report(
        &self,
        log: &AttemptLog,
        mask: &SecretMask,
        mut over: watch::Receiver<bool>,
    ) -> RequestedDelays {
        let mut lines = ReportReader::default();
        loop {
            let is_over = tokio::time::timeout(POLL_INTERVAL, over.changed()).await.is_ok();
            // Most commands never create the file. Opening it must not block if it is a FIFO.
            let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
            if let Ok(file) = rustix::fs::open(self.file("report"), flags, Mode::empty()) {
                lines.read(&file.into(), log, mask).await;
            }
            if is_over {
                lines.end_line(log, mask).await;
                return lines.delays;
            }
        }
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }
}

impl Drop for AttemptDir {
    fn drop(&mut self) {
        let _gone_already = fs::remove_dir(&self.path).or_else(|_| fs::remove_dir_all(&self.path));
    }
}

/// Fails if no command could start, because this process cannot write to its `TMPDIR`.
pub fn check_temporary_directory() -> io::Result<()> {
    AttemptDir::create(&random_stem(), &[], &[]).map(drop)
}

/// Generates the path prefix for the directories of one worker. It is absolute, because commands
/// may have another working directory.
pub(super) fn random_stem() -> PathBuf {
    let stem =
        std::env::temp_dir().join(format!("dtask-{:x}", uuid::Uuid::new_v4().as_u64_pair().0));
    std::path::absolute(&stem).unwrap_or(stem)
}

/// Removes the directories that a dead worker has left behind.
pub(super) fn sweep(stem: &Path) {
    let Some(Ok(entries)) = stem.parent().map(fs::read_dir) else { return };
    for path in entries.flatten().map(|entry| entry.path()) {
        if path.with_extension("") == stem {
            let _not_ours = fs::remove_dir_all(path);
        }
    }
}

#[derive(Default)]
struct ReportReader {
    offset: u64,
    /// The last line, which is still incomplete.
    line: Vec<u8>,
    /// The last reported progress, which a line with only a note or data keeps.
    percent: u32,
    delays: RequestedDelays,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
struct ReportLine<'a> {
    progress: Option<f64>,
    note: Option<String>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "keep_null")]
    save: Option<&'a RawValue>,
    again_after: Option<String>,
    retry_after: Option<String>,
}

impl ReportReader {
    async fn read(&mut self, file: &File, log: &AttemptLog, mask: &SecretMask) {
        let end = file.metadata().map_or(0, |metadata| metadata.len());
        // A command can create a huge sparse file instantly, which would take hours to read.
        self.offset = self.offset.max(end.saturating_sub(UNREAD_BYTES_MAX));
        while self.offset < end {
            let mut data = vec![0; (end - self.offset).min(READ_BYTES) as usize];
            let Ok(read @ 1..) = file.read_at(&mut data, self.offset) else { return };
            self.offset += read as u64;
            for piece in data[..read].split_inclusive(|byte| *byte == b'\n') {
                if self.line.len() < LINE_BYTES_MAX {
                    self.line.extend_from_slice(piece);
                }
                if piece.ends_with(b"\n") {
                    self.end_line(log, mask).await;
                }
            }
            tokio::task::yield_now().await;
        }
    }

    async fn end_line(&mut self, log: &AttemptLog, mask: &SecretMask) {
        let line = std::mem::take(&mut self.line);
        if line.len() >= LINE_BYTES_MAX {
            // Only a checkpoint can be this long. It exceeds the limit, which fails the attempt.
            log.save(mask.all(line.into())).await;
        } else if !line.trim_ascii().is_empty()
            && let Err(wrong) = self.apply_line(&line, log, mask).await
        {
            let message = format!(
                "[DTASK_TASK_REPORT: ignored an invalid line: {wrong}; expected {EXAMPLE}]\n"
            );
            log.write(mask.all(message.into())).await;
        }
    }

    async fn apply_line(
        &mut self,
        line: &[u8],
        log: &AttemptLog,
        mask: &SecretMask,
    ) -> Result<(), String> {
        let line: ReportLine<'_> =
            serde_json::from_slice(line).map_err(|error| error.to_string())?;
        let data = line.data.map(|data| mask.text(data.get())).unwrap_or_default();
        check_progress_data(&data)?;
        self.delays = RequestedDelays {
            again_after: delay("again_after", line.again_after)?.or(self.delays.again_after),
            retry_after: delay("retry_after", line.retry_after)?.or(self.delays.retry_after),
        };
        if line.progress.is_some() || line.note.is_some() || line.data.is_some() {
            self.percent = line.progress.map_or(self.percent, |percent| percent as u32);
            let note = mask.text(&line.note.unwrap_or_default());
            log.progress(Progress::new(self.percent, &note).with_data(&data)).await;
        }
        if let Some(data) = line.save {
            log.save(unless_masked(Bytes::copy_from_slice(data.get().as_bytes()), mask)).await;
        }
        Ok(())
    }
}

fn delay(field: &'static str, text: Option<String>) -> Result<Option<Duration>, String> {
    let millis = text.map(|text| parse_duration_ms(field, &text)).transpose();
    Ok(millis.map_err(|wrong| format!("{field}: {}", wrong.detail))?.map(Duration::from_millis))
}

/// Deserializes `null` as `Some`, because it is a valid checkpoint.
fn keep_null<'de, D: Deserializer<'de>>(from: D) -> Result<Option<&'de RawValue>, D::Error> {
    Deserialize::deserialize(from).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweep_removes_only_the_directories_of_one_worker() {
        let shared = tempfile::tempdir().expect("a directory");
        let stems = ["dtask-1", "dtask-12"].map(|name| shared.path().join(name));
        let folders =
            stems.each_ref().map(|stem| AttemptDir::create(stem, b"", b"7").expect("made").0);
        sweep(&stems[0]);
        assert_eq!(folders.map(|folder| folder.file("saved").exists()), [false, true]);
    }

    #[test]
    fn command_without_input_files_needs_a_directory_for_its_reports() {
        assert!(AttemptDir::create(Path::new("/dev/null/dtask-1"), b"", b"").is_err());
    }
}
