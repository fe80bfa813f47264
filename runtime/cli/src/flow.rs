//! `dtask flow`: the calls of a durable script. The worker decides each call, and this process runs
//! the body of a step or a loop, so that the body has the script's environment and directory.

mod children;

use std::ffi::{OsStr, OsString};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use clap::Subcommand;
use dtask_core::limits;
use dtask_core::spec::text::parse_duration_ms;
use dtask_worker::flow_wire::{Channel, Operation, Reply, Request, SOCKET_VARIABLE};
use rustix::process::{Signal, kill_current_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, ChildStderr, Command};
use tokio::signal::unix::{SignalKind, signal};

use self::children::ChildCommand;
use crate::block_on;
use crate::failure::{Failure, code};
use crate::show::out;

/// Counts the loops around a call.
const DEPTH_VARIABLE: &str = "DTASK_TASK_FLOW_DEPTH";
/// How much of a step's stderr the worker gets. It masks that before it looks for the last line.
const STDERR_BYTES_MAX: usize = 2 * limits::SECRET_BYTES_MAX;
/// How long to wait for a background process that keeps the stderr of a finished step open.
const STDERR_GRACE: Duration = Duration::from_secs(1);
/// The exit code of a process that SIGTERM has ended.
const TERMINATED: u8 = code::SIGNAL + 15;

/// `dtask flow`
#[derive(Debug, Subcommand)]
pub(crate) enum FlowCommand {
    /// Run a command once, and record and print its output
    ///
    /// When the script is replayed, the step prints the recorded output without running the command
    /// or reading standard input. The output can have up to 4 MiB, and secrets in it are replaced
    /// by ***. Standard error is not recorded.
    ///
    /// If the command fails, the script is killed and the attempt fails with the command's exit
    /// code. A retry, or a crash before the output is recorded, runs the command again with the
    /// same DTASK_IDEMPOTENCY_KEY.
    #[command(after_help = "Examples:
  image=$(dtask flow step build -- ./build.sh)
  dtask flow step deploy -- ./deploy.sh \"$image\"
  dtask flow step verify --record-failure -- ./verify.sh || dtask flow step revert -- ./revert.sh")]
    Step {
        /// Name of the step in the run's journal
        name: Box<str>,
        /// Record a failure instead of retrying it, and exit with the command's code, also in a
        /// replay. If the script then exits with that code, the run fails without a retry
        #[arg(long)]
        record_failure: bool,
        /// Command and arguments to run
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Wait for some time without using a worker's slot
    ///
    /// The script is killed, and is replayed from its start when the time has passed.
    #[command(after_help = "Examples:
  dtask flow sleep soak 2h")]
    Sleep {
        /// Name of the wait in the run's journal
        name: Box<str>,
        /// How long to wait
        duration: String,
    },
    /// Wait for an event from `dtask task send`, and print its value
    ///
    /// Unless the event has already been sent, the script is killed, and is replayed from its start
    /// when the event arrives. A value that is a JSON string is printed without its quotes.
    ///
    /// Exits with status 7 if --timeout expires. If the script then exits with status 7, the run
    /// fails without a retry.
    #[command(after_help = "Examples:
  approver=$(dtask flow event approval)
  dtask flow event approval --timeout 1d || dtask flow step remind -- ./remind.sh")]
    Event {
        /// Name of the event
        name: Box<str>,
        /// Stop waiting after this long (default: no limit)
        #[arg(long, value_name = "DURATION")]
        timeout: Option<String>,
    },
    /// Test whether this run takes the new branch of a change to the script
    ///
    /// Exits with status 1 if the run passed this point before the change, and otherwise with 0. An
    /// error kills the script, so that it cannot take the wrong branch.
    #[command(after_help = "Examples:
  if dtask flow changed add-scan; then dtask flow step scan -- ./scan.sh; fi")]
    Changed {
        /// Name of the change in the run's journal
        name: Box<str>,
    },
    /// Repeat a command, and keep only the current iteration in the journal
    ///
    /// The command gets the loop's state in DTASK_STATE, and can use `dtask flow` itself. Its
    /// standard output, without final newlines, is the next state (up to 64 KiB), so capture or
    /// redirect the output of its steps. If it has called `dtask flow done`, its output is instead
    /// the loop's result, which is printed. If it fails, the loop exits with its code.
    #[command(after_help = "Examples:
  dtask flow loop month --from 1 -- ./bill-month.sh")]
    Loop {
        /// Name of the loop in the run's journal
        name: Box<str>,
        /// State of the first iteration (default: empty)
        #[arg(long, value_name = "STATE", allow_negative_numbers = true)]
        from: Option<OsString>,
        /// Command and arguments to run for each iteration
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Make the current iteration the last one of its loop
    ///
    /// The iteration continues until its command exits.
    #[command(after_help = "Examples:
  if [ \"$DTASK_STATE\" = 12 ]; then dtask flow done; fi")]
    Done,
    #[command(flatten)]
    Child(ChildCommand),
}

impl FlowCommand {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let socket = std::env::var_os(SOCKET_VARIABLE).ok_or_else(|| {
            Failure::usage("`dtask flow` needs a durable task; submit the task with --durable")
                .hint(format!(
                    "if a durable script clears its environment, keep {SOCKET_VARIABLE}*"
                ))
        })?;
        // Before connecting, so that an earlier call in a pipeline can finish writing a map's input.
        let operation = self.operation();
        let failure = match Channel::connect(Path::new(&socket)).await {
            Ok(mut channel) => match self.call(operation, &mut channel).await {
                Err(failure) if !failure.message.is_empty() => {
                    return Err(abort(Some(channel), failure).await);
                }
                answered => return answered,
            },
            Err(error) => {
                let message = format!(
                    "cannot connect to the worker at {}: {error}; run `dtask flow` as the worker's \
                     user, and switch users or containers only inside a step",
                    socket.display()
                );
                Failure::new(code::UNREACHABLE, message)
            }
        };
        Err(if let Self::Changed { .. } = self { abort(None, failure).await } else { failure })
    }

