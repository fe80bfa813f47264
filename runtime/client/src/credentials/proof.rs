//! The credentials of a node or administrator: the cluster key (P11.1), or a certificate for the
//! nodes' DNS name that an organization's own CA has signed (P11.4).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::ServerCertVerifier as _;
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};

use super::config::ClientConfig;
use super::keys::{Keys, secret};
use super::shown::{Shown, read_pair};
use super::tls::{ClientTls, NODE, provider};
use super::trust::{are_derived, trusted};

/// The files that contain the credentials of a node or administrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The path of a cluster key file.
    Key(PathBuf),
    /// PEM files from an organization's own CA.
    Certificate {
        /// The node's certificate, followed by any intermediate certificates.
        chain: PathBuf,
        /// The private key of the node's certificate.
        key: PathBuf,
        /// The trusted CA certificates.
        authorities: PathBuf,
    },
}

/// The credentials of a node or administrator, loaded from a `CredentialSource`.
pub struct Papers {
    /// The trusted CA certificates, as PEM.
    pub authorities: String,
    /// The certificate for connections between DTask's own programs.
    pub inner: Arc<Shown>,
    /// The cluster key, if there is one, for signing the certificate that browsers see.
    pub keys: Option<Keys>,
}

impl Proof {
    /// Combines `--cluster-key` with `own`, which is `--node-cert`, `--node-key` and `--node-ca`.
    ///
    /// # Errors
    ///
    /// The options contradict each other or are incomplete.
    pub fn of(key: Option<&Path>, own: [Option<&Path>; 3]) -> Result<Option<Self>, &'static str> {
        match (key, own.map(|path| path.map(Path::to_owned))) {
            (key, [None, None, None]) => Ok(key.map(|key| Self::Key(key.to_owned()))),
            (None, [Some(chain), Some(key), Some(authorities)]) => {
                Ok(Some(Self::Certificate { chain, key, authorities }))
            }
            (None, _) => {
                Err("--node-cert, --node-key and --node-ca must be used together; pass all three")
            }
            (Some(_), _) => {
                Err("--cluster-key and --node-cert cannot be used together; pass only one of them")
            }
        }
    }

    /// The command-line option to name in an error about these files.
    pub const fn option(&self) -> &'static str {
        match self {
            Self::Key(_) => "--cluster-key",
            Self::Certificate { .. } => "--node-cert",
        }
    }

    pub fn read(&self) -> Result<Papers, String> {
        let (chain, key, path) = match self.clone() {
            Self::Key(path) => return Papers::of(Keys::read(&path)?),
            Self::Certificate { chain, key, authorities } => (chain, key, authorities),
        };
        let wrong =
            |error: &dyn std::fmt::Display| format!("--node-ca {}: {error}", path.display());
        let authorities = std::fs::read_to_string(&path).map_err(|error| wrong(&error))?;
        if authorities.contains("PRIVATE KEY") {
            return Err(wrong(
                &"the file contains a private key; remove the key, because this file is copied \
                  into every access file",
            ));
        }
        if are_derived(&trusted(&authorities).map_err(|error| wrong(&error))?) {
            return Err(wrong(
                &"the CA name `DTask cluster` is reserved for CAs derived from a cluster key, \
                  whose validity dates are not checked; use a CA with another name",
            ));
        }
        let cas = authorities.clone();
        let inner = Shown::of_files(move || {
            secret(&key)?;
            let pair = read_pair(&chain, &key)?;
            check(&pair.cert, &cas).map_err(|why| {
                format!(
                    "{}: {why}; a node needs a valid certificate that is signed by --node-ca, has \
                     the DNS name {NODE}, and has the extended key usages serverAuth and \
                     clientAuth",
                    chain.display()
                )
            })?;
            Ok(pair)
        })?;
        Ok(Papers { authorities, inner, keys: None })
    }
}

impl Papers {
    pub fn of(keys: Keys) -> Result<Self, String> {
        let wrong = |error: rcgen::Error| {
            format!("cannot derive certificates from the cluster key: {error}")
        };
        let authorities = keys.authorities().map_err(wrong)?;
        let (certificate, key) = keys.inner().map_err(wrong)?;
        let inner = Shown::derived(move || Ok((certificate.clone(), key.clone_key())))?;
        Ok(Self { authorities, inner, keys: Some(keys) })
    }
}

impl ClientConfig {
    /// Authenticates with a node certificate, as a node or an administrator.
    pub fn with_credentials(mut self, credentials: &Papers) -> Result<Self, String> {
        let tls = ClientTls::new(&credentials.authorities, Some(credentials.inner.clone()))?;
        self.tls = Some(Arc::new(tls));
        Ok(self)
    }

    /// Like [`ClientConfig::with_credentials`], after reading them from their files.
    pub fn with_credentials_from(self, source: &Proof) -> Result<Self, String> {
        self.with_credentials(&source.read()?)
    }
}

/// Creates the verifier for client certificates. It admits a client without one, which then needs
/// an access token.
pub fn judge(authorities: &str) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let roots = Arc::new(trusted(authorities)?);
    let judge = WebPkiClientVerifier::builder_with_provider(roots, provider());
    judge.allow_unauthenticated().build().map_err(|error| error.to_string())
}

/// Whether a certificate is for the nodes' DNS name, and not through a wildcard. The CA may also
/// have signed certificates for other machines and for people (P11.4).
pub fn names_a_node(certificate: &CertificateDer<'_>) -> bool {
    let Ok(parsed) = ParsedCertificate::try_from(certificate) else { return false };
    let fits =
        |name| ServerName::try_from(name).is_ok_and(|it| verify_server_name(&parsed, &it).is_ok());
    fits(NODE) && !fits("wildcard.dtask.internal")
}

/// Verifies a node's own certificate as its peers will, both as server and as client.
fn check(
    chain: &[CertificateDer<'_>],
    authorities: &str,
) -> Result<(), Box<dyn std::error::Error>> {
    let (own, between) = chain.split_first().ok_or("the file contains no certificate")?;
    let (roots, now) = (Arc::new(trusted(authorities)?), UnixTime::now());
    let callers = WebPkiServerVerifier::builder_with_provider(roots, provider()).build()?;
    callers.verify_server_cert(own, between, &ServerName::try_from(NODE)?, &[], now)?;
    if !names_a_node(own) {
        return Err("wildcard certificates are not accepted".into());
    }
    judge(authorities)?.verify_client_cert(own, between, now)?;
    Ok(())
}
