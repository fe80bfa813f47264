//! `dtask serve`, which runs a scheduler node, and helpers for the other long-running commands.

use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::time::Duration;

use clap::Args;
use dtask_client::address;
use dtask_client::credentials::node::CredentialSource;
use dtask_core::id::NodeId;
use dtask_core::leader::HistoryPacing;
use dtask_core::limits;
use dtask_core::member::LEVEL_FLOOR;
use dtask_history::PostgresUrl;
use dtask_server::serve::config::{
    DEFAULT_GRPC_PORT, DEFAULT_HTTP_PORT, KEEP_LOG_BYTES_DEFAULT, ThreadLayout,
};
use dtask_server::serve::{self, HistoryChoice, Listen, LostDirectory, ServeConfig, ServeError};
use rustix::fs::Mode;

use super::log::{self, LogOptions};
use super::users::UserOptions;
use crate::failure::{Failure, code};
use crate::signals::Signals;

/// `dtask serve`
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:
  # Node 1 of a new three-node cluster on this machine
  dtask serve --id 1 --data ./node1 --history sqlite:./history.db \\
    --grpc 127.0.0.1:7101 --http 127.0.0.1:7181 \\
    --peer 1=127.0.0.1:7101,2=127.0.0.1:7102,3=127.0.0.1:7103
  # Add a node to that cluster
  dtask serve --data ./node4 --history sqlite:./history.db \\
    --grpc 127.0.0.1:7104 --http 127.0.0.1:7184 --join 127.0.0.1:7101")]
