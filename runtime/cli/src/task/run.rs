//! `dtask run`, which runs a command on a worker and relays its output and exit code.

use clap::Args;
use dtask_client::api::exec::EXEC;
use dtask_client::api::markers::Loss;
use dtask_core::client::ResendPolicy;
use dtask_core::spec::text::shell_quote;
use dtask_proto::v1::{self, ExecutionStatus, TaskStatus};
use dtask_server::convert::failure_text;
use serde_json::Value;

use super::logs::{self, LogCursor, LogSelector, StreamEnd};
use super::options::{TaskOptions, read};
use super::submit::{finished_status, holder_note, submit};
use super::{attach, wait};
use crate::client::Client;
use crate::failure::{Failure, code};
use crate::show::out::{self, Printer};
use crate::{signals, task};

/// `dtask run`
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:
  dtask run -- sh -c 'echo hello from $DTASK_TASK_ID'
  dtask run --timeout 10m --queue build -- make all
  dtask run --detach -- ./report.sh")]
pub(crate) struct RunArgs {
    #[command(flatten)]
    options: TaskOptions,
    /// Print the task id and exit without waiting
    #[arg(long)]
    detach: bool,
    /// Read standard input to its end (UTF-8, up to 1 MiB) and pass it to the command, which
    /// otherwise gets no input
    #[arg(long)]
    stdin: bool,
    /// Command and arguments to run, on a worker with --allow-exec
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
}

impl RunArgs {
    /// Exits with the command's own code, or with 124 for a timeout, 128 + n for signal n, 125 if
    /// it could not be run, and 123 if it succeeded but output was lost, masked or repeated.
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        if let Some(option) = self.options.what.schedule.first_given() {
            let command: Vec<_> = self.command.iter().map(|word| shell_quote(word)).collect();
            return Err(Failure::usage(format!(
                "{option}: `dtask run` only runs a command immediately"
            ))
            .hint(format!(
                "to schedule it, use: dtask submit {option} … -- {}",
                command.join(" ")
            )));
        }
        if self.options.what.policies.broadcast && !self.detach {
            let hint = "use `dtask submit --broadcast --wait -- COMMAND`, then \
                        `dtask task steps ID`";
            return Err(Failure::usage(
                "--broadcast: `dtask run` can stream output from only one worker",
            )
            .hint(hint));
        }
        if self.options.what.policies.durable {
            let hint =
                "use `dtask submit --durable -- COMMAND`, then `dtask task logs --follow ID`";
            return Err(Failure::usage(
                "--durable: `dtask run` cannot stay attached to a command across its waits",
            )
            .hint(hint));
        }
        let mut payload = self.options.what.exec_payload(&self.command)?;
        if !self.detach {
            // The worker blocks the command rather than drop output that we have not read.
            payload.insert("attached".to_owned(), true.into());
        }
        if self.stdin {
            let text = String::from_utf8(read("--stdin", "-")?).map_err(|_| {
                Failure::usage("--stdin: the input is not valid UTF-8")
                    .hint("put the data in a file that the worker can read")
            })?;
            payload.insert("stdin".to_owned(), text.into());
        }
        let payload = Value::from(payload).to_string();
        let mut spec = self.options.spec(EXEC, payload.into(), crate::now())?;
        spec.max_retries = Some(spec.max_retries.unwrap_or(0));
        let (id, once) = (spec.id.clone(), spec.max_retries == Some(0));
        // Like a local command, it does not start again by itself, even if its worker restarts.
        if once && spec.delivery() == v1::Delivery::Unspecified && spec.lost_retries.is_none() {
            spec.set_delivery(v1::Delivery::AtMostOnce);
        }
        let accepted = tokio::select! {
            biased;
            stopped = signals::next_stop_signal() => {
                // The submit may already be accepted or in flight.
                return cancel(client, &id, stopped.map_err(signal_failure)?).await;
            }
            accepted = submit(client, spec.clone(), None) => accepted.map_err(run_failure)?,
        };
        let held = holder_note(&spec, &accepted);
        held.iter().for_each(|text| out::note(&format!("note: {text}")));
        if self.detach {
            return out.show(&accepted, |accepted| accepted.id.clone());
        }
        match held.is_some() || finished_status(&accepted).is_some() {
            true => wait_for_existing(client, &accepted.id).await,
            false => follow(client, &accepted.id, once).await,
        }
    }
}

