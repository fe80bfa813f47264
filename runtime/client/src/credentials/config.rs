//! The credentials and the namespace with which a client, worker or node connects to nodes.

use std::fmt;
use std::sync::Arc;

use dtask_core::spec::FieldError;
use dtask_core::spec::qualify::check_namespace;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::{Request, Status};

use super::access::AccessFile;
use super::tls::ClientTls;

/// The request header that selects a namespace.
pub const NAMESPACE: &str = "dtask-namespace";
/// The request header that lists the serial numbers of the CAs that a client trusts, so that
/// `dtask cluster doctor` can find the clients that a rotation of the cluster key would lock out.
pub const TRUSTS: &str = "dtask-trusts";
/// A client with more CAs sends no such header, which would be too large.
const TRUSTS_MAX: usize = 16;

/// The credentials and the namespace for connections to a cluster. It is cheap to clone.
///
/// The default has neither and does not use TLS, as an unauthenticated cluster requires.
#[derive(Clone, Default)]
pub struct ClientConfig {
    pub(crate) tls: Option<Arc<ClientTls>>,
    pub(crate) headers: RequestHeaders,
}

impl ClientConfig {
    /// Sends requests in a namespace. An empty name selects none, and an invalid one is an error.
    pub fn with_namespace(mut self, namespace: &str) -> Result<Self, FieldError> {
        if !namespace.is_empty() {
            check_namespace("namespace", namespace)?;
            let value = namespace.parse().expect("a namespace has only letters, digits and dashes");
            self.headers.add(NAMESPACE, value);
        }
        Ok(self)
    }

    /// Whether requests name a namespace.
    pub fn has_namespace(&self) -> bool {
        self.headers.0.as_deref().into_iter().flatten().any(|(name, _)| *name == NAMESPACE)
    }

    /// Authenticates with the token of an access file, and trusts that file's CAs.
    pub fn with_access(mut self, access: &AccessFile) -> Result<Self, String> {
        let bearer = format!("Bearer {}", access.token).parse::<AsciiMetadataValue>();
        let mut bearer = bearer.map_err(|_| {
            "the access token contains characters that are not allowed in an HTTP header".to_owned()
        })?;
        bearer.set_sensitive(true);
        self.headers.add("authorization", bearer);
        let serials = super::trust::serial_numbers(&access.authority);
        if let Some(value) = serials.join(",").parse().ok().filter(|_| serials.len() <= TRUSTS_MAX)
        {
            self.headers.add(TRUSTS, value);
        }
        self.tls = Some(Arc::new(ClientTls::new(&access.authority, None)?));
        Ok(self)
    }

    /// Returns the trusted CA certificates as PEM, or `None` without credentials.
    pub fn ca_certificates(&self) -> Option<&str> {
        self.tls.as_ref().map(|tls| &*tls.ca_certificates)
    }
}

impl fmt::Debug for ClientConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientConfig").field("tls", &self.tls.is_some()).finish_non_exhaustive()
    }
}

/// The headers that a channel adds to each request. A node has none, so cloning them costs nothing
/// when it forwards a request.
#[derive(Clone, Debug, Default)]
pub struct RequestHeaders(Option<Arc<Vec<(&'static str, AsciiMetadataValue)>>>);

impl RequestHeaders {
    fn add(&mut self, name: &'static str, value: AsciiMetadataValue) {
        Arc::make_mut(self.0.get_or_insert_default()).push((name, value));
    }
}

impl Interceptor for RequestHeaders {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        for (name, value) in self.0.as_deref().into_iter().flatten() {
            request.metadata_mut().insert(*name, value.clone());
        }
        Ok(request)
    }
}