pub(crate) struct ServeArgs {
    /// Node id, 1 or higher and never reused. Required to form a new cluster. A node that joins
    /// with --join is assigned an id
    #[arg(
        long,
        env = "DTASK_ID",
        value_name = "N",
        value_parser = clap::value_parser!(u64).range(1..),
        help_heading = "Cluster"
    )]
    id: Option<u64>,
    /// Derive the node id from a Kubernetes StatefulSet pod name: the id is the ordinal at the end
    /// of the name plus 1, so `dtask-0` is node 1
    #[arg(
        long,
        env = "DTASK_ID_FROM_POD",
        value_name = "NAME",
        value_parser = id_of_pod,
        conflicts_with = "id",
        help_heading = "Cluster"
    )]
    id_from_pod: Option<u64>,
    /// Data directory for the Raft log and snapshots
    #[arg(long, env = "DTASK_DATA", value_name = "DIR", help_heading = "Cluster")]
    data: PathBuf,
    /// Disk space for old Raft log files, which `dtask replay` reads. They include the payloads of
    /// deleted tasks. 0 keeps none
    #[arg(
        long,
        env = "DTASK_KEEP_LOG",
        value_name = "BYTES",
        default_value_t = KEEP_LOG_BYTES_DEFAULT,
        help_heading = "Cluster"
    )]
    keep_log: u64,
    /// gRPC listen address for other nodes, workers and clients
    #[arg(
        long,
        env = "DTASK_GRPC",
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:7100",
        help_heading = "Network"
    )]
    grpc: String,
    /// Listen address for the HTTP API, the web UI and metrics
    #[arg(
        long,
        env = "DTASK_HTTP",
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:7180",
        help_heading = "Network"
    )]
    http: String,
    /// Ids and gRPC addresses of all initial nodes, including this one, comma-separated. Required
    /// to form a new cluster
    #[arg(
        long,
        env = "DTASK_PEER",
        value_name = "ID=HOST:PORT",
        value_delimiter = ',',
        help_heading = "Cluster"
    )]
    peer: Vec<String>,
    /// Join an existing cluster through these comma-separated gRPC addresses. Used only when the
    /// data directory is empty
    #[arg(
        long,
        env = "DTASK_JOIN",
        value_name = "HOST:PORT",
        value_delimiter = ',',
        help_heading = "Cluster"
    )]
    join: Vec<String>,
    /// If the data directory is empty and the cluster still lists a member at this node's address,
    /// join under a new id and remove that member. Requires a quorum of the other nodes
    #[arg(
        long,
        env = "DTASK_AUTO_REPLACE",
        value_parser = clap::builder::BoolishValueParser::new(),
        help_heading = "Cluster"
    )]
    auto_replace: bool,
    /// gRPC address at which others reach this node (default: this node's --peer address, or else
    /// --grpc)
    #[arg(long, env = "DTASK_ADVERTISE_GRPC", value_name = "HOST:PORT", help_heading = "Network")]
    advertise_grpc: Option<String>,
    /// HTTP address at which others reach this node (default: --http)
    #[arg(long, env = "DTASK_ADVERTISE_HTTP", value_name = "HOST:PORT", help_heading = "Network")]
    advertise_http: Option<String>,
    /// Additional host names to accept in HTTP requests, comma-separated. To prevent DNS rebinding,
    /// a node otherwise accepts only localhost, IP addresses and its advertised names
    #[arg(
        long,
        env = "DTASK_HTTP_NAME",
        value_name = "HOST",
        value_delimiter = ',',
        help_heading = "Network"
    )]
    http_name: Vec<String>,
    /// Number of threads that serve clients and workers, from 1 to 64 (default: the number of CPU
    /// cores minus 3, at least 1 and at most 16)
    #[arg(
        long,
        env = "DTASK_IO_THREADS",
        value_name = "N",
        value_parser = clap::value_parser!(u8).range(1..=64),
        help_heading = "Network"
    )]
    io_threads: Option<u8>,
    /// Database that stores finished tasks, runs and attempts: `sqlite:PATH`,
    /// `postgres://USER@HOST:PORT/DATABASE` or `none`. Required for a cluster of several nodes
    /// (default: SQLite, in `history.db` in the data directory)
    #[arg(
        long,
        env = "DTASK_HISTORY",
        hide_env_values = true,
        value_name = "URL",
        conflicts_with = "history_file",
        help_heading = "History database"
    )]
    history: Option<String>,
    /// Read the --history URL from this file, which keeps its password out of the process list
    #[arg(
        long,
        env = "DTASK_HISTORY_FILE",
        value_name = "FILE",
        help_heading = "History database"
    )]
    history_file: Option<PathBuf>,
    /// Memory limit for changes that are not yet written to the history database. Above 75% of it,
    /// new tasks are rejected
    #[arg(
        long,
        env = "DTASK_HISTORY_MEMORY",
        value_name = "BYTES",
        default_value_t = limits::OUTBOX_BYTES_MAX,
        value_parser = clap::value_parser!(u64).range(limits::OUTBOX_BYTES_MIN..),
        help_heading = "History database"
    )]
    history_memory: u64,
    /// How long a busy leader may delay history writes, so that a short task is written only once.
    /// At most 5s; 0s turns the delay off
    #[arg(
        long,
        env = "DTASK_HISTORY_DELAY",
        value_name = "DURATION",
        default_value = "5s",
        value_parser = parse_history_delay,
        help_heading = "History database"
    )]
    history_delay: Duration,
    /// Hold the cluster at this feature level (at least 4) during an upgrade, so that you can still
    /// roll back. Restart without it to let the level rise
    #[arg(
        long,
        env = "DTASK_MAX_LEVEL",
        value_name = "N",
        value_parser = parse_max_level,
        help_heading = "Cluster"
    )]
    max_level: Option<u32>,
    /// Your own PEM certificate to present to browsers and API clients of a secured cluster. It is
    /// reloaded when the file changes
    #[arg(
        long,
        env = "DTASK_TLS_CERT",
        value_name = "FILE",
        requires = "tls_key",
        help_heading = "Security"
    )]
    tls_cert: Option<PathBuf>,
    /// PEM private key for --tls-cert
    #[arg(
        long,
        env = "DTASK_TLS_KEY",
        value_name = "FILE",
        requires = "tls_cert",
        help_heading = "Security"
    )]
    tls_key: Option<PathBuf>,
    /// TOML file with the identity providers and rules for single sign-on. Use the same file on
    /// every node
    #[arg(long, env = "DTASK_SSO", value_name = "FILE", help_heading = "Security")]
    sso: Option<PathBuf>,
    /// Serve every user and allow non-loopback addresses, without TLS or authentication
    #[arg(
        long,
        env = "DTASK_INSECURE",
        value_parser = clap::builder::BoolishValueParser::new(),
        help_heading = "Security"
    )]
    insecure: bool,
    #[command(flatten)]
    users: UserOptions,
    #[command(flatten)]
    log: LogOptions,
    /// For tests: minimum size of the Raft log before a snapshot is taken
    #[arg(long, value_name = "BYTES", hide = true)]
    snapshot_log_bytes_min: Option<u64>,
}

impl ServeArgs {
    /// Runs the node until a signal stops it.
    pub(crate) fn run(self, proof: Option<CredentialSource>) -> Result<(), Failure> {
        log::start(&self.log)?;
        set_private_umask();
        let config = || self.clone().config(proof.clone());
        let first = config()?;
        let users = self.users.parse(self.insecure || proof.is_some())?;
        let lost = if self.auto_replace { LostDirectory::Replace } else { LostDirectory::Refuse };
        until_signalled(async |mut shutdown| {
            let mut next = first;
            loop {
                match serve::run(next, &users, lost, &mut shutdown).await {
                    Err(ServeError::LeftOut) => next = config().map_err(|_| ServeError::LeftOut)?,
                    result => return result,
                }
            }
        })
    }

