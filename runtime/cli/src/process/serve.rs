//! `dtask serve`: its options, and a node's life as a process.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;

use clap::Args;
use dtask_core::id::NodeId;
use dtask_core::limits;
use dtask_process::serve::config::{GRPC, HTTP};
use dtask_process::serve::{self, HistoryChoice, Listen, ServeConfig, ServeError};
use dtask_runtime::address;
use dtask_runtime::door::proof::Proof;
use dtask_runtime::history::PostgresUrl;
use rustix::fs::Mode;

use super::log::{self, LogOptions};
use crate::fail::{Failure, code};
use crate::signals::Signals;

/// `dtask serve`
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Example (one of three nodes; --peer names all of them, itself too):\n  dtask serve --id 1 --data ./node1 --grpc 127.0.0.1:7101 --http 127.0.0.1:7181 \\\n    --peer 1=127.0.0.1:7101 --peer 2=127.0.0.1:7102 --peer 3=127.0.0.1:7103 \\\n    --history sqlite:./history.db"
)]
pub(crate) struct ServeArgs {
    /// This node's number, never 0 and never used twice; one that joins is given its own
    #[arg(long, env = "DTASK_ID", value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    id: Option<u64>,
    /// Where this node keeps its log and its snapshots
    #[arg(long, env = "DTASK_DATA", value_name = "DIR")]
    data: PathBuf,
    /// Where to listen for peers, workers and clients (gRPC)
    #[arg(long, env = "DTASK_GRPC", value_name = "HOST:PORT", default_value = "127.0.0.1:7100")]
    grpc: String,
    /// Where to listen for HTTP
    #[arg(long, env = "DTASK_HTTP", value_name = "HOST:PORT", default_value = "127.0.0.1:7180")]
    http: String,
    /// A node that the cluster is formed of; name all of them, this node too
    #[arg(long, env = "DTASK_PEER", value_name = "ID=HOST:PORT", value_delimiter = ',')]
    peer: Vec<String>,
    /// A node of the cluster that this one is to join, if its directory is empty; best name several
    #[arg(long, env = "DTASK_JOIN", value_name = "HOST:PORT", value_delimiter = ',')]
    join: Vec<String>,
    /// The gRPC address that others reach this node by, if it is not --grpc
    #[arg(long, env = "DTASK_ADVERTISE_GRPC", value_name = "HOST:PORT")]
    advertise_grpc: Option<String>,
    /// The HTTP address that others reach this node by, if it is not --http
    #[arg(long, env = "DTASK_ADVERTISE_HTTP", value_name = "HOST:PORT")]
    advertise_http: Option<String>,
    /// A further host name by which callers reach this node's HTTP; others than localhost, IP addresses
    /// and advertised names are refused, lest a web page come in by a name of its own
    #[arg(long, env = "DTASK_HTTP_NAME", value_name = "HOST", value_delimiter = ',')]
    http_name: Vec<String>,
    /// The history database: sqlite:PATH, postgres://USER@HOST:PORT/DATABASE, or none, as without it
    #[arg(
        long,
        env = "DTASK_HISTORY",
        hide_env_values = true,
        value_name = "URL",
        conflicts_with = "history_file"
    )]
    history: Option<String>,
    /// A file that holds the URL of the history database (and so keeps its password out of `ps`)
    #[arg(long, env = "DTASK_HISTORY_FILE", value_name = "FILE")]
    history_file: Option<PathBuf>,
    /// How many bytes may wait in memory for the history database; above three quarters of them new
    /// tasks are refused
    #[arg(
        long,
        env = "DTASK_HISTORY_MEMORY",
        value_name = "BYTES",
        default_value_t = limits::OUTBOX_BYTES_MAX,
        value_parser = clap::value_parser!(u64).range(limits::OUTBOX_BYTES_MIN..)
    )]
    history_memory: u64,
    /// Hold the cluster at this feature level during an upgrade, so that you can still roll back.
    /// Restart without it to let the level rise
    #[arg(long, env = "DTASK_MAX_LEVEL", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_level: Option<u32>,
    /// A certificate of your own for browsers and other programs, as PEM; renewed files are taken by
    /// themselves
    #[arg(long, env = "DTASK_TLS_CERT", value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The key of --tls-cert
    #[arg(long, env = "DTASK_TLS_KEY", value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Listen beyond this machine, without encryption and tokens
    #[arg(long, env = "DTASK_INSECURE", value_parser = clap::builder::BoolishValueParser::new())]
    insecure: bool,
    /// What is logged
    #[command(flatten)]
    log: LogOptions,
    /// The smallest log that is worth a snapshot (for tests)
    #[arg(long, value_name = "BYTES", hide = true)]
    snapshot_log_bytes_min: Option<u64>,
}

