//! `dtask flow`: the calls of a durable script. The worker decides each call, and this process runs
//! the body of a step or a loop, so that the body has the script's environment and directory.

mod body;
mod children;
mod input;
mod key;
mod step;

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use clap::Subcommand;
use dtask_client::platform::relatives::parent_is;
use dtask_core::spec::text::parse_duration_ms;
use dtask_worker::flow_wire::{Channel, Operation, Reply, Request, SOCKET_VARIABLE, Stdout};
use rustix::fs::FileType;
use rustix::process::{Signal, kill_current_process_group};
use tokio::signal::unix::{SignalKind, signal};

use self::body::{body, run_body};
use self::children::ChildCommand;
use self::input::InputArgs;
use self::step::{Step, StepArgs};
use crate::block_on;
use crate::failure::{Failure, code};
use crate::show::out;

/// Counts the loops around a call.
const DEPTH_VARIABLE: &str = "DTASK_TASK_FLOW_DEPTH";
/// The exit code of a process that SIGTERM has ended.
const TERMINATED: u8 = code::SIGNAL + 15;

/// Ends the attempt instead of making a call.
enum Stop {
    /// The script has made the call wrongly. The run diverges, so that a deploy can repair it.
    Refuse(Failure),
    Fail(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        // A divergence inside a step would repeat the step's effect every minute.
        let is_wrong_call = failure.code == code::USAGE && !step::is_in_step();
        if is_wrong_call { Self::Refuse(failure) } else { Self::Fail(failure) }
    }
}

/// `dtask flow`
#[derive(Debug, Subcommand)]
pub(crate) enum FlowCommand {
    /// Run a command once, and record and print its output
    ///
    /// When the script is replayed, the step prints the recorded output without running the
    /// command. The output can have up to 4 MiB. If it contains the value of a secret and the
    /// script captures it, the run fails. Standard error is not recorded. The step ends when the
    /// command's background jobs have ended.
    ///
    /// A replay compares the command, the variables that the script has exported and the directory,
    /// and any difference makes the run diverge. So does a pipe or a file on standard input, other
    /// than the task's own input. Add </dev/null if the command does not read it, as in a `while
    /// read` loop, and otherwise pass --stdin.
    ///
    /// If the command fails, the script is killed and the attempt fails with the command's exit
    /// code. A retry, or a crash before the output is recorded, runs the command again with the
    /// same DTASK_IDEMPOTENCY_KEY. Only the command has that key. If the script expands the
    /// variable into a call, the run diverges.
    #[command(after_help = "Examples:
  image=$(dtask flow step build -- ./build.sh)
  dtask flow step deploy -- ./deploy.sh \"$image\"
  dtask flow step fetch --retries 5 --timeout 30s -- ./fetch.sh
  dtask flow step pay --input \"$invoice\" -- ./pay.sh \"$invoice\" --log \"$(mktemp)\"
  echo \"$rows\" | dtask flow step load --stdin -- ./load.sh
  dtask flow step verify --record-failure -- ./verify.sh || dtask flow step revert -- ./revert.sh")]
    Step(StepArgs),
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
    ///
    /// A replay compares the loop as it does a step, and also compares --from.
    #[command(after_help = "Examples:
  dtask flow loop month --from 1 -- ./bill-month.sh")]
    Loop {
        /// Name of the loop in the run's journal
        name: Box<str>,
        /// State of the first iteration (default: empty)
        #[arg(long, value_name = "STATE", allow_negative_numbers = true)]
        from: Option<OsString>,
        #[command(flatten)]
        input: InputArgs,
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
    /// Test whether the script is being replayed
    ///
    /// Exits with status 0 until the script has reached all of its recorded calls, and then with 1.
    /// Use it to avoid repeated log lines, and never to decide which calls to make.
    #[command(after_help = "Examples:
  dtask flow replaying || echo 'starting the release'")]
    Replaying,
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
        // Before connecting, so that an earlier call in a pipeline can finish writing its output.
        let prepared = self.prepare();
        let failure = match Channel::connect(Path::new(&socket)).await {
            Ok(mut channel) => {
                let stop = match prepared {
                    Ok((operation, step)) => match self.call(operation, step, &mut channel).await {
                        Err(failure) if !failure.message.is_empty() => Stop::Fail(failure),
                        answered => return answered,
                    },
                    Err(stop) => stop,
                };
                return Err(abort(Some(channel), stop).await);
            }
            Err(error) => {
                let message = format!(
                    "cannot connect to the worker at {}: {error}; run `dtask flow` as the worker's \
                     user, and switch users or containers only inside a step",
                    socket.display()
                );
                Failure::new(code::UNREACHABLE, message)
            }
        };
        Err(if let Self::Changed { .. } = self {
            abort(None, Stop::Fail(failure)).await
        } else {
            failure
        })
    }