    fn config(self, credentials: Option<CredentialSource>) -> Result<ServeConfig, Failure> {
        let id = self.id.or(self.id_from_pod);
        // An existing data directory already records the node's id and peers.
        let is_known = !self.join.is_empty() || serve::is_known(&self.data);
        if !is_known && (id.is_none() || self.peer.is_empty()) {
            let missing = if id.is_none() { "--id N" } else { "--peer ID=HOST:PORT" };
            return Err(Failure::usage(format!("{missing} is required to form a new cluster")).hint(
                "pass --id and a --peer for every node, including this one; to join an existing \
                 cluster, pass --join HOST:PORT instead",
            ));
        }
        let allow_remote = self.insecure || credentials.is_some();
        check_listen("--grpc", &self.grpc, allow_remote)?;
        check_listen("--http", &self.http, allow_remote)?;
        let history = history_option(self.history_file.as_deref(), self.history.as_deref())?;
        let io_threads = self.io_threads.and_then(|count| NonZeroUsize::new(count.into()));
        let threads = ThreadLayout::for_this_machine(io_threads);
        Ok(ServeConfig {
            id: NodeId(id.unwrap_or_default()),
            data: self.data,
            keep_log_bytes: self.keep_log,
            join: self.join,
            peers: self.peer.iter().map(|text| parse_peer(text)).collect::<Result<_, _>>()?,
            grpc: Listen::Address(self.grpc),
            http: Listen::Address(self.http),
            advertise_grpc: self.advertise_grpc,
            advertise_http: self.advertise_http,
            http_names: self.http_name,
            connections_max: serve::config::connection_limit(1, threads.extra_files())
                .map_err(failure)?,
            threads,
            history,
            outbox_bytes_max: self.history_memory,
            history_delay: Some(self.history_delay),
            max_level: self.max_level,
            credentials,
            own_certificate: self.tls_cert.zip(self.tls_key),
            sso: self.sso,
            insecure: self.insecure,
            snapshot_log_bytes_min: self.snapshot_log_bytes_min,
        })
    }
}

fn parse_max_level(text: &str) -> Result<u32, String> {
    text.parse().ok().filter(|level| *level >= LEVEL_FLOOR).ok_or_else(|| {
        format!(
            "must be a number of at least {LEVEL_FLOOR}, because this release does not run a \
             cluster at a lower feature level; first let the old release reach that level, or \
             stop all nodes, copy their data directories and start them without --max-level"
        )
    })
}

fn parse_history_delay(text: &str) -> Result<Duration, String> {
    let millis = u64::try_from(dtask_proto::json::duration::parse(text)?).ok();
    let max = HistoryPacing::DELAY_MAX;
    let delay = millis.map(Duration::from_millis).filter(|delay| *delay <= max);
    delay.ok_or_else(|| format!("must be between 0s and {}s", max.as_secs()))
}

/// Makes new files private to the user, because a data directory contains task payloads.
pub(crate) fn set_private_umask() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// A future that resolves when the process is asked to stop.
pub(crate) type Shutdown = Pin<Box<dyn Future<Output = ()>>>;

/// Runs a server. The first signal starts a graceful shutdown, and a second one exits immediately.
pub(crate) fn until_signalled<F: Future<Output = Result<(), ServeError>>>(
    server: impl FnOnce(Shutdown) -> F,
) -> Result<(), Failure> {
    dtask_client::this_thread::run(async {
        let mut signals = Signals::new().map_err(startup_failure)?;
        let (stop, stopping) = tokio::sync::oneshot::channel::<()>();
        let server = server(Box::pin(async {
            let _asked_or_gone = stopping.await;
        }));
        tokio::pin!(server);
        tokio::select! {
            biased;
            result = &mut server => return result.map_err(failure),
            _ = signals.next() => {}
        }
        let _gone = stop.send(());
        tokio::select! {
            biased;
            result = server => result.map_err(failure),
            signal = signals.next() => Err(Failure::quiet(code::SIGNAL + signal)),
        }
    })
    .map_err(startup_failure)?
}

/// The failure for an OS error at startup, such as a lack of threads. A restart may help.
pub(crate) fn startup_failure(error: std::io::Error) -> Failure {
    failure(ServeError::Start(error))
}

fn failure(error: ServeError) -> Failure {
    Failure::new(error.exit_code(), error.to_string())
}

