//! `dtask dev`, which runs a local development cluster in one process.

use std::path::PathBuf;

use clap::Args;
use dtask_client::api::when;
use dtask_server::dev;
use dtask_server::dev::DevConfig;
use dtask_server::serve::config::KEEP_LOG_BYTES_DEFAULT;

use super::log;
use super::log::LogFormat;
use super::secrets::SecretOptions;
use super::serve::{check_listen, startup_failure, until_signalled};
use super::users::UserOptions;
use super::work::GraceOptions;
use crate::failure::Failure;

/// `dtask dev`
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:
  dtask dev
  dtask dev --nodes 3 --workers 2 --dir /tmp/dtask")]
pub(crate) struct DevArgs {
    /// Number of scheduler nodes, 1 to 7. Additional nodes use the ports after the first node's
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=7)
    )]
    nodes: u32,
    /// Number of workers, 0 to 64
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(0..=64)
    )]
    workers: u32,
    /// Data directory, which is reused on the next start
    #[arg(long, value_name = "DIR", default_value = "./dtask-data")]
    dir: PathBuf,
    /// Disk space for each node's old Raft log files, which `dtask replay` reads. 0 keeps none
    #[arg(long, value_name = "BYTES", default_value_t = KEEP_LOG_BYTES_DEFAULT)]
    keep_log: u64,
    /// HTTP and web UI address of the first node
    #[arg(
        long,
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:7180",
        help_heading = "Network"
    )]
    http: String,
    /// Additional host names to accept in HTTP requests, comma-separated. To prevent DNS rebinding,
    /// a node otherwise accepts only localhost, IP addresses and its advertised names
    #[arg(long, value_name = "HOST", value_delimiter = ',', help_heading = "Network")]
    http_name: Vec<String>,
    /// gRPC address of the first node
    #[arg(
        long,
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:7100",
        help_heading = "Network"
    )]
    grpc: String,
    /// Run tasks of type `http` whose URL starts with one of these comma-separated prefixes
    #[arg(long, value_name = "URL-PREFIX", value_delimiter = ',')]
    allow_http: Vec<dtask_worker::UrlPrefix>,
    #[command(flatten)]
    secrets: SecretOptions,
    #[command(flatten)]
    grace: GraceOptions,
    /// Delete the data of an earlier `dtask dev` in --dir before starting
    #[arg(long)]
    fresh: bool,
    /// Log level: error, warn, info or debug
    #[arg(long, env = "DTASK_LOG", value_name = "FILTER", default_value = "warn")]
    log: String,
    /// Serve every user and allow non-loopback addresses, without TLS or authentication
    #[arg(long, help_heading = "Network")]
    insecure: bool,
    #[command(flatten)]
    users: UserOptions,
    /// Stop the clock at this time. Each line on standard input, such as 90s, advances it, and
    /// the process exits when standard input closes. With existing data, it starts no earlier than
    /// the last change. The SDKs' test kits use this option
    #[arg(long, value_name = "TIME")]
    clock: Option<String>,
}

impl DevArgs {
    /// Runs the cluster until a signal stops it.
    pub(crate) fn run(self) -> Result<(), Failure> {
        check_listen("--grpc", &self.grpc, self.insecure)?;
        check_listen("--http", &self.http, self.insecure)?;
        log::start_at(&self.log, LogFormat::Text)?;
        let clock = self.clock.map(|text| when::parse_query_time("--clock", &text, when::now()));
        let config = DevConfig {
            nodes: self.nodes,
            workers: self.workers,
            dir: self.dir,
            keep_log_bytes: self.keep_log,
            grpc: self.grpc,
            http: self.http,
            http_names: self.http_name,
            fresh: self.fresh,
            clock: clock.transpose()?,
            allow_http: self.allow_http,
            secrets: self.secrets.parse()?,
            grace: self.grace.parse()?,
            insecure: self.insecure,
            allowed_users: self.users.parse(self.insecure)?,
            watchdog: Some(dtask_client::platform::own_program().map_err(startup_failure)?),
            program: std::env::args().next().unwrap_or_else(|| "dtask".to_owned()),
        };
        super::note_if_unoptimized();
        until_signalled(|shutdown| dev::run(config, shutdown))
    }
}
