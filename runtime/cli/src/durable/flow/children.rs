//! The subcommands of `dtask flow` that create tasks: children, maps, races and compensations.

use std::path::Path;

use clap::{Arg, Args, Parser, Subcommand};
use dtask_client::api::exec::EXEC;
use dtask_proto::v1;
use dtask_worker::flow_wire::{Operation, Task, TaskInput};

use super::{Stop, optional_ms};
use crate::failure::Failure;
use crate::files::input;
use crate::help::SCHEDULE;
use crate::task::options::{self, SpecOptions};

/// Separates the tasks of `dtask flow first`.
const SEPARATOR: &str = ";";

#[derive(Debug, Subcommand)]
pub(crate) enum ChildCommand {
    /// Run a child task, wait for it without using a worker's slot, and print its result
    ///
    /// A command runs in the script's queue and current directory, possibly on another worker. It
    /// does not inherit the script's variables, secrets or placement. Its result is its standard
    /// output. A result that is a JSON string is printed without its quotes. A task that contains
    /// the value of a secret is refused, so use --secret-env.
    ///
    /// A child has no DTASK_IDEMPOTENCY_KEY, and gets a new id in a manual retry of the run. Pass it
    /// a key as an argument, for example from `dtask flow step uuid --any-input -- uuidgen`.
    ///
    /// Exits with status 1 if the child has failed after its own retries, or was cancelled. It
    /// also does so if the script captures an incomplete result, such as output above 1 MiB. If the
    /// script then exits with status 1, the run fails without a retry.
    #[command(after_help = "Examples:
  image=$(dtask flow call build --require arch=arm64 -- ./build.sh)
  dtask flow call thumbnail --type resize --payload '{\"image\": 7}' --queue media")]
    Call(Box<ChildArgs>),
    /// Start a child task without waiting, and print a handle for `dtask flow join`
    ///
    /// The task is as for `dtask flow call`. If the script succeeds first, the run finishes after
    /// the child, whatever its outcome. If the run fails or is cancelled, the child is cancelled.
    #[command(after_help = "Examples:
  tests=$(dtask flow start tests -- make test)")]
    Start(Box<ChildArgs>),
    /// Wait for a child task that the script has started, and print its result
    ///
    /// The output and the exit status are as for `dtask flow call`.
    #[command(after_help = "Examples:
  dtask flow join \"$tests\"")]
    Join {
        /// Output of `dtask flow start`. In a loop, it is valid until its iteration ends
        handle: Box<str>,
    },
    /// Print the task id of a child that the script has started
    #[command(after_help = "Examples:
  id=$(dtask flow id \"$tests\")")]
    Id {
        /// Output of `dtask flow start`
        handle: Box<str>,
    },
    /// Run a child task for each line of standard input, and print their results in order
    ///
    /// Each line becomes the last argument of the command, and no shell interprets it. With --type,
    /// it is the payload. Lines end with LF or CRLF, and empty ones are skipped. The input can have
    /// 100,000 lines and 16 MiB, and must be the same in every replay, so pipe it from a step. Empty
    /// input right after a failed call fails the run. The tasks and their results are otherwise as
    /// for `dtask flow call`.
    ///
    /// Each result is printed as one line, which is empty for an empty result. Text that has
    /// several lines or starts with a double quote is printed as a JSON string.
    ///
    /// Waits for all children. If any has failed or was cancelled, prints no results and exits with
    /// status 1. If the script then exits with status 1, the run fails without a retry.
    #[command(after_help = "Examples:
  dtask flow step list -- ls photos | dtask flow map resize -- ./resize.sh")]
    Map(Box<MapArgs>),
    /// Wait for the first of several events and child tasks, and cancel the others
    ///
    /// Prints a line with the winner's key, and then its value or result. Exits with status 1 if
    /// the first task to finish has failed or was cancelled, and with status 7 if --timeout
    /// expires. If the script then exits with that status, the run fails without a retry.
    #[command(after_help = "Examples:
  answer=$(dtask flow first review --event approve --event reject --timeout 1d)
  dtask flow first fetch --event abort eu -- ./fetch.sh eu ';' us -- ./fetch.sh us")]
    First {
        /// Name of the race in the run's journal
        name: Box<str>,
        /// Event to wait for, whose key is its name (repeatable)
        #[arg(long, value_name = "KEY")]
        event: Vec<Box<str>>,
        /// Stop waiting after this long (default: no limit). Put it before the first TASK
        #[arg(long, value_name = "DURATION")]
        timeout: Option<String>,
        /// Do not compare any of the tasks in a replay. Put it before the first TASK
        #[arg(long)]
        any_input: bool,
        /// A key, followed by the options and command of `dtask flow call`. Separate tasks with the
        /// argument ';'
        #[arg(value_name = "TASK", trailing_var_arg = true)]
        tasks: Vec<String>,
    },
    /// Register a task that runs if this run fails, is cancelled or misses its deadline
    ///
    /// The task is as for `dtask flow call`. These compensations run one at a time, newest first,
    /// without running the script again. Register each before the step that it reverts, and make
    /// it tolerate that the step has not happened. It has 10 retries by default. It is not a step,
    /// so use `DTASK_TASK_ID` as its idempotency key.
    #[command(after_help = "Examples:
  dtask flow undo release-room -- ./release.sh \"$booking\"")]
    Undo(Box<ChildArgs>),
    /// Remove the newest compensation with this name, so that it never runs
    ///
    /// Use it once the work is final, such as at the end of each iteration of a long loop. The run
    /// fails if there is no such compensation.
    #[command(after_help = "Examples:
  dtask flow release refund")]
    Release {
        /// Name that was given to `dtask flow undo`
        name: Box<str>,
    },
}