    /// Makes the call. A failure without a message is its answer, and any other is an error.
    async fn call(
        &self,
        operation: Result<Operation, Failure>,
        channel: &mut Channel,
    ) -> Result<(), Failure> {
        let depth = std::env::var(DEPTH_VARIABLE).ok().and_then(|it| it.parse().ok()).unwrap_or(0);
        let mut request = Request::Begin { depth, operation: operation? };
        let mut data = Vec::new();
        // SIGTERM takes effect only after a body has exited, which needs its pipes to clean up.
        let mut terminate = signal(SignalKind::terminate()).map_err(|error| {
            Failure::new(code::REFUSED, format!("cannot handle SIGTERM: {error}"))
        })?;
        loop {
            let exchange = async {
                channel.send(&request, &data).await?;
                channel.receive().await
            };
            let (reply, value) = tokio::select! {
                biased;
                _ = terminate.recv() => return Err(Failure::quiet(TERMINATED)),
                replied = exchange => replied.map_err(disconnected)?,
            };
            let text = OsStr::from_bytes(&value);
            let (code, record_failure);
            ((code, data), record_failure) = match (reply, self) {
                (Reply::Exit(0), _) => return out::raw(&value),
                (Reply::Exit(code), _) => {
                    if !value.is_empty() {
                        out::note(&text.to_string_lossy());
                    }
                    return Err(Failure::quiet(code));
                }
                (Reply::RunStep, Self::Step { name, record_failure, command }) => {
                    let mut body = body(command);
                    body.env("DTASK_IDEMPOTENCY_KEY", text).stderr(Stdio::piped());
                    (run_body(name, body).await?, *record_failure)
                }
                (Reply::Iterate { is_first }, Self::Loop { name, from, command }) => {
                    let state = if is_first { from.as_deref().unwrap_or_default() } else { text };
                    let mut body = body(command);
                    body.env("DTASK_STATE", state).env(DEPTH_VARIABLE, (depth + 1).to_string());
                    (run_body(name, body).await?, false)
                }
                (Reply::RunStep | Reply::Iterate { .. }, _) => {
                    return Err(disconnected(io::ErrorKind::InvalidData.into()));
                }
            };
            request = Request::Exited { code, record_failure };
        }
    }

    fn operation(&self) -> Result<Operation, Failure> {
        Ok(match self {
            Self::Step { name, .. } => Operation::Step { name: name.clone() },
            Self::Sleep { name, duration } => Operation::Sleep {
                name: name.clone(),
                ms: parse_duration_ms("duration", duration)?,
            },
            Self::Event { name, timeout } => {
                let timeout_ms = timeout.as_ref().map(|text| parse_duration_ms("--timeout", text));
                Operation::Event { name: name.clone(), timeout_ms: timeout_ms.transpose()? }
            }
            Self::Changed { name } => Operation::Changed { name: name.clone() },
            Self::Loop { name, .. } => Operation::Loop { name: name.clone() },
            Self::Done => Operation::Done,
            Self::Child(command) => command.operation()?,
        })
    }
}