impl ServeArgs {
    /// Runs until a signal asks it to stop.
    ///
    /// # Errors
    /// Why it did not start, or ended by itself.
    pub(crate) fn run(self, proof: Option<Proof>) -> Result<(), Failure> {
        log::start(&self.log)?;
        write_privately();
        let config = || self.clone().config(proof.clone());
        let first = config()?;
        until_signalled(async |mut shutdown| {
            let mut next = first;
            loop {
                match serve::run(next, &mut shutdown).await {
                    Err(ServeError::LeftOut) => next = config().map_err(|_| ServeError::LeftOut)?,
                    ended => return ended,
                }
            }
        })
    }

    fn config(self, proof: Option<Proof>) -> Result<ServeConfig, Failure> {
        // A directory that was used says who the node is.
        let is_known = !self.join.is_empty() || serve::is_known(&self.data);
        if !is_known && (self.id.is_none() || self.peer.is_empty()) {
            let lacks = if self.id.is_none() { "--id N" } else { "--peer ID=HOST:PORT" };
            return Err(Failure::usage(format!("{lacks} is missing")).hint(
                "a node that forms a cluster has a number and names all nodes by --peer, itself too; one \
                 that joins a cluster says --join HOST:PORT",
            ));
        }
        let far = self.insecure || proof.is_some();
        check_listen("--grpc", &self.grpc, far)?;
        check_listen("--http", &self.http, far)?;
        let history = history_of(self.history_file.as_deref(), self.history.as_deref())?;
        Ok(ServeConfig {
            id: NodeId(self.id.unwrap_or_default()),
            data: self.data,
            join: self.join,
            peers: self.peer.iter().map(|text| peer(text)).collect::<Result<_, _>>()?,
            grpc: Listen::Address(self.grpc),
            http: Listen::Address(self.http),
            advertise_grpc: self.advertise_grpc,
            advertise_http: self.advertise_http,
            http_names: self.http_name,
            connections_max: serve::config::connections(1, 0).map_err(failure)?,
            history,
            outbox_bytes_max: self.history_memory,
            max_level: self.max_level,
            proof,
            own_certificate: self.tls_cert.zip(self.tls_key),
            insecure: self.insecure,
            snapshot_log_bytes_min: self.snapshot_log_bytes_min,
        })
    }
}

/// Payloads are in whatever a data directory holds.
pub(crate) fn write_privately() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// What resolves when the process is asked to stop.
pub(crate) type Shutdown = Pin<Box<dyn Future<Output = ()>>>;

/// Runs a process's life: the first signal asks it to stop, a second one does not wait.
///
/// # Errors
/// Why it did not start, or ended by itself.
pub(crate) fn until_signalled<F: Future<Output = Result<(), ServeError>>>(
    life: impl FnOnce(Shutdown) -> F,
) -> Result<(), Failure> {
    dtask_runtime::this_thread::run(async {
        let mut signals = Signals::new().map_err(not_started)?;
        let (stop, stopping) = tokio::sync::oneshot::channel::<()>();
        let life = life(Box::pin(async {
            let _asked_or_gone = stopping.await;
        }));
        tokio::pin!(life);
        tokio::select! {
            biased;
            ended = &mut life => return ended.map_err(failure),
            _ = signals.next() => {}
        }
        let _gone = stop.send(());
        tokio::select! {
            biased;
            ended = life => ended.map_err(failure),
            signal = signals.next() => Err(Failure::quiet(code::SIGNAL + signal)),
        }
    })
    .map_err(not_started)?
}