#[derive(Debug, Parser)]
pub(crate) struct ChildArgs {
    /// Name of the call in the run's journal
    #[arg(value_name = "NAME")]
    call: Box<str>,
    /// Input for the handler of --type: text, @FILE to read a file, or `-` to read standard input
    #[arg(long, value_name = "TEXT|@FILE|-", conflicts_with = "command")]
    payload: Option<String>,
    /// Do not compare the type, payload or command in a replay. Otherwise a difference makes the
    /// run diverge
    #[arg(long)]
    any_input: bool,
    #[command(flatten)]
    task: TaskArgs,
}

#[derive(Args, Debug)]
pub(crate) struct MapArgs {
    /// Name of the map in the run's journal
    #[arg(value_name = "NAME")]
    call: Box<str>,
    #[command(flatten)]
    task: TaskArgs,
}

#[derive(Args, Debug)]
#[command(mut_args = for_child)]
struct TaskArgs {
    /// Task type, which selects the handler on the worker. Omit it with COMMAND
    #[arg(
        long = "type",
        value_name = "TYPE",
        required_unless_present = "command",
        conflicts_with = "command"
    )]
    kind: Option<String>,
    /// Keep the command's output as text on a worker of 0.4.0 too, which otherwise reads it as JSON
    #[arg(long, conflicts_with = "kind")]
    text: bool,
    #[command(flatten)]
    options: SpecOptions,
    /// Command and arguments to run as a task of type `exec`, on a worker with --allow-exec
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// Hides the options of `dtask submit` that a child cannot have. The node refuses them by name.
fn for_child(arg: Arg) -> Arg {
    match (arg.get_id().as_str(), arg.get_help_heading()) {
        ("name" | "broadcast" | "after_task" | "on_upstream_failure", _)
        | (_, Some(SCHEDULE | "Unique tasks" | "Hooks" | "Notifications")) => arg.hide(true),
        ("queue", _) => arg.help(
            "Queue of the task (default: the script's queue for a command, otherwise `default`)",
        ),
        _ => arg,
    }
}

