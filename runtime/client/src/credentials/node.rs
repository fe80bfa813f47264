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
use super::keys::{ClusterKeys, check_permissions};
use super::resolver::{CertResolver, read_pair};
use super::tls::{ClientTls, NODE, provider};
use super::trust::{are_derived, parse_cas};

/// The files that contain the credentials of a node or administrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CredentialSource {
    Key(PathBuf),
    /// PEM files from an organization's own CA.
    Certificate {
        /// The node's certificate, followed by any intermediate certificates.
        chain: PathBuf,
        key: PathBuf,
        /// The trusted CA certificates.
        authorities: PathBuf,
    },
}

/// The credentials of a node or administrator, loaded from a `CredentialSource`.
pub struct Credentials {
    /// The trusted CA certificates, as PEM.
    pub ca_certificates: String,
    /// The certificate for connections between DTask's own programs.
    pub certificate: Arc<CertResolver>,
    /// The cluster key, if there is one, for signing the certificate that browsers see.
    pub keys: Option<ClusterKeys>,
}

impl CredentialSource {
    /// Combines `--cluster-key` with `own`, which is `--node-cert`, `--node-key` and `--node-ca`.
    pub fn from_options(
        key: Option<&Path>,
        own: [Option<&Path>; 3],
    ) -> Result<Option<Self>, &'static str> {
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

    pub fn read(&self) -> Result<Credentials, String> {
        let (chain, key, path) = match self.clone() {
            Self::Key(path) => return Credentials::from_keys(ClusterKeys::read(&path)?),
            Self::Certificate { chain, key, authorities: ca_certificates } => {
                (chain, key, ca_certificates)
            }
        };
        let wrong =
            |error: &dyn std::fmt::Display| format!("--node-ca {}: {error}", path.display());
        let ca_certificates = crate::text::read(&path).map_err(|error| wrong(&error))?;
        if ca_certificates.contains("PRIVATE KEY") {
            return Err(wrong(
                &"the file contains a private key; remove the key, because this file is copied \
                  into every access file",
            ));
        }
        if are_derived(&parse_cas(&ca_certificates).map_err(|error| wrong(&error))?) {
            return Err(wrong(
                &"the CA name `DTask cluster` is reserved for CAs derived from a cluster key, \
                  whose validity dates are not checked; use a CA with another name",
            ));
        }
        let cas = ca_certificates.clone();
        let certificate = CertResolver::from_files(move || {
            check_permissions(&key)?;
            let pair = read_pair(&chain, &key)?;
            verify_own(&pair.cert, &cas).map_err(|why| {
                format!(
                    "{}: {why}; a node needs a valid certificate that is signed by --node-ca, has \
                     the DNS name {NODE}, and has the extended key usages serverAuth and \
                     clientAuth",
                    chain.display()
                )
            })?;
            Ok(pair)
        })?;
        Ok(Credentials { ca_certificates, certificate, keys: None })
    }
}

impl Credentials {
    pub fn from_keys(keys: ClusterKeys) -> Result<Self, String> {
        let wrong = |error: rcgen::Error| {
            format!("cannot derive certificates from the cluster key: {error}")
        };
        let ca_certificates = keys.ca_certificates().map_err(wrong)?;
        let (certificate, key) = keys.node_certificate().map_err(wrong)?;
        let inner = CertResolver::derived(move || Ok((certificate.clone(), key.clone_key())))?;
        Ok(Self { ca_certificates, certificate: inner, keys: Some(keys) })
    }
}

impl ClientConfig {
    /// Authenticates with a node certificate, as a node or an administrator.
    pub fn with_credentials(mut self, credentials: &Credentials) -> Result<Self, String> {
        let tls =
            ClientTls::new(&credentials.ca_certificates, Some(credentials.certificate.clone()))?;
        self.tls = Some(Arc::new(tls));
        Ok(self)
    }

    pub fn with_credentials_from(self, source: &CredentialSource) -> Result<Self, String> {
        self.with_credentials(&source.read()?)
    }
}

/// The verifier admits a client without a certificate, which then needs an access token.
pub fn client_verifier(authorities: &str) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let roots = Arc::new(parse_cas(authorities)?);
    let judge = WebPkiClientVerifier::builder_with_provider(roots, provider());
    judge.allow_unauthenticated().build().map_err(|error| error.to_string())
}

/// Whether a certificate is for the nodes' DNS name, and not through a wildcard. The CA may also
/// have signed certificates for other machines and for people (P11.4).
pub fn is_node_certificate(certificate: &CertificateDer<'_>) -> bool {
    let Ok(parsed) = ParsedCertificate::try_from(certificate) else { return false };
    let fits =
        |name| ServerName::try_from(name).is_ok_and(|it| verify_server_name(&parsed, &it).is_ok());
    fits(NODE) && !fits("wildcard.dtask.internal")
}

/// Verifies a node's own certificate as its peers will, both as server and as client.
fn verify_own(
    chain: &[CertificateDer<'_>],
    authorities: &str,
) -> Result<(), Box<dyn std::error::Error>> {
    let (own, between) = chain.split_first().ok_or("the file contains no certificate")?;
    let (roots, now) = (Arc::new(parse_cas(authorities)?), UnixTime::now());
    let callers = WebPkiServerVerifier::builder_with_provider(roots, provider()).build()?;
    callers.verify_server_cert(own, between, &ServerName::try_from(NODE)?, &[], now)?;
    if !is_node_certificate(own) {
        return Err("wildcard certificates are not accepted".into());
    }
    client_verifier(authorities)?.verify_client_cert(own, between, now)?;
    Ok(())
}
