//! Supplies the certificate for TLS handshakes, and periodically reloads or reissues it. If that
//! fails, the previous certificate stays in use.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use der::Decode as _;
use dtask_core::time::Timestamp;
use tokio_rustls::rustls::SignatureScheme;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use x509_cert::certificate::{CertificateInner, Raw};

use super::keys::CertificateAndKey;
use crate::credentials::tls::provider;

/// How long certificate files are cached. Nothing notifies the process when they are renewed.
const FILE_MAX_AGE: Duration = Duration::from_secs(1);
/// How long a certificate that is derived from the cluster key is used before it is reissued.
const DERIVED_MAX_AGE: Duration = Duration::from_hours(24);
/// Expiry is reported this long in advance, or in the last quarter of a shorter validity period.
const EXPIRY_WARNING: Duration = Duration::from_hours(14 * 24);

type LoadFn = Box<dyn Fn() -> Result<CertifiedKey, String> + Send + Sync>;

/// A certificate that refreshes itself, for both the server's and the client's side of a handshake.
pub struct CertResolver {
    load: LoadFn,
    max_age: Duration,
    cached: Mutex<CachedCertificate>,
}

struct CachedCertificate {
    loaded_at: Instant,
    pair: Arc<CertifiedKey>,
    /// The error of the last refresh, if it failed.
    refresh_error: Option<String>,
}

impl std::fmt::Debug for CertResolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a certificate")
    }
}

impl CertResolver {
    pub fn from_files(
        read: impl Fn() -> Result<CertifiedKey, String> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, String> {
        Self::new(Box::new(read), FILE_MAX_AGE)
    }

    pub fn derived(
        sign: impl Fn() -> Result<CertificateAndKey, rcgen::Error> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, String> {
        let make = move || {
            let (certificate, key) =
                sign().map_err(|error| format!("cannot sign a certificate: {error}"))?;
            CertifiedKey::from_der(vec![certificate], key, &provider()).map_err(|it| it.to_string())
        };
        Self::new(Box::new(make), DERIVED_MAX_AGE)
    }

    fn new(load: LoadFn, max_age: Duration) -> Result<Arc<Self>, String> {
        let now = CachedCertificate {
            loaded_at: Instant::now(),
            pair: Arc::new(load()?),
            refresh_error: None,
        };
        Ok(Arc::new(Self { load, max_age, cached: Mutex::new(now) }))
    }

    /// Returns a warning if the certificate expires soon, has expired or could not be reloaded.
    pub fn trouble(&self) -> Option<String> {
        let current = self.current();
        let Some((first, last)) = validity(current.pair.cert.first()?) else {
            return Some(
                "has dates that cannot be parsed, so its expiry is not monitored".to_owned(),
            );
        };
        let now = UnixTime::now().as_secs();
        if now + EXPIRY_WARNING.as_secs().min(last.saturating_sub(first) / 4) < last {
            return current.refresh_error.as_ref().map(|why| {
                format!("could not be reloaded, so the previous one is still in use: {why}")
            });
        }
        let ends = if now > last { "expired" } else { "expires" };
        Some(format!(
            "{ends} at {}; replace its files with a renewed certificate and key",
            Timestamp::from_seconds(last.cast_signed())
        ))
    }

    fn current(&self) -> MutexGuard<'_, CachedCertificate> {
        let mut now = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        if now.loaded_at.elapsed() >= self.max_age {
            now.loaded_at = Instant::now();
            now.refresh_error = (self.load)().map(|made| now.pair = Arc::new(made)).err();
        }
        now
    }
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current().pair.clone())
    }
}

impl ResolvesClientCert for CertResolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current().pair.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Reads a certificate chain and its private key from PEM files.
pub fn read_pair(chain: &Path, key: &Path) -> Result<CertifiedKey, String> {
    let all = CertificateDer::pem_file_iter(chain).and_then(Iterator::collect);
    let all: Vec<_> = all.map_err(|error| format!("{}: {error}", chain.display()))?;
    let own =
        PrivateKeyDer::from_pem_file(key).map_err(|error| format!("{}: {error}", key.display()))?;
    // A renewal writes the files one after the other, so the two may not match for a moment.
    CertifiedKey::from_der(all, own, &provider()).map_err(|error| {
        format!(
            "certificate {} and key {} are not a valid pair: {error}",
            chain.display(),
            key.display()
        )
    })
}

/// Returns the first and last valid second of a certificate, as Unix time.
fn validity(certificate: &CertificateDer<'_>) -> Option<(u64, u64)> {
    // `Raw` also accepts certificates that break RFC 5280, such as those with a long serial number.
    let certificate = CertificateInner::<Raw>::from_der(certificate).ok()?;
    let validity = certificate.tbs_certificate().validity();
    let [first, last] = [validity.not_before, validity.not_after].map(|it| it.to_unix_duration());
    Some((first.as_secs(), last.as_secs()))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    #[test]
    fn validity_is_read_in_both_time_formats() {
        let mut params = CertificateParams::default();
        // X.509 uses UTCTime before 2050, and GeneralizedTime from then on.
        (params.not_before, params.not_after) =
            (date_time_ymd(2000, 1, 1), date_time_ymd(2100, 1, 1));
        params.serial_number = Some(vec![0x7f; 30].into());
        let certificate = params.self_signed(&KeyPair::generate().expect("a key")).expect("signed");
        assert_eq!(super::validity(certificate.der()), Some((946_684_800, 4_102_444_800)));
    }
}
