//! `dtask submit`. The client chooses the task id, so a submit whose reply is lost can be repeated
//! without creating a duplicate (P8.3).

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use dtask_client::api::exec::EXEC;
use dtask_client::api::fields;
use dtask_core::client::ResendPolicy;
use dtask_core::spec::text::shell_quote;
use dtask_proto::v1::{self, TaskStatus, WaitCode};
use dtask_server::convert;
use serde_json::Value;

use super::options::{TaskOptions, payload};
use super::parse::duration_ms;
use super::wait;
use crate::client::Client;
use crate::failure::{Failure, code};
use crate::files;
use crate::files::declared::Declared;
use crate::show::out::{self, Printer};
use crate::show::schedule::{self, Timing};
use crate::show::{pitfalls, tables};

/// The time limit for a request that only serves a note.
const NOTE_TIMEOUT: Duration = Duration::from_secs(1);

/// `dtask submit`
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:
  dtask submit -- ./report.sh --all
  dtask submit resize --payload '{\"image\": 7}' --queue media --wait
  dtask submit --id report --cron '30 2 * * 1-5' --timezone Europe/Paris \\
    -- ./report.sh")]
pub(crate) struct SubmitArgs {
    /// Task type, which selects the handler on the worker. Omit it with COMMAND or --file
    #[arg(
        value_name = "TYPE",
        required_unless_present_any = ["command", "file"],
        conflicts_with = "command"
    )]
    pub kind: Option<String>,
    #[command(flatten)]
    pub options: TaskOptions,
    /// Input for the handler: text, @FILE to read a file, or `-` to read standard input
    #[arg(long, value_name = "TEXT|@FILE|-", conflicts_with = "command")]
    pub payload: Option<String>,
    /// Read the task or workflow from a YAML or JSON file. Other options override its fields
    #[arg(long, short, value_name = "FILE", conflicts_with_all = ["kind", "command", "payload"])]
    pub file: Option<PathBuf>,
    /// Wait for the task to finish and print its result instead of its id. Exit with status 1 if it
    /// does not succeed
    #[arg(long)]
    pub wait: bool,
    /// Stop waiting after this long and exit with status 7. The task is not cancelled
    #[arg(long, value_name = "DURATION", requires = "wait")]
    pub wait_timeout: Option<String>,
    /// Command and arguments to run as a task of type `exec`, on a worker with --allow-exec
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