/// The node id of the StatefulSet pod `NAME-ORDINAL`.
fn id_of_pod(name: &str) -> Result<u64, &'static str> {
    let ordinal = name.rsplit_once('-').and_then(|(_, ordinal)| ordinal.parse::<u32>().ok());
    let id = ordinal.map(|ordinal| u64::from(ordinal) + 1);
    id.ok_or("expected the name of a StatefulSet pod, which ends with its ordinal, such as dtask-0")
}

fn parse_peer(text: &str) -> Result<(NodeId, String), Failure> {
    let parts = text.split_once('=').and_then(|(id, address)| Some((id.parse().ok()?, address)));
    match parts {
        Some((id, address)) => Ok((NodeId(id), address.to_owned())),
        None => Err(Failure::usage(format!("--peer: invalid value `{text}`"))
            .hint("use ID=HOST:PORT, such as 2=127.0.0.1:7102")),
    }
}

pub(crate) fn history_option(
    file: Option<&Path>,
    url: Option<&str>,
) -> Result<HistoryChoice, Failure> {
    match (file, url) {
        (Some(path), _) => history("--history-file", &read_url(path)?),
        (None, Some(url)) => history("--history", url),
        (None, None) => Ok(HistoryChoice::Unspecified),
    }
}

fn history(option: &str, url: &str) -> Result<HistoryChoice, Failure> {
    let hint = "use sqlite:PATH, postgres://USER@HOST:PORT/DATABASE or none";
    if PostgresUrl::has_scheme(url) {
        // The error does not repeat the URL, which may hold a password.
        let url = url.parse::<PostgresUrl>();
        return url
            .map(HistoryChoice::Postgres)
            .map_err(|error| Failure::usage(format!("{option}: {error}")).hint(hint));
    }
    match url.split_once(':') {
        Some(("sqlite", path)) if !path.is_empty() => Ok(HistoryChoice::Sqlite(path.into())),
        None if url == "none" => Ok(HistoryChoice::None),
        // The error does not repeat the URL, which may hold a password.
        Some((scheme, _)) if !scheme.contains('=') => {
            Err(Failure::usage(format!("{option}: unsupported database scheme `{scheme}:`"))
                .hint(hint))
        }
        Some(_) | None => Err(Failure::usage(format!("{option}: invalid database URL")).hint(hint)),
    }
}

/// The size limit of a file that holds one URL or secret.
pub(super) const SECRET_FILE_BYTES_MAX: usize = 1 << 20;

/// Reads the URL of a history database from a file.
pub(crate) fn read_url(path: &Path) -> Result<String, Failure> {
    let text = crate::files::input::read_text_up_to(path, SECRET_FILE_BYTES_MAX)
        .map_err(|why| Failure::usage(format!("--history-file: {why}")))?;
    Ok(text.trim().to_owned())
}

/// Checks that an address has the form `HOST:PORT`. The hint suggests `port` as the port.
pub(crate) fn check_address(option: &str, given: &str, port: u16) -> Result<(), Failure> {
    if address::is_valid(given) {
        return Ok(());
    }
    let meant = address::suggest(given, port);
    Err(Failure::usage(format!("{option}: invalid address `{given}`"))
        .hint(format!("use HOST:PORT, such as {meant}")))
}

/// Checks a listen address. It must be a loopback address unless `allow_remote` is set.
pub(crate) fn check_listen(option: &str, address: &str, allow_remote: bool) -> Result<(), Failure> {
    check_address(
        option,
        address,
        if option == "--http" { DEFAULT_HTTP_PORT } else { DEFAULT_GRPC_PORT },
    )?;
    let host = address.rsplit_once(':').map_or("", |(host, _)| host);
    let ip = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    let local = ip.map_or(host == "localhost", |ip| ip.is_loopback());
    if local || allow_remote {
        return Ok(());
    }
    let why = format!(
        "{option}: {address} is reachable from other machines, and authentication is not enabled"
    );
    Err(Failure::usage(why).hint(
        "listen on 127.0.0.1, or pass --insecure; to enable authentication, create a key with \
         `dtask cluster key FILE` and run `dtask serve` with --cluster-key FILE",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_id_is_its_ordinal_plus_one() {
        assert_eq!(id_of_pod("dtask-0"), Ok(1));
        assert_eq!(id_of_pod("team-2-dtask-10"), Ok(11));
        for name in ["", "3", "dtask", "dtask-", "dtask-5d9c7-x2k4q", "$(POD_NAME)"] {
            assert!(id_of_pod(name).is_err(), "{name}");
        }
    }
}
