//! The configuration of a scheduler node, and its validation.

use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use dtask_client::credentials::node::CredentialSource;
use dtask_client::{ClientConfig, address, open_files};
use dtask_core::id::NodeId;
use dtask_core::limits::ADDRESS_BYTES_MAX;

use crate::edge::connections;
use crate::edge::sso::Sso;
use crate::storage::{self, RaftLogOptions};

use super::error::{ServeError, option};
pub use super::listen::Listen;
use crate::http::origin::AllowedHosts;
pub use crate::storage::KEEP_LOG_BYTES_DEFAULT;
pub use crate::threads::ThreadLayout;

pub const DEFAULT_GRPC_PORT: u16 = 7100;
pub const DEFAULT_HTTP_PORT: u16 = 7180;

/// The value of `--history`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoryChoice {
    /// The option was not given. A single node then uses SQLite in its data directory.
    Unspecified,
    Sqlite(PathBuf),
    #[cfg(not(madsim))]
    Postgres(dtask_history::PostgresUrl),
    /// No database. Finished tasks can be read only while they are in memory.
    None,
}

impl HistoryChoice {
    /// Refuses the default for a cluster of several nodes, which would each have their own file.
    pub(super) fn check_members(&self, nodes: usize) -> Result<(), ServeError> {
        if *self != Self::Unspecified || nodes <= 1 {
            return Ok(());
        }
        Err(ServeError::History(
            "required for a cluster of several nodes; give every node the same \
             postgres://USER@HOST:PORT/DATABASE, or sqlite:PATH if all run on one machine, or \
             `none` to keep only the latest finished tasks"
                .to_owned(),
        ))
    }
}

#[derive(Debug)]
pub struct ServeConfig {
    /// The node's id, or 0 if it joins a cluster that assigns one. The id in an existing data
    /// directory takes precedence.
    pub id: NodeId,
    /// The data directory, which is created if it is missing.
    pub data: PathBuf,
    /// The size limit of the kept log, in bytes. 0 keeps nothing.
    pub keep_log_bytes: u64,
    /// The founding members, including this node, with their gRPC `host:port`. Once the cluster has
    /// formed, these are only address hints.
    pub peers: Vec<(NodeId, String)>,
    /// The gRPC `host:port` of nodes in the cluster to join.
    pub join: Vec<String>,
    /// The port for clients, workers and other nodes.
    pub grpc: Listen,
    pub http: Listen,
    /// The gRPC address that others should use. It defaults to this node's entry in `peers`, or
    /// else its listen address.
    pub advertise_grpc: Option<String>,
    /// The HTTP address that others should use. It defaults to the listen address.
    pub advertise_http: Option<String>,
    /// Allowed HTTP host names, in addition to the advertised ones.
    pub http_names: Vec<String>,
    pub connections_max: usize,
    pub threads: ThreadLayout,
    pub history: HistoryChoice,
    /// The size limit of the history backlog, in bytes.
    pub outbox_bytes_max: u64,
    /// How long a busy leader may delay history writes; `None` selects the default.
    pub history_delay: Option<std::time::Duration>,
    /// The feature level at which this node holds the cluster; `None` lets the level rise.
    pub max_level: Option<u32>,
    /// The cluster key or node certificate. `None` disables TLS and authentication.
    pub credentials: Option<CredentialSource>,
    /// The operator's own certificate and key files, for browsers and other third-party clients.
    pub own_certificate: Option<(PathBuf, PathBuf)>,
    /// The file that configures single sign-on.
    pub sso: Option<PathBuf>,
    /// Without credentials, serves every user and allows other addresses than loopback.
    pub insecure: bool,
    /// The log size in bytes below which no snapshot is taken. `None` uses the default.
    pub snapshot_log_bytes_min: Option<u64>,
}

/// Raises the open file limit, and returns the connection limit for each of `nodes` nodes in this
/// process. `others` files are set aside for other uses. Fails if too few files remain.
pub fn connection_limit(nodes: usize, others: usize) -> Result<usize, ServeError> {
    let files = open_files::raise();
    connections::connection_limit(files.saturating_sub(others), nodes)
        .ok_or_else(|| ServeError::Files { files, needed: connections::files_min(nodes) + others })
}

