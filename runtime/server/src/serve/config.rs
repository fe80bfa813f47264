//! What a scheduler node is told at its start, and what can be wrong with that.

use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use dtask_client::credentials::proof::Proof;
use dtask_client::{address, files};
use dtask_core::id::NodeId;

use crate::edge::connections;
use crate::storage::{self, Options};

pub use super::listen::Listen;
use crate::http::origin::Names;

/// Where gRPC is when nobody says otherwise.
pub const GRPC: u16 = 7100;
/// Where HTTP is then.
pub const HTTP: u16 = 7180;

/// Which history database a node uses when it leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoryChoice {
    /// Nobody said: nowhere, and a trouble if the cluster has a database.
    Unsaid,
    /// An SQLite file.
    Sqlite(PathBuf),
    /// A PostgreSQL database.
    #[cfg(not(madsim))]
    Postgres(crate::history::PostgresUrl),
    /// None: finished tasks are known for as long as they are in memory.
    None,
}

/// One scheduler node.
#[derive(Debug)]
pub struct ServeConfig {
    /// Its id; zero where it joins a cluster, which gives it one. A directory that belongs to a cluster has its
    /// own, which counts.
    pub id: NodeId,
    /// Its directory; made if it is missing.
    pub data: PathBuf,
    /// Whom it forms a cluster with, itself too, with the gRPC `host:port` of each; later, where they may be
    /// found.
    pub peers: Vec<(NodeId, String)>,
    /// Nodes of a cluster that it is to join, by gRPC `host:port`.
    pub join: Vec<String>,
    /// For gRPC: clients, workers and the other nodes.
    pub grpc: Listen,
    /// For HTTP.
    pub http: Listen,
    /// Where others reach its gRPC; `None` means what `peers` says of it, else where it listens.
    pub advertise_grpc: Option<String>,
    /// Where others reach its HTTP; `None` means where it listens.
    pub advertise_http: Option<String>,
    /// Further names by which callers reach its HTTP, beside those it advertises.
    pub http_names: Vec<String>,
    /// How many connections it may hold at once ([`connections`]).
    pub connections_max: usize,
    /// Its history database.
    pub history: HistoryChoice,
    /// What may wait in memory for it, in bytes.
    pub outbox_bytes_max: u64,
    /// The feature level at which this node holds the cluster; `None` lets the level rise.
    pub max_level: Option<u32>,
    /// What makes it a scheduler; `None` leaves the door open.
    pub proof: Option<Proof>,
    /// The organisation's own certificate and its key, for browsers and other programs.
    pub own_certificate: Option<(PathBuf, PathBuf)>,
    /// Listening beyond this machine is allowed although the door stands open.
    pub insecure: bool,
    /// The smallest log that is worth a snapshot, in bytes; `None` means the default of the core.
    pub snapshot_log_bytes_min: Option<u64>,
}

/// Why a node does not start, or stopped by itself. One line, with the remedy.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The options contradict themselves.
    #[error("{option}: {detail}")]
    Option {
        /// Which option.
        option: &'static str,
        /// What is wrong, and what to write instead.
        detail: String,
    },
    /// The data directory cannot be used.
    #[error("{0}")]
    Data(String),
    /// A port cannot be had.
    #[error("{option} {address}: {source}{}", remedy(.source))]
    Port {
        /// Which option names it.
        option: &'static str,
        /// The address.
        address: String,
        /// Why.
        source: std::io::Error,
    },
    /// The host name of a listen address does not resolve.
    #[error(
        "{option}: cannot resolve {address}: {source}; check the name, or start the node again \
         when name resolution works"
    )]
    Unresolved {
        /// The option that has the address.
        option: &'static str,
        /// The address.
        address: String,
        /// The resolver's error.
        source: std::io::Error,
    },
    /// The history database's options are wrong.
    #[error("--history: {0}")]
    History(String),
    /// The node cannot go on.
    #[error("{0}")]
    Halted(String),
    /// It was to form a cluster that is there already.
    #[error("the cluster was formed without this node; start the node again to join it")]
    LeftOut,
    /// The disk could not persist: a crash, by design (P4.4).
    #[error(
        "cannot write the Raft log in {data}; free up disk space or replace the disk, then restart \
         the node"
    )]
    Disk {
        /// The data directory.
        data: PathBuf,
    },
    /// The same while the log was opened.
    #[error("{0}")]
    DiskAtStart(String),
    /// A fault of ours: the node's thread panicked, and has said where.
    #[error(
        "node {0} stopped because of an internal error (see the panic message above); restart it \
         to resume from its Raft log"
    )]
    Broken(NodeId),
    /// The system gives too few open files.
    #[error(
        "the open file limit is {files}, but at least {needed} is required; raise the hard limit \
         (`ulimit -Hn`, or LimitNOFILE in the systemd unit)"
    )]
    Files {
        /// How many there are.
        files: usize,
        /// How many there must be.
        needed: usize,
    },
    /// A thread or a runtime could not be started.
    #[error("cannot start: {0}")]
    Start(#[from] std::io::Error),
}