    /// Makes the call. A failure without a message is its answer, and any other is an error.
    async fn call(
        &self,
        operation: Operation,
        step: Option<Step<'_>>,
        channel: &mut Channel,
    ) -> Result<(), Failure> {
        let depth = std::env::var(DEPTH_VARIABLE).ok().and_then(|it| it.parse().ok()).unwrap_or(0);
        let mut request = Request::Begin { depth, operation, stdout: stdout() };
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
            let has_run = !matches!(request, Request::Begin { .. });
            (request, data) = match (reply, self, &step) {
                (Reply::Exit(0), ..) => return out::raw(&value),
                (Reply::Exit(code), ..) => {
                    if !value.is_empty() {
                        out::note(&text.to_string_lossy());
                    }
                    return Err(Failure::quiet(code));
                }
                // Only a replay of the script can give the next try the same standard input.
                (Reply::RunStep, _, Some(step)) if has_run && !step.can_repeat() => {
                    (Request::Restart, Vec::new())
                }
                (Reply::RunStep, _, Some(step)) => step.run(text).await?,
                (Reply::Iterate { is_first }, Self::Loop { name, from, command, .. }, _) => {
                    let state = if is_first { from.as_deref().unwrap_or_default() } else { text };
                    let mut body = body(command);
                    body.env("DTASK_STATE", state).env(DEPTH_VARIABLE, (depth + 1).to_string());
                    let (code, output) = run_body(name, body, None).await?;
                    (Request::Exited { code, record_failure: false }, output)
                }
                (Reply::RunStep | Reply::Iterate { .. }, ..) => {
                    return Err(disconnected(io::ErrorKind::InvalidData.into()));
                }
            };
        }
    }

    fn prepare(&self) -> Result<(Operation, Option<Step<'_>>), Stop> {
        key::check_process()?;
        let operation = match self {
            Self::Step(step) => return step.prepare().map(|(it, step)| (it, Some(step))),
            Self::Sleep { name, duration } => {
                Operation::Sleep { name: name.clone(), ms: duration_ms("duration", duration)? }
            }
            Self::Event { name, timeout } => {
                let timeout_ms = optional_ms("--timeout", timeout.as_deref())?;
                Operation::Event { name: name.clone(), timeout_ms }
            }
            Self::Changed { name } => Operation::Changed { name: name.clone() },
            Self::Loop { name, from, input, command } => {
                let input =
                    input.collect(command, Some(from.as_deref().unwrap_or_default()), None)?;
                Operation::Loop { name: name.clone(), input }
            }
            Self::Replaying => Operation::Replaying,
            Self::Done => Operation::Done,
            Self::Child(command) => command.operation()?,
        };
        if operation.is_wait() && parent_is("timeout") {
            let message = "`timeout` cannot limit a wait, because a wait ends the script";
            let hint =
                "use dtask flow event NAME --timeout 5s, or the --timeout of `dtask flow first`";
            return Err(Failure::usage(message).hint(hint).into());
        }
        Ok((operation, None))
    }
}

/// Ends a durable attempt with an error that came before the call, such as a usage error. A script
/// without `set -e` would otherwise continue as if the call had succeeded.
pub(crate) fn halt_attempt(failure: Failure) -> Failure {
    let socket = std::env::var_os(SOCKET_VARIABLE).filter(|_| !failure.message.is_empty());
    let Some(socket) = socket else { return failure };
    let aborted = block_on(async {
        let channel = Channel::connect(Path::new(&socket)).await.ok()?;
        Some(abort(Some(channel), failure.clone().into()).await)
    });
    aborted.ok().flatten().unwrap_or(failure)
}

/// Has the worker end the attempt and kill the script. If the worker is unreachable, or the script
/// has left the attempt's session, this process kills its own group.
async fn abort(channel: Option<Channel>, stop: Stop) -> Failure {
    let (request, failure) = match stop {
        Stop::Refuse(failure) => (Request::Refuse, failure),
        Stop::Fail(failure) => (Request::Abort { retryable: failure.code != code::USAGE }, failure),
    };
    out::note(&failure.to_string());
    let separator = if failure.hint.is_empty() { "" } else { "; " };
    let error = format!("`dtask flow` failed: {}{separator}{}", failure.message, failure.hint);
    if let Some(mut channel) = channel
        && channel.send(&request, error.as_bytes()).await.is_ok()
    {
        let _closed = channel.receive::<Reply>().await;
    }
    let _cannot_fail_for_itself = kill_current_process_group(Signal::KILL);
    Failure::quiet(failure.code)
}

fn stdout() -> Stdout {
    let Ok(own) = rustix::fs::fstat(io::stdout()) else { return Stdout::Other };
    let is_null = || rustix::fs::stat("/dev/null").is_ok_and(|it| it.st_rdev == own.st_rdev);
    match FileType::from_raw_mode(own.st_mode) {
        FileType::Fifo => Stdout::Pipe { inode: own.st_ino },
        FileType::CharacterDevice if is_null() => Stdout::Discarded,
        _ => Stdout::Other,
    }
}

fn disconnected(error: io::Error) -> Failure {
    let message = match error.kind() {
        io::ErrorKind::UnexpectedEof => "the worker has ended the attempt".to_owned(),
        _ => format!("lost the connection to the worker: {error}"),
    };
    Failure::new(code::UNREACHABLE, message)
}

/// A deploy can repair a duration's form. One that is only too long fails the run, as in the SDKs.
fn duration_ms(option: &str, text: &str) -> Result<u64, Stop> {
    parse_duration_ms(option, text).map_err(|error| {
        let zeroed = text.replace(|it: char| it.is_ascii_digit(), "0");
        let (is_too_long, failure) = (parse_duration_ms(option, &zeroed).is_ok(), error.into());
        if is_too_long { Stop::Fail(failure) } else { Stop::from(failure) }
    })
}

fn optional_ms(option: &str, text: Option<&str>) -> Result<Option<u64>, Stop> {
    text.map(|text| duration_ms(option, text)).transpose()
}