impl ServeConfig {
    /// Validates the options, without changing anything on disk.
    pub(super) fn check(&self) -> Result<(), ServeError> {
        let joins = !self.join.is_empty();
        if !joins && !storage::has_log(&self.data) {
            self.check_founder()?;
        }
        if let Some(wrong) = self.join.iter().find(|it| !address::is_valid(it)) {
            let meant = address::suggest(wrong, DEFAULT_GRPC_PORT);
            return Err(option(
                "--join",
                format!("invalid address {wrong}; use HOST:PORT, such as {meant}"),
            ));
        }
        if joins && !is_specific_host(&self.grpc_address()) {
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
        if let Some((id, wrong)) = self.peers.iter().find(|(_, a)| !address::is_valid(a)) {
            let meant = address::suggest(wrong, DEFAULT_GRPC_PORT);
            let detail =
                format!("invalid peer {id}={wrong}; use ID=HOST:PORT, such as {id}={meant}");
            return Err(option("--peer", detail));
        }
        for (name, given, port) in [
            ("--advertise-grpc", &self.advertise_grpc, DEFAULT_GRPC_PORT),
            ("--advertise-http", &self.advertise_http, DEFAULT_HTTP_PORT),
        ] {
            if let Some(wrong) = given.as_ref().filter(|given| !address::is_valid(given)) {
                let meant = address::suggest(wrong, port);
                return Err(option(
                    name,
                    format!("invalid address {wrong}; use HOST:PORT, such as {meant}"),
                ));
            }
        }
        for (name, own) in
            [("--advertise-grpc", self.grpc_address()), ("--advertise-http", self.http_address())]
        {
            if own.len() > ADDRESS_BYTES_MAX {
                return Err(option(
                    name,
                    format!("the address is longer than {ADDRESS_BYTES_MAX} bytes"),
                ));
            }
        }
        if let Some(name) = self.http_names.iter().find(|name| !is_host(name)) {
            let detail = format!("`{name}` is not a host name; omit the scheme and the port");
            return Err(option("--http-name", detail));
        }
        if self.own_certificate.is_some() && self.credentials.is_none() {
            return Err(option(
                "--tls-cert",
                "requires a secured cluster; also pass --cluster-key FILE or --node-cert FILE",
            ));
        }
        self.read_sso()?;
        let allow_remote = self.insecure || self.credentials.is_some();
        self.grpc.check("--grpc", allow_remote)?;
        self.http.check("--http", allow_remote)?;
        self.history.check_members(self.peers.len().max(1 + self.join.len()))?;
        self.check_history()
    }

    pub(super) fn read_sso(&self) -> Result<Option<Sso>, ServeError> {
        if self.sso.is_some() && self.credentials.is_none() {
            return Err(option(
                "--sso",
                "requires a secured cluster; also pass --cluster-key FILE or --node-cert FILE",
            ));
        }
        self.sso.as_deref().map(Sso::read).transpose().map_err(|why| option("--sso", why))
    }

    /// A founding member needs an id, and must be listed among its own peers.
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

    /// Refuses a `--history` file that is not a database, but only on a node's first start. Later
    /// it means corruption, which must not stop accepted tasks from running (P9.5).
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

    pub(super) fn log_options(&self) -> RaftLogOptions {
        let others = self.peers.iter().map(|(peer, _)| *peer).filter(|peer| *peer != self.id);
        RaftLogOptions {
            keep_bytes: self.keep_log_bytes,
            ..RaftLogOptions::new(self.id, others.collect())
        }
    }

    /// The credentials with which the node asks its peers.
    pub(super) fn client(&self) -> Result<ClientConfig, ServeError> {
        let Some(source) = &self.credentials else { return Ok(ClientConfig::default()) };
        let client = ClientConfig::default().with_credentials_from(source);
        client.map_err(|detail| option(source.option(), detail))
    }

    /// The gRPC address that others should use, as far as it is known before the port is bound.
    pub(super) fn grpc_address(&self) -> String {
        let named =
            self.peers.iter().find(|(peer, _)| *peer == self.id).map(|(_, address)| address);
        // Port 0 is not a real address.
        let named = named.filter(|address| !address.ends_with(":0"));
        self.advertise_grpc.as_ref().or(named).cloned().unwrap_or_else(|| self.grpc.address())
    }

    /// The HTTP address that others should use.
    pub(super) fn http_address(&self) -> String {
        self.advertise_http.clone().unwrap_or_else(|| self.http.address())
    }

    /// The allowed HTTP host names: the configured ones and the hosts of this node's addresses.
    pub(super) fn names(&self) -> AllowedHosts {
        let own = self.peers.iter().find(|(id, _)| *id == self.id).map(|(_, address)| address);
        let listens = match &self.http {
            Listen::Address(address) => Some(address),
            Listen::Bound(_) => None,
        };
        let advertised = self.advertise_http.iter().chain(&self.advertise_grpc);
        let all = self.http_names.iter().chain(advertised).chain(own).chain(listens);
        AllowedHosts::new(all.map(String::as_str))
    }
}

/// Whether an address names a specific host, unlike `0.0.0.0`.
fn is_specific_host(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or("", |(host, _)| host);
    let ip = host.trim_start_matches('[').trim_end_matches(']').parse::<std::net::IpAddr>();
    !host.is_empty() && ip.map_or(true, |ip| !ip.is_unspecified())
}

/// Why a file cannot be used as an SQLite database. A missing or empty file can.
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
            keep_log_bytes: 0,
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
            history_delay: None,
            max_level: None,
            credentials: None,
            own_certificate: None,
            sso: None,
            insecure: false,
            snapshot_log_bytes_min: None,
            threads: ThreadLayout::SMALLEST,
        }
    }

    #[track_caller]
    fn refused(config: &ServeConfig, words: &[&str]) {
        let message = config.check().expect_err("it is wrong").to_string();
        for word in words {
            assert!(message.contains(word), "{message:?} does not say {word:?}");
        }
    }

    #[test]
    fn non_loopback_address_needs_insecure() {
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
    fn http_name_must_be_a_bare_host_name() {
        let mut config = config();
        config.http_names = vec!["dtask.example.com".to_owned(), "node_1".to_owned()];
        assert!(config.check().is_ok());
        config.http_names.push("https://dtask.example.com".to_owned());
        refused(&config, &["--http-name", "https://dtask.example.com", "omit the scheme"]);
    }

    #[test]
    fn only_a_single_node_may_omit_history() {
        let single = || ServeConfig { history: HistoryChoice::Unspecified, ..config() };
        assert!(single().check().is_ok());
        refused(&ServeConfig { join: vec!["a:1".to_owned()], ..single() }, &["--history", "none"]);
        let mut founder = single();
        founder.peers.push((NodeId(2), "a:1".to_owned()));
        refused(&founder, &["--history", "none"]);
        founder.history = HistoryChoice::None;
        assert!(founder.check().is_ok());
    }

    #[test]
    fn invalid_history_file_is_refused_only_by_a_new_node() {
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
        assert!(config.check().is_ok(), "an existing node restarts");
    }
}
