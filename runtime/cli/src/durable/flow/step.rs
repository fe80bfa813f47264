//! The options of `dtask flow step`, and one try of its command.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::process::Stdio;

use clap::Args;
use dtask_core::spec::text::parse_duration_ms;
use dtask_core::worker::durable::StepRetries;
use dtask_worker::flow_wire::{Operation, Request};
use serde_json::Value;

use super::body::{body, run_body};
use super::key::{self, KEY_VARIABLE};
use super::{hidden_item, input, optional_ms};
use crate::failure::Failure;

/// `EX_TEMPFAIL`, the exit code of a command that requests a later attempt.
const EX_TEMPFAIL: i32 = 75;
/// How much of the end of the attempt's report file is searched for a delay.
const REPORT_BYTES_MAX: u64 = 1 << 20;

#[derive(Args, Debug)]
pub(crate) struct StepArgs {
    /// Name of the step in the run's journal
    name: Box<str>,
    /// Record a failure instead of retrying it, and exit with the command's code, also in a
    /// replay. If the script then exits with that code, the run fails without a retry
    #[arg(long)]
    record_failure: bool,
    /// Retry the command this many times, whatever its exit code, and then record its failure as
    /// --record-failure does. The task's own retries are not used
    #[arg(long, value_name = "COUNT")]
    retries: Option<u32>,
    /// Delay before the first retry (default: 1s). It doubles with each retry, up to 5m
    #[arg(long, value_name = "DURATION", requires = "retries")]
    retry_delay: Option<String>,
    /// Stop each try after this long with SIGTERM, and 5s later with SIGKILL. It then counts as a
    /// failure with exit code 124
    #[arg(long, value_name = "DURATION")]
    timeout: Option<String>,
    /// Do not compare the command, its arguments and its surroundings in a replay
    #[arg(long)]
    any_input: bool,
    /// Read standard input to its end, also in a replay, so that a pipeline does not fail with
    /// status 141. Without it, a replay on Linux reads up to 16 MiB for up to 1s, and only from a
    /// pipe that leads directly to this command
    #[arg(long)]
    pub(super) stdin: bool,
    /// Command and arguments to run
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl StepArgs {
    pub(super) fn operation(&self) -> Operation {
        let input = (!self.any_input).then(|| input::compared(&self.command));
        let uses_key = self.retries.is_some() || key::is_named_in(&self.command);
        let surroundings = (!self.any_input).then(|| input::surroundings(&self.command, false));
        let hides_item = !self.any_input && hidden_item::is_hidden_from(&self.name);
        Operation::Step { name: self.name.clone(), input, uses_key, hides_item, surroundings }
    }

    /// Runs the command with this idempotency key, and returns the next request and its data.
    pub(super) async fn run(&self, key: &OsStr) -> Result<(Request, Vec<u8>), Failure> {
        let timeout_ms = optional_ms("--timeout", self.timeout.as_deref())?;
        let delay_ms = optional_ms("--retry-delay", self.retry_delay.as_deref())?;
        let report = std::env::var_os("DTASK_TASK_REPORT").unwrap_or_default();
        let start = fs::metadata(&report).map_or(0, |it| it.len());
        key::warn_if_expanded(&self.name, &self.command);
        let mut body = body(&self.command);
        body.env(KEY_VARIABLE, key).stderr(Stdio::piped());
        let (code, data) = run_body(&self.name, body, timeout_ms).await?;
        let Some(retries) = self.retries.filter(|_| code != 0) else {
            return Ok((Request::Exited { code, record_failure: self.record_failure }, data));
        };
        // Most commands never create the file.
        let lines = read_from(&report, start).unwrap_or_default();
        if code == EX_TEMPFAIL && reported_ms(&lines, "again_after").is_some() {
            return Ok((Request::Exited { code, record_failure: false }, data));
        }
        let delay_ms = delay_ms.unwrap_or(StepRetries::DEFAULT_DELAY_MS);
        let requested_ms = reported_ms(&lines, "retry_after");
        Ok((Request::TryFailed { code, retries, delay_ms, requested_ms }, data))
    }
}

fn read_from(report: &OsStr, start: u64) -> io::Result<Vec<u8>> {
    let (mut file, mut lines) = (File::open(report)?, Vec::new());
    let start = start.max(file.metadata()?.len().saturating_sub(REPORT_BYTES_MAX));
    file.seek(SeekFrom::Start(start))?;
    file.take(REPORT_BYTES_MAX).read_to_end(&mut lines)?;
    Ok(lines)
}

/// The last valid delay that these lines of the report file have in `field`.
fn reported_ms(lines: &[u8], field: &str) -> Option<u64> {
    lines.rsplit(|byte| *byte == b'\n').find_map(|line| {
        let line: Value = serde_json::from_slice(line).ok()?;
        parse_duration_ms(field, line[field].as_str()?).ok()
    })
}
