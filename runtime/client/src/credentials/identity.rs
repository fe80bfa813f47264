//! What this process shows wherever it connects: the cluster's key, or a token. A process has one identity,
//! told at its start; every connection takes it from here, so none can be forgotten.

use std::io;
use std::sync::{Arc, OnceLock};

use dtask_core::spec::FieldError;
use dtask_core::spec::home::check_namespace;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{CertificateError, ClientConfig, Error};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};

use super::access::Access;
use super::keys::trusted;
use super::moment::clock;
use super::proof::{Papers, Proof};
use super::shown::Shown;
use crate::credentials::tls::NODE;
use crate::credentials::tls::{VERSIONS, provider};

/// The header by which a call names its namespace.
pub const NAMESPACE: &str = "dtask-namespace";

static OWN: OnceLock<Identity> = OnceLock::new();
static HOME: OnceLock<MetadataValue<Ascii>> = OnceLock::new();

/// What is shown.
pub struct Identity {
    encrypts: Arc<ClientConfig>,
    bearer: Option<MetadataValue<Ascii>>,
    /// Certificates as PEM.
    authority: String,
}

impl Identity {
    /// Whoever has what makes a scheduler.
    ///
    /// # Errors
    /// In words: a key or certificate that cannot be used.
    pub fn of_proof(proof: &Proof) -> Result<Self, String> {
        Self::of(&proof.read()?)
    }

    pub fn of(papers: &Papers) -> Result<Self, String> {
        let encrypts = config(&papers.authorities, Some(papers.inner.clone()))?;
        Ok(Self { encrypts, bearer: None, authority: papers.authorities.clone() })
    }

    /// Whoever has this token.
    ///
    /// # Errors
    /// In words: what is wrong with the access file.
    pub fn of_access(access: &Access) -> Result<Self, String> {
        let bearer = format!("Bearer {}", access.token).parse();
        let mut bearer: MetadataValue<Ascii> = bearer.map_err(|_| {
            "the access token contains characters that are not allowed in an HTTP header".to_owned()
        })?;
        bearer.set_sensitive(true);
        let encrypts = config(&access.authority, None)?;
        Ok(Self { encrypts, bearer: Some(bearer), authority: access.authority.clone() })
    }

    /// Shows it from now on. The first one stays.
    pub fn show(self) {
        let _shown_already = OWN.set(self);
    }

    /// The authorities that it believes, as PEM.
    pub fn authority() -> Option<&'static str> {
        OWN.get().map(|own| &*own.authority)
    }
}

pub fn config(authority: &str, shown: Option<Arc<Shown>>) -> Result<Arc<ClientConfig>, String> {
    let wrong = |error: &dyn std::fmt::Display| format!("cannot configure TLS: {error}");
    let builder = ClientConfig::builder_with_details(provider(), clock(authority)?)
        .with_protocol_versions(VERSIONS)
        .map_err(|error| wrong(&error))?
        .with_root_certificates(trusted(authority)?);
    let mut config = match shown {
        Some(shown) => builder.with_client_cert_resolver(shown),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// From now on this process asks in a namespace, unless the name is empty. The first one stays.
///
/// # Errors
/// It is no name of one.
pub fn enter(namespace: &str) -> Result<(), FieldError> {
    if !namespace.is_empty() {
        check_namespace("namespace", namespace)?;
        HOME.get_or_init(|| namespace.parse().expect("it has letters, digits and dashes"));
    }
    Ok(())
}

/// Whether this process encrypts what it says.
pub fn is_shown() -> bool {
    OWN.get().is_some()
}

/// Performs the TLS handshake, and accepts only a node of the cluster.
pub async fn encrypt(stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
    let own = OWN.get().ok_or_else(|| {
        io::Error::other("no access file, cluster key or node certificate is configured")
    })?;
    let name = ServerName::try_from(NODE).map_err(io::Error::other)?;
    let stream = TlsConnector::from(own.encrypts.clone()).connect(name, stream).await;
    stream.map_err(|error| in_words(&error))
}

/// What most often lies behind a handshake that fails.
fn in_words(error: &io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    let said = match cause {
        Some(Error::InvalidCertificate(
            CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. },
        )) => "the node's certificate has expired or is not valid yet; check the clocks of both \
               machines, and renew the node's --node-cert"
            .to_owned(),
        Some(Error::InvalidCertificate(_)) => {
            "the node's certificate is not trusted: the node may belong to another cluster, or the \
             cluster key may have been rotated"
                .to_owned()
        }
        Some(Error::InvalidMessage(_)) => {
            "the node does not use TLS, but credentials were given; to connect to an \
             unauthenticated cluster, omit them (unset DTASK_ACCESS and DTASK_CLUSTER_KEY)"
                .to_owned()
        }
        Some(_) | None => error.to_string(),
    };
    io::Error::new(error.kind(), said)
}

/// Puts the token and the namespace on each request.
#[derive(Clone, Copy, Debug)]
pub struct Bearer;

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(bearer) = OWN.get().and_then(|own| own.bearer.as_ref()) {
            request.metadata_mut().insert("authorization", bearer.clone());
        }
        if let Some(home) = HOME.get() {
            request.metadata_mut().insert(NAMESPACE, home.clone());
        }
        Ok(request)
    }
}
