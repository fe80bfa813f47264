//! Verifies a PostgreSQL server's certificate by libpq's rules. webpki checks the chain.

use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, ensure};
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, CertificateRevocationListDer, InvalidSignature,
    ServerName, SignatureVerificationAlgorithm, TrustAnchor, UnixTime,
};
use tokio_rustls::rustls::{self, DigitallySignedStruct, OtherError, SignatureScheme};
use webpki::{
    BorrowedCertRevocationList, CertRevocationList, EndEntityCert, ExpirationPolicy, KeyUsage,
    RevocationOptionsBuilder,
};

use super::certificate::{Certificate, Normalized, name_matches};

const MALFORMED: &str = "the server's certificate is malformed";

#[derive(Debug)]
pub(super) struct Verifier {
    /// With `None`, the server only has to own the key of its certificate.
    pub(super) trust: Option<Trust>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
pub(super) struct Trust {
    pub(super) roots: Roots,
    /// Where the roots come from, for messages.
    pub(super) description: String,
    /// The name that the certificate must have.
    pub(super) host: Option<String>,
    pub(super) revocations: Vec<CertificateRevocationListDer<'static>>,
}

#[derive(Debug)]
pub(super) enum Roots {
    Given(Vec<CertificateDer<'static>>),
    Mozilla,
}

impl Roots {
    /// webpki trusts any anchor, so this leaves out the roots that OpenSSL refuses: expired ones,
    /// and those that are neither a CA nor the server's own certificate.
    fn anchors(&self, server: &CertificateDer<'_>, now: UnixTime) -> Vec<TrustAnchor<'_>> {
        let Self::Given(roots) = self else { return webpki_roots::TLS_SERVER_ROOTS.to_vec() };
        let is_usable = |der: &CertificateDer<'_>| -> Result<bool> {
            let root = Certificate::parse(der)?;
            Ok(root.is_valid_at(now.as_secs())? && (der[..] == server[..] || root.is_ca()?))
        };
        let usable = roots.iter().filter(|root| is_usable(root).unwrap_or(false));
        usable.filter_map(|root| webpki::anchor_from_trusted_cert(root).ok()).collect()
    }
}

impl Verifier {
    pub(super) fn verify(
        &self,
        server: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<()> {
        let Some(trust) = &self.trust else { return Ok(()) };
        let certificate = Certificate::parse(server).context(MALFORMED)?;
        if let Some(host) = &trust.host {
            let names = certificate.names_for(host).context(MALFORMED)?;
            ensure!(
                names.iter().any(|name| name_matches(name, host)),
                "the server's certificate is for {names:?}, not for {host:?}"
            );
        }
        let normalized = certificate.normalized(trust.host.as_deref()).context(MALFORMED)?;
        let algorithms = self.algorithms.all.iter();
        let algorithms: Vec<_> = algorithms
            .map(|inner| OverOriginal { inner: *inner, normalized: &normalized })
            .collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            algorithms.iter().map(|algorithm| algorithm as _).collect();
        let lists = trust.revocations.iter().map(|der| BorrowedCertRevocationList::from_der(der));
        let lists: Vec<CertRevocationList<'_>> = lists
            .map(|list| list.map(Into::into))
            .collect::<Result<_, _>>()
            .context("sslcrl must hold version 2 revocation lists")?;
        let lists: Vec<_> = lists.iter().collect();
        let revocation = RevocationOptionsBuilder::new(&lists).ok();
        let revocation =
            revocation.map(|it| it.with_expiration_policy(ExpirationPolicy::Enforce).build());
        let der = CertificateDer::from(&normalized.der[..]);
        let anchors = trust.roots.anchors(server, now);
        let usage = KeyUsage::server_auth();
        EndEntityCert::try_from(&der)
            .context(MALFORMED)?
            .verify_for_usage(&algorithms, &anchors, intermediates, now, usage, revocation, None)
            .map(drop)
            .map_err(|error| anyhow!("the server's certificate {}", explain(&error, trust)))
    }
}

fn explain(error: &webpki::Error, trust: &Trust) -> String {
    match error {
        webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey => {
            format!("is not signed by an unexpired CA in {}", trust.description)
        }
        webpki::Error::CertExpired { .. } => "has expired".to_owned(),
        webpki::Error::CertNotValidYet { .. } => "is not valid yet".to_owned(),
        webpki::Error::CertRevoked => "is revoked".to_owned(),
        other => format!("is not accepted: {other}"),
    }
}

/// Checks the signature of a normalized certificate against the bytes that its issuer signed. All
/// other signatures are checked as usual.
#[derive(Debug)]
struct OverOriginal<'a> {
    inner: &'static dyn SignatureVerificationAlgorithm,
    normalized: &'a Normalized,
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let Normalized { rewritten, original, .. } = self.normalized;
        let message = if message == rewritten { original } else { message };
        self.inner.verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(end_entity, intermediates, now).map_err(refusal)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(
            message,
            &readable(certificate)?,
            signature,
            &self.algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(
            message,
            &readable(certificate)?,
            signature,
            &self.algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// A certificate with the same public key, in a form that rustls can read.
fn readable(der: &CertificateDer<'_>) -> Result<CertificateDer<'static>, rustls::Error> {
    let normalized = Certificate::parse(der).and_then(|certificate| certificate.normalized(None));
    Ok(normalized.context(MALFORMED).map_err(refusal)?.der.into())
}

fn refusal(error: anyhow::Error) -> rustls::Error {
    let error: Box<dyn std::error::Error + Send + Sync> = format!("{error:#}").into();
    rustls::Error::Other(OtherError(Arc::from(error)))
}
