//! The options that every command accepts: the cluster's addresses, the credentials, the output
//! format and the configuration file.

use std::path::PathBuf;

use clap::Args;

use crate::show::out::Format;

/// The options that every command accepts.
#[derive(Args, Clone, Debug)]
pub(crate) struct GlobalOptions {
    /// gRPC addresses of the scheduler nodes, comma-separated. Overrides the addresses in the
    /// access file
    #[arg(
        long,
        env = "DTASK_SERVER",
        global = true,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        default_value = "127.0.0.1:7100"
    )]
    pub server: Vec<String>,
    /// Access file for a secured cluster, written by `dtask token create`. It contains the node
    /// addresses, the CA certificates and an access token
    #[arg(long, env = "DTASK_ACCESS", global = true, value_name = "FILE")]
    pub access: Option<PathBuf>,
    /// Namespace in which task ids and queue names are resolved (default: the access token's
    /// namespace, if it has one)
    #[arg(long, env = "DTASK_NAMESPACE", global = true, value_name = "NAME")]
    pub namespace: Option<String>,
    /// Connect as an administrator through the Unix socket of a node on this machine. PATH is the
    /// node's data directory or the admin.sock in it
    #[arg(long, env = "DTASK_SOCKET", global = true, value_name = "PATH")]
    pub socket: Option<PathBuf>,
    /// Cluster key file. With `serve`, enables TLS and authentication. With other commands,
    /// authenticates you as an administrator
    #[arg(long, env = "DTASK_CLUSTER_KEY", global = true, value_name = "FILE")]
    pub cluster_key: Option<PathBuf>,
    /// PEM certificate for node.dtask.internal, issued by your own CA. Use it instead of
    /// --cluster-key, together with --node-key and --node-ca
    #[arg(long, env = "DTASK_NODE_CERT", global = true, value_name = "FILE")]
    pub node_cert: Option<PathBuf>,
    /// PEM private key for --node-cert
    #[arg(long, env = "DTASK_NODE_KEY", global = true, value_name = "FILE")]
    pub node_key: Option<PathBuf>,
    /// PEM certificates of the CAs that issue the node certificates
    #[arg(long, env = "DTASK_NODE_CA", global = true, value_name = "FILE")]
    pub node_ca: Option<PathBuf>,
    /// Output format
    #[arg(
        short,
        long,
        env = "DTASK_OUTPUT",
        global = true,
        value_name = "FORMAT",
        value_enum,
        default_value = "table"
    )]
    pub output: Format,
    /// Configuration file with global, `serve` and `work` options (default: ./dtask.toml). Flags
    /// and environment variables override it
    #[arg(long, env = "DTASK_CONFIG", global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
}