impl ChildCommand {
    /// Reads all of standard input if the call uses it.
    pub(super) fn operation(&self) -> Result<Operation, Stop> {
        Ok(match self {
            Self::Call(it) => Operation::Call { name: it.call.clone(), task: it.task()? },
            Self::Start(it) => Operation::Start { name: it.call.clone(), task: it.task()? },
            Self::Undo(it) => Operation::Undo { name: it.call.clone(), task: it.task()? },
            Self::Join { handle } => Operation::Join { handle: handle.clone() },
            Self::Id { handle } => Operation::Id { handle: handle.clone() },
            Self::Release { name } => Operation::Release { name: name.clone() },
            Self::Map(it) => {
                let text =
                    input::read_text(Path::new("-")).map_err(Failure::usage).map_err(Stop::Fail)?;
                let lines =
                    Vec::from_iter(text.split('\n').filter(|it| !it.is_empty()).map(String::from));
                let task = it.task.build(Vec::new())?;
                Operation::Map { name: it.call.clone(), task, lines }
            }
            Self::First { name, event, timeout, any_input, tasks } => {
                let tasks = tasks.split(|word| word == SEPARATOR).filter(|words| !words.is_empty());
                Operation::First {
                    name: name.clone(),
                    events: event.clone(),
                    tasks: tasks.map(|it| candidate(it, *any_input)).collect::<Result<_, _>>()?,
                    timeout_ms: optional_ms("--timeout", timeout.as_deref())?,
                }
            }
        })
    }
}

/// Parses one task of a race, and returns it with its key. `words` is not empty.
fn candidate(words: &[String], any_input: bool) -> Result<(Box<str>, Task), Stop> {
    let mut parsed =
        ChildArgs::try_parse_from([&[String::new()], words].concat()).map_err(|error| {
            Failure::usage(format!(
                "the task `{}`: {}",
                words[0],
                crate::clap_error::failure(&error).message
            ))
            .hint("write each task as KEY [OPTIONS] -- COMMAND, after any --event and --timeout")
        })?;
    parsed.any_input |= any_input;
    Ok((parsed.call.clone(), parsed.task()?))
}

impl ChildArgs {
    fn task(&self) -> Result<Task, Stop> {
        let payload =
            self.payload.as_deref().map(options::payload).transpose().map_err(Stop::Fail)?;
        let mut task = self.task.build(payload.unwrap_or_default().into())?;
        task.any_input = self.any_input;
        Ok(task)
    }
}

impl TaskArgs {
    /// `payload` is for --type. The node validates the task.
    fn build(&self, payload: Vec<u8>) -> Result<Task, Failure> {
        let input = match (&self.kind, self.options.command_only_option()) {
            (Some(_), Some(option)) => {
                return Err(Failure::usage(format!("{option}: applies only to a command"))
                    .hint("put the command after --, and omit --type"));
            }
            (Some(_), None) => TaskInput::Payload(payload),
            (None, _) => {
                let mut payload = self.options.exec_payload(&self.command)?;
                if self.text {
                    payload.insert("text".to_owned(), true.into());
                }
                TaskInput::Command { payload, directory: self.directory()? }
            }
        };
        let kind = self.kind.as_deref().unwrap_or(EXEC).to_owned();
        Ok(Task::new(&v1::TaskSpec { r#type: kind, ..self.options.spec(crate::now())? }, input))
    }

    /// The working directory of a command, or `None` if --cwd is absolute.
    fn directory(&self) -> Result<Option<String>, Failure> {
        let given = self.options.cwd.as_deref().map(Path::new);
        if given.is_some_and(Path::is_absolute) {
            return Ok(None);
        }
        let current = std::env::current_dir().ok();
        let directory = current.map(|it| given.map_or_else(|| it.clone(), |given| it.join(given)));
        directory.and_then(|it| it.into_os_string().into_string().ok()).map(Some).ok_or_else(|| {
            Failure::usage("the current directory has been removed, or its path is not UTF-8")
                .hint("pass --cwd with an absolute path")
        })
    }
}