impl SubmitArgs {
    /// Submits the task. With `--wait`, also fails if the task does.
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        if let (Some(kind), Some(option)) = (&self.kind, self.options.what.command_only_option()) {
            let wrong = format!("{option}: applies only to a command, but `{kind}` is a task type");
            return Err(Failure::usage(wrong)
                .hint("put the command after --, or pass the handler's input with --payload"));
        }
        let now = crate::now();
        let spec = match (&self.kind, &self.file) {
            (_, Some(file)) => self.spec_from_file(file)?,
            (Some(kind), None) => {
                let given = self.payload.as_deref().map(payload).transpose()?;
                self.options.spec(kind, given.unwrap_or_default(), now)?
            }
            (None, None) => {
                let payload =
                    Value::from(self.options.what.exec_payload(&self.command)?).to_string();
                self.options.spec(EXEC, payload.into(), now)?
            }
        };
        let timeout = duration_ms("wait_timeout", self.wait_timeout.as_ref())?;
        let recurring = spec.every.is_some() || !spec.cron_expr.is_empty();
        if self.wait && recurring {
            return Err(Failure::usage("--wait: cannot wait for a recurring task to finish")
                .hint("submit it without --wait; `dtask task wait ID --run N` waits for one run"));
        }
        let why_skipped = match spec.after_task.is_empty() {
            _ if recurring => "its schedule has no future fire time",
            true => "another task with the same concurrency key is already waiting",
            false => "the outcome of its --after-task tasks does not satisfy --on-upstream-failure",
        };
        let delay = duration_ms("in", self.options.what.schedule.r#in.as_ref())?;
        let accepted = submit(client, spec.clone(), delay).await?;
        let held = holder_note(&spec, &accepted);
        held.iter().for_each(|text| out::note(&format!("note: {text}")));
        if accepted.created {
            super::delivery::Delivery::of_tasks([&spec]).warn(client).await;
        }
        // `--in` is relative to now, so it has no date or zone to get wrong. A schedule that never
        // fires is reported as an error below.
        let at = spec.at.filter(|_| self.options.what.schedule.r#in.is_none());
        if accepted.created && accepted.status() != TaskStatus::Skipped {
            let spec = v1::TaskSpec { id: accepted.id.clone(), at, ..spec };
            // The task exists, so a failure here only makes its description less exact.
            let calendars = crate::calendars::of_task(client, &spec).await.unwrap_or_default();
            schedule::announce(&spec, Timing::accepted(&accepted), &calendars);
        }
        if !self.wait {
            out.show(&accepted, |accepted| accepted.id.clone())?;
            if accepted.created && accepted.status() == TaskStatus::Skipped {
                let id = &accepted.id;
                if recurring {
                    let why = format!("task {id} will never fire: {why_skipped}");
                    let remedy = format!(
                        "run `dtask task delete {id}`, then submit it with another schedule"
                    );
                    return Err(Failure::new(code::REFUSED, why).hint(remedy));
                }
                out::note(&format!("note: task {id} was skipped: {why_skipped}"));
            }
            if let Some(how) = finished_status(&accepted).filter(|_| held.is_none()) {
                // Resubmitting a cancelled schedule is an error, because the user expects it to
                // fire. One that ran to its end has fired.
                if recurring && accepted.status() == TaskStatus::Cancelled {
                    let why =
                        format!("schedule {} has ended ({how}) and will not fire", accepted.id);
                    let remedy = format!(
                        "run `dtask task resume {0}` to reactivate it with its history, or run \
                         `dtask task delete {0}` and submit it again",
                        accepted.id
                    );
                    return Err(Failure::new(code::REFUSED, why).hint(remedy));
                }
                out::note(&finished_note(
                    &accepted.id,
                    &how,
                    is_in_history(client, &accepted.id).await,
                ));
            }
        }
        let text = match accepted.created && accepted.status() == TaskStatus::Ready {
            true => self.note_wait(client, &accepted.id).await,
            false => None,
        };
        if !self.wait {
            return Ok(());
        }
        let id = &accepted.id;
        let ended = tokio::select! {
            biased;
            ended = wait::until_done(client, id, None, timeout) => {
                ended.map_err(|it| wait::after_accepted(id, it))?
            }
            never = wait::report_wait_reason(client, id, text.unwrap_or_default()) => match never {},
        };
        ended.show(client, out).await.map_err(|it| wait::after_accepted(id, it))
    }

    /// Reads the task from a file, and applies the other options on top.
    fn spec_from_file(&self, file: &Path) -> Result<v1::TaskSpec, Failure> {
        if let Some(option) = self.options.what.command_only_option() {
            let hint = "set it in the payload in the file";
            return Err(dtask_client::api::ApiError::invalid(
                option,
                "cannot be used with --file",
                hint,
            )
            .into());
        }
        let Declared { spec: read, paused } = files::read::one(&files::read_source(file)?)?;
        if paused == Some(true) {
            return Err(Failure::usage("paused: `dtask submit` cannot create a paused task")
                .hint("use `dtask apply -f FILE`"));
        }
        let mut text = fields::of_spec(&read)?;
        text.extend(fields::of_spec(&self.options.what.spec(crate::now())?)?);
        let id = self.options.id.clone().or(Some(read.id).filter(|id| !id.is_empty()));
        let (id_generated, payload) = (id.is_none(), read.payload);
        let id = id.unwrap_or_else(|| uuid::Uuid::now_v7().to_string());
        let mut spec = v1::TaskSpec { id, id_generated, payload, ..fields::to_spec(&text)? };
        if spec.every.is_some() && self.options.what.has_local_time() {
            spec.timezone.clear();
        }
        dtask_client::api::combinations::check(&spec, "")?;
        convert::spec::new_task(spec.clone(), String::new)?;
        convert::new_payload::check(&spec, None)?;
        pitfalls::refuse_literal_secrets(&spec)?;
        self.options.what.refuse_ignored(&spec, false)?;
        Ok(spec)
    }

    /// Prints a note if the task cannot start until someone acts, because no worker handles it or
    /// its queue or cluster is paused. Returns the wait reason that it printed.
    async fn note_wait(&self, client: &Client, id: &str) -> Option<String> {
        let request = v1::GetTaskRequest { id: id.to_owned(), stale: false };
        let ask = client
            .call(ResendPolicy::Read, async |mut to| to.tasks.get_task(request.clone()).await);
        let task = tokio::time::timeout(NOTE_TIMEOUT, ask).await.ok()?.ok()?;
        let wait = task.wait?;
        let hint = match (wait.code(), &self.kind) {
            (WaitCode::NoWorkerForType, Some(kind)) if kind == dtask_client::api::http::HTTP => {
                "start a worker with `dtask work --allow-http URL-PREFIX`".to_owned()
            }
            (WaitCode::NoWorkerForType, Some(kind)) => format!(
                "if {kind} is an SDK's function, start its worker; otherwise start one with \
                 `dtask work {}`, or run {kind} as a command with `dtask submit -- {}`",
                handler_option(kind),
                shell_quote(kind)
            ),
            (WaitCode::NoWorkerForType, None) => {
                "start a worker with `dtask work --allow-exec`".to_owned()
            }
            (WaitCode::NoWorkerForLabels, _) => {
                "run `dtask worker list` to see the workers' labels and slots".to_owned()
            }
            (WaitCode::PausedQueue, _) => {
                format!("resume the queue with `dtask queue resume {}`", operand(&task.queue))
            }
            // A cluster that a restore replaced is paused too, and must not be resumed.
            (WaitCode::PausedCluster, _) => {
                "run `dtask cluster doctor` to see how to continue".to_owned()
            }
            _ => return None,
        };
        out::note(&format!("note: the task cannot start yet: {}\nhint: {hint}", wait.message));
        Some(wait.message)
    }
}

/// The option that runs a task type. A value that starts with `-` must be joined to its option.
fn handler_option(kind: &str) -> String {
    let separator = if kind.starts_with('-') { '=' } else { ' ' };
    format!("--handler{separator}{}", shell_quote(&format!("{kind}=COMMAND")))
}

/// A name as the last argument of a suggested command, where it must not be read as an option.
fn operand(name: &str) -> String {
    format!("{}{}", if name.starts_with('-') { "-- " } else { "" }, shell_quote(name))
}

/// Submits a spec that has an id, with the trace context of the environment. `delay` is the number
/// of milliseconds from which its `at` was computed.
pub(crate) async fn submit(
    client: &Client,
    mut spec: v1::TaskSpec,
    delay: Option<i64>,
) -> Result<v1::SubmitTaskResponse, Failure> {
    let [parent, state] =
        ["TRACEPARENT", "TRACESTATE"].map(|it| std::env::var(it).unwrap_or_default());
    convert::trace::inherit(&parent, &state, std::slice::from_mut(&mut spec));
    let answer = client
        .call(ResendPolicy::SameId, async |mut to| {
            let retry = to.is_resend;
            to.tasks
                .submit_task(v1::SubmitTaskRequest {
                    task: Some(Box::new(spec.clone())),
                    retry,
                    delay,
                    ..Default::default()
                })
                .await
        })
        .await;
    answer.map_err(|failure| match failure.code {
        // The user does not know a generated id, and a busy cluster does not reserve it for long.
        code::UNKNOWN if spec.id_generated => failure.hint(format!(
            "unless `dtask task get {0}` finds the task, repeat the command with --id {0}",
            spec.id
        )),
        code::UNKNOWN => {
            failure.hint(format!("repeat the command with --id {}", shell_quote(&spec.id)))
        }
        _ => failure,
    })
}

/// Explains a submit that returned the task that holds its unique key. `None` for any other submit.
pub(crate) fn holder_note(
    spec: &v1::TaskSpec,
    accepted: &v1::SubmitTaskResponse,
) -> Option<String> {
    let mut id = spec.id.clone();
    convert::keys::resolve_task_id(&mut id);
    // Both tasks are in one namespace, which only one of the ids may include.
    let is_own = accepted.id.rsplit('/').next() == id.rsplit('/').next();
    (!is_own && !spec.unique.is_empty()).then(|| {
        let ended = finished_status(accepted).map(|how| format!("; it has ended ({how})"));
        format!(
            "no task was created, because task {} has the same type and unique key{}",
            accepted.id,
            ended.unwrap_or_default()
        )
    })
}

/// Whether a finished task is still in the history database. True if that cannot be determined.
async fn is_in_history(client: &Client, id: &str) -> bool {
    let request = v1::GetTaskRequest { id: id.to_owned(), stale: false };
    let asked = client
        .call(ResendPolicy::Read, async |mut to| to.tasks.get_status(request.clone()).await)
        .await;
    !asked.is_err_and(|failure| failure.code == code::NOT_FOUND)
}

fn finished_note(id: &str, how: &str, known: bool) -> String {
    let remedy = if known {
        format!(
            "run it again with `dtask task retry {id}`, or free its id for a new task with \
             `dtask task delete {id}`"
        )
    } else {
        "the task is not in the history database, so it cannot be retried; use another id, or \
         reuse this one 1 hour after the task ended"
            .to_owned()
    };
    format!(
        "note: task {id} was already submitted and has ended ({how}), so it does not run again\n\
         hint: {remedy}"
    )
}

/// The status of the existing task, if the submit matched one that has finished.
pub(super) fn finished_status(accepted: &v1::SubmitTaskResponse) -> Option<String> {
    let ended = match accepted.status() {
        TaskStatus::Succeeded
        | TaskStatus::Failed
        | TaskStatus::Cancelled
        | TaskStatus::Skipped => !accepted.created,
        TaskStatus::Unspecified
        | TaskStatus::Waiting
        | TaskStatus::Ready
        | TaskStatus::Running
        | TaskStatus::Pending => false,
    };
    ended.then(|| tables::status(accepted.status()))
}
