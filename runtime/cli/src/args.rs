//! The command line as a whole: what every command takes, and which commands there are.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use super::cluster::{admin, token};
use super::git::{apply, export};
use super::overview::{audit, errors, fires, lately, stats, troubles};
use super::process::{bench, dev, serve, work};
use super::show::out::Format;
use super::task::{run, runs, submit};
use super::{cluster, cron, import, task};

/// A distributed task scheduler: run this now, at nine, or every weekday at 02:30 in Paris, on
/// one of your workers, through crashes and deployments.
#[derive(Debug, Parser)]
#[command(
    name = "dtask",
    version,
    arg_required_else_help = false,
    subcommand_required = true,
    propagate_version = true,
    after_help = "Examples:\n  dtask dev                               # everything on this machine\n  dtask run -- echo hello                 # run a command on a worker\n  dtask submit --cron '30 2 * * 1-5' --timezone Europe/Paris -- ./report.sh\n  dtask task list"
)]
pub(crate) struct Line {
    /// What every command takes.
    #[command(flatten)]
    pub shared: Shared,
    /// The command.
    #[command(subcommand)]
    pub command: Command,
}

/// What every command takes.
#[derive(Args, Clone, Debug)]
pub(crate) struct Shared {
    /// Scheduler nodes to ask (gRPC), separated by commas
    #[arg(
        long,
        env = "DTASK_SERVER",
        global = true,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        default_value = "127.0.0.1:7100",
        help_heading = "Shared options"
    )]
    pub server: Vec<String>,
    /// What opens a closed cluster: its nodes, its certificates and a token, as `dtask token create`
    /// writes them
    #[arg(
        long,
        env = "DTASK_ACCESS",
        global = true,
        value_name = "FILE",
        help_heading = "Shared options"
    )]
    pub access: Option<PathBuf>,
    /// Where ids, queues and request ids are meant; that of the token by default
    #[arg(
        long,
        env = "DTASK_NAMESPACE",
        global = true,
        value_name = "NAME",
        help_heading = "Shared options"
    )]
    pub namespace: Option<String>,
    /// Ask a node of this machine as its administrator: its data directory, or the admin.sock there
    #[arg(
        long,
        env = "DTASK_SOCKET",
        global = true,
        value_name = "PATH",
        help_heading = "Shared options"
    )]
    pub socket: Option<PathBuf>,
    /// The cluster's key: closes a node's door, and opens every other; for schedulers and those who
    /// manage them
    #[arg(
        long,
        env = "DTASK_CLUSTER_KEY",
        global = true,
        value_name = "FILE",
        help_heading = "Shared options"
    )]
    pub cluster_key: Option<PathBuf>,
    /// In place of --cluster-key: a certificate for node.dtask.internal by your own authority, as PEM
    #[arg(
        long,
        env = "DTASK_NODE_CERT",
        global = true,
        value_name = "FILE",
        help_heading = "Shared options"
    )]
    pub node_cert: Option<PathBuf>,
    /// The key of --node-cert
    #[arg(
        long,
        env = "DTASK_NODE_KEY",
        global = true,
        value_name = "FILE",
        help_heading = "Shared options"
    )]
    pub node_key: Option<PathBuf>,
    /// The authorities that sign --node-cert, as PEM
    #[arg(
        long,
        env = "DTASK_NODE_CA",
        global = true,
        value_name = "FILE",
        help_heading = "Shared options"
    )]
    pub node_ca: Option<PathBuf>,
    /// How to print
    #[arg(
        short,
        long,
        env = "DTASK_OUTPUT",
        global = true,
        value_name = "FORMAT",
        value_enum,
        default_value = "table",
        help_heading = "Shared options"
    )]
    pub output: Format,
    /// Read options from this file instead of ./dtask.toml
    #[arg(
        long,
        env = "DTASK_CONFIG",
        global = true,
        value_name = "FILE",
        help_heading = "Shared options"
    )]
    pub config: Option<PathBuf>,
}

/// Verbs start processes, nouns manage things.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run schedulers, workers and history on this machine, in one process
    Dev(dev::DevArgs),
    /// Run one scheduler node
    Serve(serve::ServeArgs),
    /// Run a worker
    Work(work::WorkArgs),
    /// Run a command on a worker: stream its output, exit with its exit code
    Run(run::RunArgs),
    /// Submit a task and print its id
    Submit(submit::SubmitArgs),
    /// Look at tasks, wait for them, change them, stop them
    #[command(subcommand)]
    Task(task::TaskCommand),
    /// Make the cluster's tasks what files say
    Apply(apply::ApplyArgs),
    /// Write the cluster's tasks as files
    Export(export::ExportArgs),
    /// Write what another scheduler has as files
    #[command(subcommand)]
    Import(import::ImportCommand),
    /// List attempts over all tasks: what ran last night, and how it ended
    Executions(runs::ExecutionsArgs),
    /// List what goes wrong, with what to do about it; exit code 4 when anything does
    Troubles(troubles::TroublesArgs),
    /// List what runs next, over all tasks
    Fires(fires::FiresArgs),
    /// List what was skipped, failed or was cancelled lately, over all schedules
    Runs(lately::RunsArgs),
    /// List failures by their error, over all tasks
    Errors(errors::ErrorsArgs),
    /// List who did what, where tokens are asked for
    Audit(audit::AuditArgs),
    /// Show how much ended, hour by hour
    Stats(stats::StatsArgs),
    /// Look at queues, and stop them for a while
    #[command(subcommand)]
    Queue(admin::QueueCommand),
    /// Look at workers
    #[command(subcommand)]
    Worker(admin::WorkerCommand),
    /// Look at the cluster, and stop it for a while
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Say who may come in to a closed cluster
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Try cron expressions, offline
    #[command(subcommand)]
    Cron(cron::CronCommand),
    /// Measure a cluster under load
    Bench(bench::BenchArgs),
    /// Look at the configuration
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Print a completion script for a shell; in bash, zsh and fish it completes ids and names, too
    #[command(after_help = "Example:\n  dtask completions bash > /etc/bash_completion.d/dtask")]
    Completions {
        /// Which shell
        shell: clap_complete::Shell,
    },
}

/// `dtask config …`
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print every option that can be configured, its value, and where the value came from
    #[command(after_help = "Example:\n  DTASK_SLOTS=4 dtask config print")]
    Print,
}
