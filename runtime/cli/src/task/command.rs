//! The subcommands of `dtask task`, with their arguments and help.

use clap::Subcommand;

use super::ListArgs;
use super::runs::{DueArgs, PageArgs};
use super::steps::StepsArgs;
use super::update::UpdateArgs;
use crate::bulk::BulkArgs;
use crate::durable::SendArgs;

/// `dtask task …`
#[derive(Debug, Subcommand)]
pub(crate) enum TaskCommand {
    /// List tasks, newest first
    List(ListArgs),
    /// Show a task's settings and status, and why it is waiting
    #[command(after_help = "Examples:
  dtask task get report -o json")]
    Get {
        /// Task id
        id: String,
        /// Read from one node without consulting the leader. The result may be out of date
        #[arg(long)]
        stale: bool,
    },
    /// List a task's runs, newest first, including skipped ones
    #[command(after_help = "Examples:
  dtask task runs report
  dtask task runs report --from -7d")]
    Runs {
        /// Task id
        id: String,
        #[command(flatten)]
        due: DueArgs,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Show the steps of a workflow run, or the journal of a durable run
    ///
    /// A journal has one line for each call, child and compensation. An event that arrived before
    /// its wait is `buffered`, and `sent early` once a wait has taken it. A wait that was pending
    /// when the run ended is `abandoned`. After `ending`, the run waits only for its children and
    /// compensations. JSON and YAML list every change instead.
    #[command(after_help = "Examples:
  dtask task steps nightly --run 3")]
    Steps(StepsArgs),
    /// Send an event to a durable task
    ///
    /// Prints `delivered` if the run was waiting for the event, `buffered` if a later wait will
    /// take it, or `repeated` if the cluster had already accepted it.
    #[command(after_help = "Examples:
  dtask task send release-7 approval
  dtask task send order-42 payment '{\"amount\":90}' --if-waiting --key payment-42")]
    Send(SendArgs),
    /// List a task's attempts (executions), newest first
    #[command(after_help = "Examples:
  dtask task executions report --run 3")]
    Executions {
        /// Task id
        id: String,
        /// Only attempts of this run number
        #[arg(long, value_name = "N")]
        run: Option<u32>,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Print the log output of an attempt
    ///
    /// For a workflow, prints the status of each step and then the output of its steps. If more
    /// than 20 steps ran, only failed steps are included.
    ///
    /// Each wait of a durable run ends an attempt. On a terminal, all attempts of such a run are
    /// printed, unless you pass --attempt, --follow or another output format.
    #[command(after_help = "Examples:
  dtask task logs -f report
  dtask task logs report --run 3 --attempt 1")]
    Logs {
        /// Task id
        id: String,
        /// Stream the output until the attempt ends. For a durable task, continue with each later
        /// attempt until the run finishes, unless you pass --attempt
        #[arg(short, long)]
        follow: bool,
        /// Run number (default: the latest)
        #[arg(long, value_name = "N")]
        run: Option<u32>,
        /// Attempt number within the run (default: the latest)
        #[arg(long, value_name = "N")]
        attempt: Option<u32>,
        /// Print every attempt of the run, oldest first. With --follow, continue until the run
        /// finishes
        #[arg(long, conflicts_with = "attempt")]
        all_attempts: bool,
    },
    /// Wait for a task to finish
    ///
    /// Exits with status 0 if the task succeeded, 1 if it did not, and 7 if --timeout expires.
    #[command(after_help = "Examples:
  dtask task wait report --timeout 10m")]
    Wait {
        /// Task id
        id: String,
        /// Run number to wait for (default: the latest)
        #[arg(long, value_name = "N")]
        run: Option<u32>,
        /// Stop waiting after this long (default: no limit)
        #[arg(long, value_name = "DURATION")]
        timeout: Option<String>,
    },
    /// Change a task's settings
    ///
    /// Only the options that you pass change; a default applies only if you --reset the field.
    /// Runs that have already started keep their old settings.
    Update(Box<UpdateArgs>),
    /// Pause tasks: stop starting new runs, and let running attempts finish
    #[command(after_help = "Examples:
  dtask task pause report --note 'database migration'
  dtask task pause --recurring --queue mail --dry-run")]
    Pause {
        #[command(flatten)]
        many: BulkArgs,
        /// Reason for the pause, shown with the task
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        note: String,
    },
    /// Resume paused tasks, or reactivate cancelled schedules
    #[command(after_help = "Examples:
  dtask task resume report --missed run
  dtask task resume --queue mail --yes")]
    Resume {
        #[command(flatten)]
        many: BulkArgs,
        /// Policy for fire times that passed during the pause: skip, or run (apply the task's
        /// --misfire policy)
        #[arg(long, value_name = "RULE", default_value = "skip")]
        missed: String,
    },
    /// Cancel tasks or one run, and stop their running attempts
    ///
    /// Without --run, cancelling a schedule also cancels all its future runs. On a terminal, you
    /// are asked to confirm that. Filters select one-off tasks, unless you pass --recurring or
    /// --failing. To empty a queue, use `dtask queue purge`.
    #[command(after_help = "Examples:
  dtask task cancel report --run 3
  dtask task cancel --status pending --type resize")]
    Cancel {
        #[command(flatten)]
        many: BulkArgs,
        /// Cancel only the run with this number
        #[arg(long, value_name = "N")]
        run: Option<u32>,
    },
    /// Start an extra run now, even if the task is paused or has ended
    ///
    /// A one-off task that is not yet due runs now instead of later.
    #[command(after_help = "Examples:
  dtask task trigger report
  dtask task trigger resize --payload '{\"width\":640}' --overlap allow")]
    Trigger {
        /// Task id
        id: String,
        /// Payload for this run only: text, @FILE to read a file, or `-` to read standard input
        #[arg(long, value_name = "TEXT|@FILE|-")]
        payload: Option<String>,
        /// Pass `allow` to start at once instead of waiting for the task's unfinished runs
        #[arg(long, value_name = "RULE")]
        overlap: Option<String>,
    },
    /// Repeat a finished run, with its original fire time
    ///
    /// The new run uses the task's current payload, unless the original run had a payload of its
    /// own. With filters and no --status, only failed tasks are retried.
    ///
    /// A workflow or a durable task reuses the results of the steps that succeeded. A durable run
    /// that has been compensated starts again from its first call. Filters skip steps and children,
    /// and also compensations unless you pass --type.
    #[command(after_help = "Examples:
  dtask task retry report --run 3
  dtask task retry release-7 --from deploy
  dtask task retry --status failed --queue mail --dry-run")]
    Retry {
        #[command(flatten)]
        many: BulkArgs,
        /// Run number to repeat (default: the latest)
        #[arg(long, value_name = "N")]
        run: Option<u32>,
        /// Use this payload instead: text, @FILE to read a file, or `-` to read standard input
        #[arg(long, value_name = "TEXT|@FILE|-")]
        payload: Option<String>,
        /// Also rerun the steps that succeeded. A durable task needs this option or --from to
        /// repeat a successful run, or to use --payload
        #[arg(long)]
        all_steps: bool,
        /// For a durable task, the first call to run again, as named by `dtask task steps`. The
        /// results of earlier calls are reused, and later steps get new idempotency keys. `/failed`
        /// selects the same calls as a plain retry, even if the payload has changed or an effect may
        /// be repeated
        #[arg(long, value_name = "NAME", conflicts_with = "all_steps")]
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        from: Option<String>,
    },
    /// Run a schedule for each of its fire times in a past period
    #[command(after_help = "Examples:
  dtask task backfill report --from -7d --parallel 4
  dtask task backfill report --stop")]
    Backfill {
        /// Task id
        id: String,
        /// Start of the period, which can be relative, such as -7d
        #[arg(
            long,
            value_name = "TIME",
            allow_hyphen_values = true,
            required_unless_present = "stop"
        )]
        from: Option<String>,
        /// End of the period, exclusive (default: now)
        #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
        to: Option<String>,
        /// Maximum number of backfill runs in progress at once
        #[arg(long, value_name = "N", default_value_t = 1)]
        parallel: u32,
        /// Stop the backfill in progress. Runs that it has already created continue
        #[arg(long, conflicts_with_all = ["from", "to", "parallel", "dry_run"])]
        stop: bool,
        /// Count the fire times without running them
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete tasks and free their ids
    ///
    /// Filters select one-off tasks, unless you pass --recurring or --failing. On a terminal, you
    /// are asked to confirm deleting a schedule. `dtask task undelete` brings one back.
    #[command(after_help = "Examples:
  dtask task delete report --cancel
  dtask task delete --status succeeded --created-before -30d")]
    Delete {
        #[command(flatten)]
        many: BulkArgs,
        /// Cancel a running task first. Without this option, a running task is not deleted
        #[arg(long)]
        cancel: bool,
    },
    /// Delete finished tasks and remove their payloads, results, errors and logs from history
    ///
    /// This includes their steps, children, compensations, hooks and notifications, and earlier
    /// tasks with the same ids. It cannot be undone. Filters select one-off tasks, unless you pass
    /// --recurring. They do not find deleted tasks, so erase those by id. Copies remain in backups
    /// and in the nodes' logs until these expire.
    #[command(after_help = "Examples:\n  dtask task erase invoice-42\n  \
        dtask task erase --queue mail --payload-field to=ann@example.com --dry-run")]
    Erase {
        #[command(flatten)]
        many: BulkArgs,
    },
    /// Bring back deleted schedules from the history database
    ///
    /// Each schedule is submitted again with its last settings. It is active even if it was paused
    /// or cancelled, its runs are numbered from 1, and fire times in between are not run. This
    /// works until the id is used again or the schedule's retention expires.
    #[command(after_help = "Examples:
  dtask task undelete report")]
    Undelete {
        /// Ids of deleted schedules
        #[arg(value_name = "ID", required = true)]
        ids: Vec<String>,
    },
}