/// Ends a durable attempt with an error that came before the call, such as a usage error. A script
/// without `set -e` would otherwise continue as if the call had succeeded.
pub(crate) fn halt_attempt(failure: Failure) -> Failure {
    let socket = std::env::var_os(SOCKET_VARIABLE).filter(|_| !failure.message.is_empty());
    let Some(socket) = socket else { return failure };
    let aborted = block_on(async {
        let channel = Channel::connect(Path::new(&socket)).await.ok()?;
        Some(abort(Some(channel), failure.clone()).await)
    });
    aborted.ok().flatten().unwrap_or(failure)
}

/// Has the worker fail the attempt and kill the script. If the worker is unreachable, or the script
/// has left the attempt's process group, this process kills its own group.
async fn abort(channel: Option<Channel>, failure: Failure) -> Failure {
    out::note(&failure.to_string());
    let request = Request::Abort { retryable: failure.code != code::USAGE };
    let error = format!("`dtask flow` failed: {}", failure.message);
    if let Some(mut channel) = channel
        && channel.send(&request, error.as_bytes()).await.is_ok()
    {
        let _closed = channel.receive::<Reply>().await;
    }
    let _cannot_fail_for_itself = kill_current_process_group(Signal::KILL);
    Failure::quiet(failure.code)
}

fn disconnected(error: io::Error) -> Failure {
    let message = match error.kind() {
        io::ErrorKind::UnexpectedEof => "the worker has ended the attempt".to_owned(),
        _ => format!("lost the connection to the worker: {error}"),
    };
    Failure::new(code::UNREACHABLE, message)
}

/// `words` is not empty.
fn body(words: &[OsString]) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).stdout(Stdio::piped());
    command
}

/// Runs a body, and returns the code and the data of [`Request::Exited`].
async fn run_body(name: &str, mut body: Command) -> Result<(i32, Vec<u8>), Failure> {
    let mut child = match body.spawn() {
        Ok(child) => child,
        Err(error) => {
            let message = format!("cannot start {:?}: {error}", body.as_std().get_program());
            out::note(&message);
            let code = if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 };
            return Ok((code, message.into()));
        }
    };
    let mut stderr = Vec::new();
    let (code, stdout) = {
        let mut copied = pin!(copy_stderr(child.stderr.take(), &mut stderr));
        let mut exited = pin!(wait_with_stdout(name, child));
        tokio::select! {
            () = &mut copied => exited.await?,
            exited = &mut exited => {
                let _still_open = tokio::time::timeout(STDERR_GRACE, copied).await;
                exited?
            }
        }
    };
    Ok((code, if code == 0 { stdout } else { stderr }))
}

async fn wait_with_stdout(name: &str, mut child: Child) -> Result<(i32, Vec<u8>), Failure> {
    let failed = |error| Failure::new(code::REFUSED, format!("cannot wait for `{name}`: {error}"));
    let (mut stdout, max) = (Vec::new(), limits::STEP_RESULT_BYTES_MAX);
    if let Some(pipe) = child.stdout.take() {
        pipe.take(max as u64 + 1).read_to_end(&mut stdout).await.map_err(failed)?;
    }
    if stdout.len() > max {
        return Err(Failure::usage(format!(
            "RESULT_TOO_LARGE: the output of `{name}` exceeds {max} bytes; store it elsewhere and \
             print a reference to it, or redirect it to stderr"
        )));
    }
    Ok((dtask_worker::exit_code(child.wait().await.map_err(failed)?), stdout))
}

/// Passes a body's stderr through, and keeps its end in `tail`.
async fn copy_stderr(pipe: Option<ChildStderr>, tail: &mut Vec<u8>) {
    let Some(mut pipe) = pipe else { return };
    let mut buffer = vec![0; 64 << 10];
    while let Ok(read @ 1..) = pipe.read(&mut buffer).await {
        let _nowhere_to_report = io::stderr().write_all(&buffer[..read]);
        tail.extend_from_slice(&buffer[..read]);
        tail.drain(..tail.len().saturating_sub(STDERR_BYTES_MAX));
    }
}