/// Waits for a task that another client created, and prints its retained output. That client may
/// be attached to the task and relies on it, so a signal ends only the wait.
async fn wait_for_existing(client: &Client, id: &str) -> Result<(), Failure> {
    tokio::select! {
        biased;
        stopped = signals::next_stop_signal() => {
            let why = format!("stopped waiting; task {id} was not cancelled");
            Err(Failure::new(code::SIGNAL + stopped.map_err(signal_failure)?, why))
        }
        ended = show_stored(client, id) => ended,
        never = wait::report_wait_reason(client, id, String::new()) => match never {},
    }
}

/// Waits until a task has finished, and prints the stored output of its last attempt.
async fn show_stored(client: &Client, id: &str) -> Result<(), Failure> {
    let finished = async {
        let ended = wait::until_done(client, id, None, None).await?;
        let last = wait::last_execution(client, id, None).await?;
        if let Some(last) = last.as_ref().filter(|it| it.status() == ExecutionStatus::Succeeded) {
            // The log has only the end of the output, mixed with stderr.
            wait::show_output(last)?;
            wait::show_rest_of_log(client, last).await;
        } else if let Some(last) = &last {
            let selector = LogSelector { execution: Some(last.id), run: None };
            logs::print(client, &Printer::new(out::Format::Table), id, selector, false).await?;
        }
        Ok((ended, last))
    };
    let (ended, last) = finished.await.map_err(|it| run_failure(wait::after_accepted(id, it)))?;
    outcome(&ended, last.as_ref(), false)?;
    let marker = wait::marker(last.as_ref());
    marker.map_or(Ok(()), |it| Err(wait::read_failure(code::OUTPUT_LOST, id, it)))
}

/// Streams the task's output until it finishes. A signal cancels the task.
async fn follow(client: &Client, id: &str, once: bool) -> Result<(), Failure> {
    tokio::select! {
        biased;
        stopped = signals::next_stop_signal() => cancel(client, id, stopped.map_err(signal_failure)?).await,
        ended = stream_until_done(client, id) => {
            if ended.as_ref().is_err_and(|failure| *failure == Failure::quiet(code::SUCCESS)) {
                // Our output pipe has closed (`dtask run … | head`), so stop the command as a local
                // one would stop. It may have finished already.
                let _ = task::cancel(client, id, None).await;
            }
            let (ended, last, OutputStats { missing, restarted, printed, missed_all }) = ended.map_err(|it| run_failure(wait::after_accepted(id, it)))?;
            if missed_all && !restarted {
                return show_stored(client, id).await;
            }
            let mut outcome = outcome(&ended, last.as_ref(), printed);
            // The stream has no size limit, unlike the stored result.
            let marker = wait::marker(last.as_ref());
            if let Some(marker) = marker.filter(|it| it.loss() != Some(Loss::TooLarge)) {
                outcome = outcome.and(Err(wait::read_failure(code::OUTPUT_LOST, id, marker)));
            }
            // Repeated output is expected if the user asked for retries.
            if restarted && once {
                outcome = outcome.and(Err(Failure::quiet(code::OUTPUT_LOST)));
            }
            if missing == 0 {
                return outcome;
            }
            out::note(&format!(
                "{missing} bytes of output were lost while this client was not attached; \
                 `dtask task logs {id}` shows the end of the output"
            ));
            outcome.and(Err(Failure::quiet(code::OUTPUT_LOST)))
        }
        never = wait::report_wait_reason(client, id, String::new()) => match never {},
    }
}