/// The system refuses what any process needs: a thread, a pipe, a signal. A restart may help.
pub(crate) fn not_started(error: std::io::Error) -> Failure {
    failure(ServeError::Start(error))
}

fn failure(error: ServeError) -> Failure {
    Failure::new(error.exit_code(), error.to_string())
}

/// `ID=HOST:PORT`.
fn peer(text: &str) -> Result<(NodeId, String), Failure> {
    let parts = text.split_once('=').and_then(|(id, address)| Some((id.parse().ok()?, address)));
    match parts {
        Some((id, address)) => Ok((NodeId(id), address.to_owned())),
        None => Err(Failure::usage(format!("--peer: `{text}` is not a peer"))
            .hint("write ID=HOST:PORT, such as 2=127.0.0.1:7102")),
    }
}

/// What `--history-file` or `--history` says.
pub(crate) fn history_of(file: Option<&Path>, url: Option<&str>) -> Result<HistoryChoice, Failure> {
    match (file, url) {
        (Some(path), _) => history("--history-file", &read_url(path)?),
        (None, Some(url)) => history("--history", url),
        (None, None) => Ok(HistoryChoice::Unsaid),
    }
}

fn history(option: &str, url: &str) -> Result<HistoryChoice, Failure> {
    let hint = "write sqlite:PATH, postgres://USER@HOST:PORT/DATABASE, or none";
    if PostgresUrl::is_one(url) {
        // The error does not repeat the URL, which may hold a password.
        let url = url.parse::<PostgresUrl>();
        return url
            .map(HistoryChoice::Postgres)
            .map_err(|error| Failure::usage(format!("{option}: {error}")).hint(hint));
    }
    match url.split_once(':') {
        Some(("sqlite", path)) if !path.is_empty() => Ok(HistoryChoice::Sqlite(path.into())),
        None if url == "none" => Ok(HistoryChoice::None),
        // A URL of another kind may hold a password: it is not repeated.
        Some((scheme, _)) if !scheme.contains('=') => {
            Err(Failure::usage(format!("{option}: no history in `{scheme}:`")).hint(hint))
        }
        Some(_) | None => {
            Err(Failure::usage(format!("{option}: not a history database")).hint(hint))
        }
    }
}

/// The size limit of a file that holds one URL or secret.
pub(super) const SECRET_FILE_BYTES_MAX: usize = 1 << 20;

/// The URL of a history database in a file.
///
/// # Errors
/// The file cannot be read.
pub(crate) fn read_url(path: &Path) -> Result<String, Failure> {
    let text = crate::files::input::read_text_up_to(path, SECRET_FILE_BYTES_MAX)
        .map_err(|why| Failure::usage(format!("--history-file: {why}")))?;
    Ok(text.trim().to_owned())
}

/// Refuses an address that is none, and shows how it is written; `port` is the usual one there.
///
/// # Errors
/// Names the option.
pub(crate) fn check_address(option: &str, given: &str, port: u16) -> Result<(), Failure> {
    if address::is_one(given) {
        return Ok(());
    }
    let meant = address::meant_by(given, port);
    Err(Failure::usage(format!("{option}: `{given}` is not an address"))
        .hint(format!("write HOST:PORT, such as {meant}")))
}

/// Refuses an address that is none, or that others reach unless they may (`far`).
///
/// # Errors
/// Names the option.
pub(crate) fn check_listen(option: &str, address: &str, far: bool) -> Result<(), Failure> {
    check_address(option, address, if option == "--http" { HTTP } else { GRPC })?;
    let host = address.rsplit_once(':').map_or("", |(host, _)| host);
    let ip = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    let local = ip.map_or(host == "localhost", |ip| ip.is_loopback());
    if local || far {
        return Ok(());
    }
    Err(Failure::usage(format!("{option}: {address} can be reached from other machines")).hint(
        "give the node a key: `dtask cluster key FILE` makes one, --cluster-key FILE names it; or \
             listen on 127.0.0.1, or add --insecure",
    ))
}