impl ServeError {
    /// What a service manager needs to know (P16.4): 2 for wrong options, 4 when a person must act, 1
    /// when a restart may help.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Option { .. } | Self::History(_) => 2,
            // At a machine's start its network may come later.
            Self::Port { source, .. } if source.kind() == ErrorKind::AddrNotAvailable => 1,
            Self::Data(_) | Self::Port { .. } | Self::Halted(_) | Self::Files { .. } => 4,
            Self::LeftOut
            | Self::Unresolved { .. }
            | Self::Disk { .. }
            | Self::DiskAtStart(_)
            | Self::Broken(_)
            | Self::Start(_) => 1,
        }
    }
}

/// Raises the limit of open files, and tells how many connections each of `nodes` in this process may
/// hold when `others` files are for something else.
///
/// # Errors
/// Too few for any.
pub fn connections(nodes: usize, others: usize) -> Result<usize, ServeError> {
    let files = files::raise();
    connections::connections(files.saturating_sub(others), nodes)
        .ok_or_else(|| ServeError::Files { files, needed: connections::files_min(nodes) + others })
}

fn remedy(error: &std::io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::AddrInUse => " (another process is using this port; choose another one)",
        ErrorKind::AddrNotAvailable => {
            " (this address is not assigned to this machine, or its interface is not up yet)"
        }
        ErrorKind::PermissionDenied => " (ports below 1024 require root or CAP_NET_BIND_SERVICE)",
        _ => "",
    }
}