async fn stream_until_done(
    client: &Client,
    id: &str,
) -> Result<(wait::WaitOutcome, Option<v1::Execution>, OutputStats), Failure> {
    let stats = stream(client, id).await?;
    let ended = wait::until_done(client, id, None, None).await?;
    let last = wait::last_execution(client, id, None).await?;
    Ok((ended, last, stats))
}

/// Gives DTask's own failures exit code 125, because the other codes belong to the command.
fn run_failure(failure: Failure) -> Failure {
    if failure.message.is_empty() { failure } else { Failure { code: code::RUN_FAILED, ..failure } }
}

fn signal_failure(error: std::io::Error) -> Failure {
    Failure::new(code::RUN_FAILED, format!("cannot wait for signals: {error}"))
}

/// What happened to the output while it was streamed.
#[derive(Default)]
struct OutputStats {
    /// The number of bytes lost while this client was not attached.
    missing: u64,
    /// Whether the output restarted with another attempt.
    restarted: bool,
    /// Whether the last attempt printed anything.
    printed: bool,
    /// Whether this client received none of that, because an earlier one had read it.
    missed_all: bool,
}

/// Prints the output of every attempt until the task has ended.
async fn stream(client: &Client, id: &str) -> Result<OutputStats, Failure> {
    let (mut cursor, mut stats) = (LogCursor::default(), OutputStats::default());
    loop {
        match attach::read(client, id, &mut cursor, &mut stats.missing).await? {
            StreamEnd::Broken => continue,
            StreamEnd::Finished | StreamEnd::Idle => {}
        }
        stats.printed = cursor.offset > 0;
        stats.missed_all = stats.printed && stats.missing == cursor.offset;
        let Some(next) = next_attempt(client, id, cursor.execution).await? else {
            return Ok(stats);
        };
        if cursor.offset > 0 {
            stats.restarted = true;
            out::note(
                "note: the command is running again, so its output restarts from the beginning",
            );
        }
        cursor = LogCursor { execution: Some(next), offset: 0 };
    }
}

/// Waits for the attempt after `archived`. Returns `None` if the task finishes without one.
async fn next_attempt(
    client: &Client,
    id: &str,
    archived: Option<u64>,
) -> Result<Option<u64>, Failure> {
    loop {
        let request =
            v1::WaitTaskRequest { id: id.to_owned(), timeout: Some(200), ..Default::default() };
        let answer = client
            .call(ResendPolicy::Read, async |mut to| to.tasks.wait_task(request.clone()).await)
            .await?;
        // List after the wait, so that an attempt that finished the task is not missed.
        let all = wait::executions(client, id, None).await?;
        let later =
            all.iter().map(|execution| execution.id).filter(|id| Some(*id) > archived).min();
        if later.is_some() || answer.done {
            return Ok(later);
        }
    }
}

/// Cancels the task after a signal and waits for it to finish. A second signal exits immediately.
async fn cancel(client: &Client, id: &str, signal: u8) -> Result<(), Failure> {
    let interrupted = code::SIGNAL + signal;
    out::note(&format!("cancelling {id}; press Ctrl-C again to exit without waiting"));
    let cancelled = async {
        task::cancel(client, id, None).await?;
        wait::until_done(client, id, None, None).await
    };
    tokio::select! {
        biased;
        _ = signals::next_stop_signal() => Err(Failure::quiet(interrupted)),
        ended = cancelled => match ended {
            Ok(_) => Err(Failure::new(interrupted, format!("task {id} was cancelled"))),
            Err(failure) => Err(Failure { code: interrupted, ..failure }),
        },
    }
}

