//! Sets up a node's TLS and authentication. A secured node's data directory is never opened without
//! credentials, so that a key missing from a new unit file cannot expose its data (P11.9).

use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;

use dtask_client::credentials::node::CredentialSource;
use dtask_client::{ClientConfig, admin_socket};

use super::config::ServeConfig;
use super::error::ServeError;
use crate::edge::authn::Authenticator;
use crate::edge::tls::{PublicCertConfig, ServerTls};

/// The marker file in the data directory of a secured node.
pub(super) const SECURED_MARKER: &str = "closed";

/// Creates the authentication layer, which also holds the credentials for outgoing connections.
pub(super) fn authenticator(config: &ServeConfig) -> Result<Arc<Authenticator>, ServeError> {
    let option = config.credentials.as_ref().map_or("--cluster-key", CredentialSource::option);
    let wrong = |detail| ServeError::Option { option, detail };
    let mark = config.data.join(SECURED_MARKER);
    let Some(proof) = &config.credentials else {
        if mark.exists() {
            let data = config.data.display();
            return Err(wrong(format!(
                "{data} belongs to a secured cluster, but this node has no credentials; pass \
                 --cluster-key FILE or --node-cert FILE (to turn off TLS and authentication \
                 permanently, remove {} on every node)",
                mark.display()
            )));
        }
        return Ok(Authenticator::unauthenticated());
    };
    let credentials = proof.read().map_err(wrong)?;
    let client = ClientConfig::default().with_credentials(&credentials).map_err(wrong)?;
    let outer =
        PublicCertConfig { names: names(config), cert_files: config.own_certificate.clone() };
    let tls =
        ServerTls::new(credentials, outer).map_err(|detail| match config.own_certificate {
            Some(_) => ServeError::Option { option: "--tls-cert", detail },
            None => wrong(detail),
        })?;
    create_marker(&mark)
        .map_err(|error| ServeError::Data(format!("{}: {error}", mark.display())))?;
    let authenticator = Authenticator::secured(tls, client);
    authenticator
        .keep_usage(&config.data)
        .map_err(|error| ServeError::Data(format!("cannot start a thread: {error}")))?;
    Ok(authenticator)
}

/// Binds the admin socket. A failure is only logged, because some file systems have no sockets and
/// the cluster key gives the same access.
pub(super) fn admin_socket(data: &Path) -> Option<UnixListener> {
    admin_socket::bind(data).inspect_err(|error| tracing::warn!(
        %error,
        "cannot create the admin socket; use --cluster-key or --access to administer this node"
    )).ok()
}

fn create_marker(mark: &Path) -> std::io::Result<()> {
    if mark.exists() { Ok(()) } else { std::fs::write(mark, "") }
}

/// The host names and addresses for the node's certificate.
fn names(config: &ServeConfig) -> Vec<String> {
    let mut names: Vec<String> = config.names().list().map(str::to_owned).collect();
    names.extend(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
    names.sort_unstable();
    names.dedup();
    names
}