impl ServeConfig {
    /// Checks what can be checked before anything is touched.
    pub(super) fn check(&self) -> Result<(), ServeError> {
        let joins = !self.join.is_empty();
        if !joins && !storage::is_taken(&self.data) {
            self.check_founder()?;
        }
        if let Some(wrong) = self.join.iter().find(|it| !address::is_one(it)) {
            let meant = address::meant_by(wrong, GRPC);
            return Err(option(
                "--join",
                format!("invalid address {wrong}; use HOST:PORT, such as {meant}"),
            ));
        }
        if joins && !is_somewhere(&self.reached_at()) {
            let detail = "required with --join here; pass the HOST:PORT at which other nodes can \
                          reach this node";
            return Err(option("--advertise-grpc", detail));
        }
        let mut ids: Vec<NodeId> = self.peers.iter().map(|(id, _)| *id).collect();
        ids.sort_unstable();
        if let Some(pair) = ids.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(option("--peer", format!("node {} is listed twice", pair[0])));
        }
        if ids.first() == Some(&NodeId(0)) {
            return Err(option("--peer", "0 is not a valid node id; ids start at 1"));
        }
        if let Some((id, wrong)) = self.peers.iter().find(|(_, a)| !address::is_one(a)) {
            let meant = address::meant_by(wrong, GRPC);
            let detail =
                format!("invalid peer {id}={wrong}; use ID=HOST:PORT, such as {id}={meant}");
            return Err(option("--peer", detail));
        }
        for (name, given, port) in [
            ("--advertise-grpc", &self.advertise_grpc, GRPC),
            ("--advertise-http", &self.advertise_http, HTTP),
        ] {
            if let Some(wrong) = given.as_ref().filter(|given| !address::is_one(given)) {
                let meant = address::meant_by(wrong, port);
                return Err(option(
                    name,
                    format!("invalid address {wrong}; use HOST:PORT, such as {meant}"),
                ));
            }
        }
        if let Some(name) = self.http_names.iter().find(|name| !is_host(name)) {
            let detail = format!("`{name}` is not a host name; omit the scheme and the port");
            return Err(option("--http-name", detail));
        }
        if self.own_certificate.is_some() && self.proof.is_none() {
            return Err(option(
                "--tls-cert",
                "requires a secured cluster; also pass --cluster-key FILE or --node-cert FILE",
            ));
        }
        let far = self.insecure || self.proof.is_some();
        self.grpc.check("--grpc", far)?;
        self.http.check("--http", far)?;
        self.check_history()
    }

    /// Whoever forms a cluster has a number, and names all who do, itself too.
    pub(super) fn check_founder(&self) -> Result<(), ServeError> {
        let id = self.id;
        if id.0 == 0 {
            return Err(option("--id", "0 is not a valid node id; ids start at 1"));
        }
        if self.peers.iter().all(|(peer, _)| *peer != id) {
            let detail = format!(
                "the list must include every voter, including this node; add --peer {id}=HOST:PORT"
            );
            return Err(option("--peer", detail));
        }
        Ok(())
    }

    /// A file that is no database is a wrong option where a node starts for the first time. Later it is
    /// one that was spoilt, and no reason not to run what was accepted (P9.5).
    fn check_history(&self) -> Result<(), ServeError> {
        let HistoryChoice::Sqlite(path) = &self.history else { return Ok(()) };
        let is_new = std::fs::read_dir(&self.data).map_or(true, |mut data| data.next().is_none());
        match why_no_database(path) {
            Some(why) if is_new => {
                let path = path.display();
                Err(ServeError::History(format!(
                    "{path}: {why}; use an existing SQLite database or the path of a new file"
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// How its log is opened.
    pub(super) fn log(&self) -> Options {
        let others = self.peers.iter().map(|(peer, _)| *peer).filter(|peer| *peer != self.id);
        Options::new(self.id, others.collect())
    }

    /// Where others reach its gRPC, before a port is bound.
    pub(super) fn reached_at(&self) -> String {
        let named =
            self.peers.iter().find(|(peer, _)| *peer == self.id).map(|(_, address)| address);
        // A port of 0 was a wish, not an address.
        let named = named.filter(|address| !address.ends_with(":0"));
        self.advertise_grpc.as_ref().or(named).cloned().unwrap_or_else(|| self.grpc.address())
    }

    /// The same of its HTTP.
    pub(super) fn http_at(&self) -> String {
        self.advertise_http.clone().unwrap_or_else(|| self.http.address())
    }

    /// What callers call this node over HTTP: what it is told to go by, and every address of its own
    /// that names a host.
    pub(super) fn names(&self) -> Names {
        let own = self.peers.iter().find(|(id, _)| *id == self.id).map(|(_, address)| address);
        let listens = match &self.http {
            Listen::Address(address) => Some(address),
            Listen::Bound(_) => None,
        };
        let advertised = self.advertise_http.iter().chain(&self.advertise_grpc);
        let all = self.http_names.iter().chain(advertised).chain(own).chain(listens);
        Names::new(all.map(String::as_str))
    }
}

pub(super) fn option(option: &'static str, detail: impl Into<String>) -> ServeError {
    ServeError::Option { option, detail: detail.into() }
}

/// Whether an address leads to a machine, and not to all that one has.
fn is_somewhere(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or("", |(host, _)| host);
    let ip = host.trim_start_matches('[').trim_end_matches(']').parse::<std::net::IpAddr>();
    !host.is_empty() && ip.map_or(true, |ip| !ip.is_unspecified())
}

/// Why a file cannot be an SQLite database. One that is missing or empty becomes one.
fn why_no_database(path: &Path) -> Option<String> {
    const BEGIN: &[u8] = b"SQLite format 3\0";
    let mut begin = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(BEGIN.len() as u64).read_to_end(&mut begin));
    match read {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => Some(error.to_string()),
        Ok(_) if begin.is_empty() || begin == BEGIN => None,
        Ok(_) => Some("not an SQLite database".to_owned()),
    }
}

fn is_host(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> ServeConfig {
        ServeConfig {
            id: NodeId(1),
            data: PathBuf::from("data"),
            peers: vec![(NodeId(1), "127.0.0.1:7100".to_owned())],
            join: Vec::new(),
            grpc: Listen::Address("127.0.0.1:7100".to_owned()),
            http: Listen::Address("127.0.0.1:7180".to_owned()),
            advertise_grpc: None,
            advertise_http: None,
            http_names: Vec::new(),
            connections_max: 1_000,
            history: HistoryChoice::None,
            outbox_bytes_max: dtask_core::limits::OUTBOX_BYTES_MAX,
            max_level: None,
            proof: None,
            own_certificate: None,
            insecure: false,
            snapshot_log_bytes_min: None,
        }
    }

    #[track_caller]
    fn refused(config: &ServeConfig, words: &[&str]) {
        let said = config.check().expect_err("it is wrong").to_string();
        for word in words {
            assert!(said.contains(word), "{said:?} does not say {word:?}");
        }
    }

    #[test]
    fn address_beyond_this_machine_needs_insecure() {
        let mut config = config();
        config.http = Listen::Address("0.0.0.0:7180".to_owned());
        refused(&config, &["--http", "0.0.0.0:7180", "--insecure"]);
        config.insecure = true;
        assert!(config.check().is_ok());
    }

    #[test]
    fn peers_must_name_the_node_itself_once() {
        let mut config = config();
        config.peers[0].0 = NodeId(2);
        refused(&config, &["--peer 1=HOST:PORT"]);
        config.peers = vec![(NodeId(1), "a:1".to_owned()), (NodeId(1), "b:1".to_owned())];
        refused(&config, &["--peer", "node 1 is listed twice"]);
        config.peers = vec![(NodeId(1), "localhost".to_owned())];
        refused(&config, &["--peer", "1=localhost", "HOST:PORT"]);
        config.peers[0].1 = "http://10.0.0.1:7100".to_owned();
        refused(&config, &["--peer", "such as 1=10.0.0.1:7100"]);
        config.peers[0].1 = "10.0.0.1:7100".to_owned();
        config.advertise_http = Some("http://10.0.0.1:7180/".to_owned());
        refused(&config, &["--advertise-http", "such as 10.0.0.1:7180"]);
    }

    #[test]
    fn http_name_is_a_host_and_nothing_more() {
        let mut config = config();
        config.http_names = vec!["dtask.example.com".to_owned(), "node_1".to_owned()];
        assert!(config.check().is_ok());
        config.http_names.push("https://dtask.example.com".to_owned());
        refused(&config, &["--http-name", "https://dtask.example.com", "omit the scheme"]);
    }

    #[test]
    fn file_that_is_no_database_is_refused_by_a_new_node_only() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (data, file) = (folder.path().join("data"), folder.path().join("notes.txt"));
        std::fs::write(&file, "buy milk").expect("it writes");
        let mut config = config();
        (config.data, config.history) = (data.clone(), HistoryChoice::Sqlite(file.clone()));
        refused(&config, &["--history", "notes.txt", "not an SQLite database"]);
        std::fs::write(&file, "").expect("it writes");
        assert!(config.check().is_ok(), "an empty one is filled");
        std::fs::write(&file, "spoilt since").expect("it writes");
        std::fs::create_dir(&data).expect("it is made");
        std::fs::write(data.join("log"), "").expect("it writes");
        assert!(config.check().is_ok(), "a node that has run goes on");
    }
}
