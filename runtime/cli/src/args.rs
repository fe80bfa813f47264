//! The top-level command line: the list of commands, and the options from `global_options`.

use std::path::PathBuf;

use clap::{Parser, Subcommand};

use super::cluster::{admin, token};
use super::config_as_code::{apply, export};
use super::global_options::GlobalOptions;
use super::overview::{audit, errors, fires, recent_runs, stats, troubles};
use super::process::{bench, dev, serve, work};
use super::task::{run, runs, submit};
use super::{cluster, cron, import, task};

/// DTask is a distributed task scheduler. It runs commands and handlers on your workers: now, at a
/// given time or on a cron schedule
#[derive(Debug, Parser)]
#[command(
    name = "dtask",
    version,
    arg_required_else_help = false,
    subcommand_required = true,
    propagate_version = true,
    after_help = "Examples:
  dtask dev                 # start a local cluster with one worker
  dtask run -- echo hello   # in another terminal: run a command on the worker
  dtask submit --cron '30 2 * * 1-5' --timezone Europe/Paris -- ./report.sh
  dtask task list"
)]
pub(crate) struct CommandLine {
    #[command(flatten)]
    pub shared: GlobalOptions,
    /// The command.
    #[command(subcommand)]
    pub command: Command,
}

/// The commands, in the order of the help, which starts with those in daily use. `help::GROUPS`
/// names the first command of each group.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Submit a one-off or recurring task and print its id
    Submit(submit::SubmitArgs),
    /// Run a command on a worker and stream its output
    ///
    /// Exits with the command's exit code, or with 124 if the command timed out, 125 if DTask could
    /// not run it to completion, and 123 if it succeeded but output was lost or repeated. Ctrl-C
    /// cancels the task.
    Run(run::RunArgs),
    /// Inspect, update, pause, cancel, retry and delete tasks
    #[command(
        subcommand,
        after_help = "Examples:
  dtask task list --status failed
  dtask task get report
  dtask task logs -f report
  dtask task retry report"
    )]
    Task(task::TaskCommand),
    /// Create or update tasks and calendars from YAML or JSON files
    Apply(apply::ApplyArgs),
    /// Export tasks and calendars as YAML for `dtask apply`
    Export(export::ExportArgs),
    /// List, inspect, limit, pause and resume queues
    #[command(
        subcommand,
        after_help = "Examples:
  dtask queue list
  dtask queue limit reports --concurrency 5
  dtask queue pause mail --note 'the relay is down'"
    )]
    Queue(admin::QueueCommand),
    /// List and drain workers
    #[command(
        subcommand,
        after_help = "Examples:
  dtask worker list
  dtask worker drain w1 --wait"
    )]
    Worker(admin::WorkerCommand),

    /// List current problems and their fixes; exit with status 4 if any
    Troubles(troubles::TroublesArgs),
    /// Explain why a run waited, was skipped or does not exist
    Why(crate::why::WhyArgs),
    /// List failed attempts, grouped by error message
    Errors(errors::ErrorsArgs),
    /// List the attempts (executions) of all tasks, newest first
    Executions(runs::ExecutionsArgs),
    /// List the failed, skipped and cancelled runs of all schedules
    Runs(recent_runs::RunsArgs),
    /// List the upcoming fire times (scheduled starts) of all tasks
    Fires(fires::FiresArgs),
    /// Count the finished attempts and skipped runs in each time interval
    Stats(stats::StatsArgs),
    /// Show who changed tasks, queues and access tokens, and what changed
    Audit(audit::AuditArgs),
    /// Simulate the coming days to predict late runs, skips and queue depths
    ///
    /// Runs the scheduler in virtual time, with durations from the cluster's history or from a
    /// model file. It changes nothing in the cluster. Exits with status 1 if a limit of --fail-on
    /// is exceeded.
    Forecast(Box<crate::forecast::ForecastArgs>),
    /// Verify a node's kept log, or show or back up a past state
    ///
    /// Applies the log in a data directory again, without a cluster and without changing the
    /// directory. Exits with status 1 if this version computes another state or other fire times
    /// than the log has, and with 2 if the log is damaged or does not cover --at.
    Replay(crate::replay::ReplayArgs),

    /// Start a local cluster with workers, for development
    ///
    /// Runs the scheduler nodes, the workers, the web UI and an SQLite history database in one
    /// process. Only your user and root can use it. The workers run any command that is submitted.
    Dev(dev::DevArgs),
    /// Start a scheduler node
    Serve(serve::ServeArgs),
    /// Start a worker
    ///
    /// A worker needs at least one of --handler, --allow-exec and --allow-http.
    Work(work::WorkArgs),

    /// Manage the cluster: status, membership, backups and keys
    #[command(
        subcommand,
        after_help = "Examples:
  dtask cluster status
  dtask cluster doctor
  dtask cluster backup nightly.dtask"
    )]
    Cluster(cluster::ClusterCommand),
    /// Manage the access tokens of a secured cluster
    #[command(
        subcommand,
        after_help = "Examples:
  dtask token create ci --role submit --expires 90d --out ci.access
  dtask token list
  dtask token revoke ci"
    )]
    Token(token::TokenCommand),
    /// Log in with single sign-on, or log out
    ///
    /// Opens your identity provider's login page in a browser, or exchanges a workload's JWT. Later
    /// commands use the session until it expires, unless you give them other credentials. Pass
    /// --namespace to choose among your namespaces.
    Login(crate::login::LoginArgs),

    /// Check cron expressions, and compare time zone rules before an upgrade
    #[command(
        subcommand,
        after_help = "Examples:
  dtask cron explain '30 2 * * 1-5'
  dtask cron next '30 2 * * *' --timezone Europe/Paris --count 3"
    )]
    Cron(cron::CronCommand),
    /// List, inspect, import and delete business calendars
    #[command(
        subcommand,
        after_help = "Examples:
  dtask calendar import bank holidays.ics > bank.yaml
  dtask apply -f bank.yaml
  dtask calendar get bank"
    )]
    Calendar(crate::calendars::CalendarCommand),
    /// Convert crontab, Dkron or Kubernetes jobs to task files
    #[command(
        subcommand,
        after_help = "Examples:
  crontab -l | dtask import crontab - > schedules.yaml
  dtask apply -f schedules.yaml --dry-run"
    )]
    Import(import::ImportCommand),
    /// Record steps and wait inside a durable script
    ///
    /// These commands work in a task that was submitted with --durable. A wait kills the script and
    /// frees its slot. The script later runs again from its start, and each call that has finished
    /// returns its recorded result. Put everything that has an effect, or whose result can change,
    /// in a step. Calls must not overlap or occur inside a step.
    #[command(
        subcommand,
        after_help = "Examples:
  dtask submit --durable --id release-7 -- ./release.sh

In release.sh:
  image=$(dtask flow step build -- ./build.sh)
  dtask flow event approval --timeout 1d || exit
  dtask flow step deploy -- ./deploy.sh \"$image\""
    )]
    Flow(crate::durable::FlowCommand),

    /// Measure a cluster's throughput and latency with no-op tasks
    Bench(bench::BenchArgs),
    /// Inspect the configuration
    #[command(
        subcommand,
        after_help = "Examples:
  dtask config print"
    )]
    Config(ConfigCommand),
    /// Print a shell completion script
    ///
    /// In bash, zsh and fish, the script also completes task ids and the names of queues, workers
    /// and calendars by querying the cluster.
    #[command(after_help = "Examples:
  dtask completions bash > /etc/bash_completion.d/dtask")]
    Completions {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Write the manual pages to a directory
    #[command(after_help = "Examples:
  dtask man ~/.local/share/man/man1")]
    Man {
        /// Directory for the pages, which is created if it does not exist
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
}

/// `dtask config …`
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print every configurable option with its value and the source of that value
    #[command(after_help = "Examples:
  DTASK_SLOTS=4 dtask config print")]
    Print,
}
