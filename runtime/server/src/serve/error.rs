//! The errors that stop a scheduler node, and their exit statuses.

use std::io::ErrorKind;
use std::path::PathBuf;

use dtask_core::id::NodeId;

use crate::storage::OpenError;

/// Why a node failed to start or stopped by itself. Each message is one line and includes a remedy.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// An option is invalid, or conflicts with another.
    #[error("{option}: {detail}")]
    Option { option: &'static str, detail: String },
    /// The data directory cannot be used.
    #[error("{0}")]
    Data(String),
    #[error("{option} {address}: {source}{}", remedy(.source))]
    Port { option: &'static str, address: String, source: std::io::Error },
    #[error(
        "{option} {address}: the port is in use, perhaps by another `dtask dev`; stop that process, \
         or choose other ports with --grpc and --http and give clients the new --server"
    )]
    DevPortInUse { option: &'static str, address: std::net::SocketAddr },
    #[error(
        "{option}: cannot resolve {address}: {source}; check the name, or start the node again \
         when name resolution works"
    )]
    Unresolved { option: &'static str, address: String, source: std::io::Error },
    #[error("--history: {0}")]
    History(String),
    /// The node refuses to continue until an operator acts.
    #[error("{0}")]
    Halted(String),
    #[error("the cluster was formed without this node; start the node again to join it")]
    LeftOut,
    /// A write to the Raft log failed, which stops the node by design (P4.4).
    #[error(
        "cannot write the Raft log in {data}; free up disk space or replace the disk, then restart \
         the node"
    )]
    Disk { data: PathBuf },
    /// A disk failure while the Raft log was being opened.
    #[error("{0}")]
    DiskAtStart(String),
    #[error(
        "node {0} stopped because of an internal error (see the panic message above); restart it \
         to resume from its Raft log"
    )]
    Panicked(NodeId),
    #[error(
        "the open file limit is {files}, but at least {needed} is required; raise the hard limit \
         (`ulimit -Hn`, or LimitNOFILE in the systemd unit)"
    )]
    Files { files: usize, needed: usize },
    /// A thread or a runtime could not be started.
    #[error("cannot start: {0}")]
    Start(#[from] std::io::Error),
}

impl ServeError {
    /// The exit status for a service manager (P16.4): 2 for invalid options, 4 if an operator must
    /// act, and 1 if a restart may help.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Option { .. } | Self::History(_) => 2,
            // At boot, the network may come up later.
            Self::Port { source, .. } if source.kind() == ErrorKind::AddrNotAvailable => 1,
            Self::Data(_)
            | Self::Port { .. }
            | Self::DevPortInUse { .. }
            | Self::Halted(_)
            | Self::Files { .. } => 4,
            Self::LeftOut
            | Self::Unresolved { .. }
            | Self::Disk { .. }
            | Self::DiskAtStart(_)
            | Self::Panicked(_)
            | Self::Start(_) => 1,
        }
    }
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

pub(super) fn option(option: &'static str, detail: impl Into<String>) -> ServeError {
    ServeError::Option { option, detail: detail.into() }
}

pub(super) fn opened<T>(result: Result<T, OpenError>) -> Result<T, ServeError> {
    result.map_err(|error| match error {
        OpenError::Disk(said) => ServeError::DiskAtStart(said),
        OpenError::InUse(_)
        | OpenError::NotEmpty(_)
        | OpenError::HalfRestored(_)
        | OpenError::Denied(_)
        | OpenError::LegacySnapshot { .. }
        | OpenError::Log { .. } => ServeError::Data(error.to_string()),
    })
}
