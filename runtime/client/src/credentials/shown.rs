//! A certificate that is shown, and made or read anew from time to time. When that fails the former one
//! is shown on.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dtask_core::time::Timestamp;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{CertificateError, Error, SignatureScheme};

use super::keys::Signed;
use crate::credentials::tls::provider;

/// An organisation's files are looked at again after so long: whoever renews them tells nobody.
const FILES_KEPT: Duration = Duration::from_secs(1);
/// What is derived from the cluster's key is made anew after so long.
const DERIVED_KEPT: Duration = Duration::from_hours(24);
/// A certificate's end is told so long before, or in the last quarter of a shorter life.
const WARNING: Duration = Duration::from_hours(14 * 24);

type Make = Box<dyn Fn() -> Result<CertifiedKey, String> + Send + Sync>;

/// The certificate of now.
pub struct Shown {
    make: Make,
    kept: Duration,
    now: Mutex<Current>,
}

struct Current {
    since: Instant,
    pair: Arc<CertifiedKey>,
    /// Why it is not a newer one.
    stale: Option<String>,
}

impl std::fmt::Debug for Shown {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a certificate")
    }
}

impl Shown {
    pub fn of_files(
        read: impl Fn() -> Result<CertifiedKey, String> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, String> {
        Self::new(Box::new(read), FILES_KEPT)
    }

    pub fn derived(
        sign: impl Fn() -> Result<Signed, rcgen::Error> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, String> {
        let make = move || {
            let (certificate, key) =
                sign().map_err(|error| format!("cannot sign a certificate: {error}"))?;
            CertifiedKey::from_der(vec![certificate], key, &provider()).map_err(|it| it.to_string())
        };
        Self::new(Box::new(make), DERIVED_KEPT)
    }

    fn new(make: Make, kept: Duration) -> Result<Arc<Self>, String> {
        let now = Current { since: Instant::now(), pair: Arc::new(make()?), stale: None };
        Ok(Arc::new(Self { make, kept, now: Mutex::new(now) }))
    }

    /// What somebody must do about it, if anything.
    pub fn trouble(&self, judge: &dyn ClientCertVerifier) -> Option<String> {
        let current = self.current();
        let (first, last) = dates(current.pair.cert.first()?, judge).unwrap_or((0, u64::MAX));
        let now = UnixTime::now().as_secs();
        if now + WARNING.as_secs().min(last.saturating_sub(first) / 4) < last {
            return current.stale.as_ref().map(|why| {
                format!("could not be reloaded, so the previous one is still in use: {why}")
            });
        }
        let ends = if now > last { "expired" } else { "expires" };
        Some(format!(
            "{ends} at {}; replace its files with a renewed certificate and key",
            Timestamp::from_seconds(last.cast_signed())
        ))
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        let mut now = self.now.lock().unwrap_or_else(PoisonError::into_inner);
        if now.since.elapsed() >= self.kept {
            now.since = Instant::now();
            now.stale = (self.make)().map(|made| now.pair = Arc::new(made)).err();
        }
        now
    }
}

impl ResolvesServerCert for Shown {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current().pair.clone())
    }
}

impl ResolvesClientCert for Shown {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current().pair.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Certificates and their key, as PEM.
pub fn read_pair(chain: &Path, key: &Path) -> Result<CertifiedKey, String> {
    let all = CertificateDer::pem_file_iter(chain).and_then(Iterator::collect);
    let all: Vec<_> = all.map_err(|error| format!("{}: {error}", chain.display()))?;
    let own =
        PrivateKeyDer::from_pem_file(key).map_err(|error| format!("{}: {error}", key.display()))?;
    // Whoever renews them writes one file after the other: a pair that does not fit is none yet.
    CertifiedKey::from_der(all, own, &provider()).map_err(|error| {
        format!(
            "certificate {} and key {} are not a valid pair: {error}",
            chain.display(),
            key.display()
        )
    })
}

/// The first and the last second of a certificate. A judge looks at these before the issuer, and names
/// them when he refuses, which spares a second parser of X.509.
fn dates(certificate: &CertificateDer<'_>, judge: &dyn ClientCertVerifier) -> Option<(u64, u64)> {
    let refused_at = |second| {
        let moment = UnixTime::since_unix_epoch(Duration::from_secs(second));
        match judge.verify_client_cert(certificate, &[], moment) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidYetContext { not_before: bound, .. }
                | CertificateError::ExpiredContext { not_after: bound, .. },
            )) => Some(bound.as_secs()),
            _ => None,
        }
    };
    Some((refused_at(0).unwrap_or(0), refused_at(u64::MAX)?))
}
