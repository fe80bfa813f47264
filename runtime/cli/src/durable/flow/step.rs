//! The options of `dtask flow step`, and one try of its command.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::process::Stdio;

use clap::Args;
use dtask_core::spec::text::parse_duration_ms;
use dtask_core::worker::durable::StepRetries;
use dtask_worker::flow_wire::{KEY_VARIABLE, Operation, Request};
use serde_json::Value;

use super::body::{body, run_body};
use super::input::{self, InputArgs};
use super::{Stop, optional_ms};
use crate::failure::{Failure, code};

/// Is set for the command of a step. A script can set the key itself, so that shows nothing.
const STEP_VARIABLE: &str = "DTASK_TASK_FLOW_STEP";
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
    /// failure with exit code 124. Background jobs have the worker's --child-grace instead
    #[arg(long, value_name = "DURATION")]
    timeout: Option<String>,
    #[command(flatten)]
    input: InputArgs,
    /// Read standard input to its end, up to 4 GiB, compare it in a replay, and pass it to the
    /// command
    #[arg(long)]
    stdin: bool,
    /// Command and arguments to run
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// A step whose options and standard input have been read.
pub(super) struct Step<'a> {
    args: &'a StepArgs,
    timeout_ms: Option<u64>,
    delay_ms: u64,
    /// The data of `--stdin`.
    stdin: Option<File>,
}

impl StepArgs {
    pub(super) fn prepare(&self) -> Result<(Operation, Step<'_>), Stop> {
        let timeout_ms = optional_ms("--timeout", self.timeout.as_deref())?;
        let delay_ms = optional_ms("--retry-delay", self.retry_delay.as_deref())?;
        let delay_ms = delay_ms.unwrap_or(StepRetries::DEFAULT_DELAY_MS);
        let (stdin, identity) = self.stdin.then(input::copy_stdin).transpose()?.unzip();
        let input = self.input.collect(&self.command, None, identity)?;
        let operation = Operation::Step { name: self.name.clone(), input };
        Ok((operation, Step { args: self, timeout_ms, delay_ms, stdin }))
    }
}

impl Step<'_> {
    /// Whether a second try in this process gets the same standard input as the first.
    pub(super) fn can_repeat(&self) -> bool {
        self.stdin.is_some() || !input::is_consumable()
    }

    /// Runs the command with this idempotency key, and returns the next request and its data.
    pub(super) async fn run(&self, key: &OsStr) -> Result<(Request, Vec<u8>), Failure> {
        let Self { args, timeout_ms, delay_ms, ref stdin } = *self;
        let report = std::env::var_os("DTASK_TASK_REPORT").unwrap_or_default();
        let start = fs::metadata(&report).map_or(0, |it| it.len());
        let mut body = body(&args.command);
        if let Some(mut file) = stdin.as_ref() {
            body.stdin(file.rewind().and_then(|()| file.try_clone()).map_err(|error| {
                Failure::new(code::REFUSED, format!("cannot pass on standard input: {error}"))
            })?);
        }
        body.env(KEY_VARIABLE, key).env(STEP_VARIABLE, "1").stderr(Stdio::piped());
        let (code, data) = run_body(&args.name, body, timeout_ms).await?;
        let Some(retries) = args.retries.filter(|_| code != 0) else {
            return Ok((Request::Exited { code, record_failure: args.record_failure }, data));
        };
        // Most commands never create the file.
        let lines = read_from(&report, start).unwrap_or_default();
        if code == EX_TEMPFAIL && reported_ms(&lines, "again_after").is_some() {
            return Ok((Request::Exited { code, record_failure: false }, data));
        }
        let requested_ms = reported_ms(&lines, "retry_after");
        Ok((Request::TryFailed { code, retries, delay_ms, requested_ms }, data))
    }
}

/// Whether this process descends from the command of a step.
pub(super) fn is_in_step() -> bool {
    std::env::var_os(STEP_VARIABLE).is_some()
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