/// Maps the task's outcome to the exit code of `dtask run` (docs/reference/errors.md).
fn outcome(
    ended: &wait::WaitOutcome,
    last: Option<&v1::Execution>,
    printed: bool,
) -> Result<(), Failure> {
    let id = &ended.task.id;
    let Some(last) = last else {
        let why = match ended.status() {
            TaskStatus::Cancelled => format!("task {id} was cancelled before it started"),
            _ => match ended.task.last_run.as_ref().map_or("", |run| &run.reason) {
                "" => format!("task {id} never started"),
                reason => format!("task {id} never started: {reason}"),
            },
        };
        return Err(Failure::new(code::RUN_FAILED, why));
    };
    let why = failure_text(last);
    match (last.status(), last.exit_code, last.signal) {
        (ExecutionStatus::Succeeded, _, _) => Ok(()),
        (ExecutionStatus::TimedOut, _, _) => {
            Err(Failure::new(code::RUN_TIMED_OUT, format!("task {id} timed out")))
        }
        (ExecutionStatus::Cancelled, _, _) => {
            Err(Failure::new(code::RUN_FAILED, format!("task {id} was cancelled")))
        }
        (ExecutionStatus::Lost, _, _) => Err(Failure::new(
            code::RUN_FAILED,
            format!("worker {} stopped responding while running task {id}", last.worker_id),
        )),
        (ExecutionStatus::Failed, Some(exit), _) if exit != 0 => {
            let code = u8::try_from(exit).unwrap_or(code::RUN_FAILED);
            // A command prints its own errors. For one that cannot be started, the worker reports
            // a shell's status (126 or 127) and there is no output.
            let not_started = matches!(exit, 126 | 127) && !printed;
            let message = if not_started { why } else { String::new() };
            Err(Failure::new(code, message))
        }
        (ExecutionStatus::Failed, _, Some(signal)) => {
            let signal = u8::try_from(signal).unwrap_or(0);
            Err(Failure::new(code::SIGNAL.saturating_add(signal), format!("task {id}: {why}")))
        }
        (
            ExecutionStatus::Failed
            | ExecutionStatus::Interrupted
            | ExecutionStatus::Running
            | ExecutionStatus::Unspecified,
            _,
            _,
        ) => Err(Failure::new(code::RUN_FAILED, format!("task {id} failed: {why}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exit(execution: v1::Execution) -> u8 {
        let task = v1::Task { id: "a".into(), ..v1::Task::default() };
        let ended = wait::WaitOutcome::of(task);
        outcome(&ended, Some(&execution), true).map_or_else(|failure| failure.code, |()| 0)
    }

    fn attempt(status: ExecutionStatus) -> v1::Execution {
        v1::Execution { status: status.into(), ..v1::Execution::default() }
    }

    #[test]
    fn error_is_printed_only_for_a_command_that_did_not_start() {
        let ended = wait::WaitOutcome::of(v1::Task::default());
        let message = |exit_code, printed| {
            let failed = attempt(ExecutionStatus::Failed);
            let last = v1::Execution { exit_code: Some(exit_code), error: "why".into(), ..failed };
            outcome(&ended, Some(&last), printed).expect_err("it failed").message
        };
        assert_eq!([message(127, false), message(126, false)], ["why", "why"]);
        assert_eq!([message(127, true), message(1, false)], ["", ""]);
    }

    #[test]
    fn exit_code_reflects_the_outcome() {
        assert_eq!(exit(attempt(ExecutionStatus::Succeeded)), 0);
        let failed = |exit_code| v1::Execution { exit_code, ..attempt(ExecutionStatus::Failed) };
        assert_eq!(exit(failed(Some(3))), 3);
        assert_eq!(exit(failed(None)), code::RUN_FAILED);
        let killed = v1::Execution { signal: Some(9), ..attempt(ExecutionStatus::Failed) };
        assert_eq!(exit(killed), 137);
        assert_eq!(exit(attempt(ExecutionStatus::TimedOut)), code::RUN_TIMED_OUT);
        assert_eq!(exit(attempt(ExecutionStatus::Lost)), code::RUN_FAILED);
    }
}
