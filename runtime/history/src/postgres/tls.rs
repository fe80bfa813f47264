//! libpq's TLS parameters, and the rustls configuration that implements them.
//!
//! Files are read for each connection, so a renewed certificate needs no restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use dtask_client::credentials::tls::ring_provider;
use pkcs8::EncryptedPrivateKeyInfoRef;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{ClientConfig, SupportedProtocolVersion};

use super::parameters::Parameters;
use super::verifier::{Roots, Trust, Verifier};

/// The ALPN protocol that `sslnegotiation=direct` requires.
pub(super) const ALPN: &[u8] = b"postgresql";

/// `sslmode`, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

const MODES: [(&str, Mode); 6] = [
    ("disable", Mode::Disable),
    ("allow", Mode::Allow),
    ("prefer", Mode::Prefer),
    ("require", Mode::Require),
    ("verify-ca", Mode::VerifyCa),
    ("verify-full", Mode::VerifyFull),
];

/// The TLS parameters of a URL.
pub(super) struct Tls {
    pub(super) mode: Mode,
    /// The handshake starts without asking the server first.
    pub(super) is_direct: bool,
    versions: Vec<&'static SupportedProtocolVersion>,
    sends_server_name: bool,
    trusts_system: bool,
    root: PemSource,
    revocations: PemSource,
    certificate: PemSource,
    key: PemSource,
    key_password: Option<String>,
}

enum PemSource {
    None,
    /// A file in `~/.postgresql`, which need not exist.
    Default(PathBuf),
    File(PathBuf),
    Inline(String),
}

impl PemSource {
    fn read(&self) -> Result<Option<Vec<u8>>> {
        match self {
            Self::None => Ok(None),
            Self::Default(path) if !path.exists() => Ok(None),
            Self::Default(path) | Self::File(path) => {
                let text = std::fs::read(path);
                text.map(Some).with_context(|| format!("cannot read {}", path.display()))
            }
            Self::Inline(text) => Ok(Some(text.clone().into_bytes())),
        }
    }

    /// All PEM sections of one type, of which there must be at least one.
    fn sections<T: PemObject>(&self, name: &str) -> Result<Option<Vec<T>>> {
        let Some(text) = self.read()? else { return Ok(None) };
        let sections = T::pem_slice_iter(&text).collect::<Result<Vec<_>, _>>().ok();
        let sections = sections.filter(|sections| !sections.is_empty());
        sections.map(Some).with_context(|| format!("{} is not valid PEM", self.describe(name)))
    }

    fn describe(&self, name: &str) -> String {
        match self {
            Self::Default(path) | Self::File(path) => format!("{name} ({})", path.display()),
            Self::None | Self::Inline(_) => name.to_owned(),
        }
    }
}

impl Tls {
    /// Fails if a value is invalid, or two values contradict each other.
    pub(super) fn new(parameters: &Parameters, home: Option<&Path>) -> Result<Self> {
        let source = |name, file: &str| match (parameters.get(name), home) {
            (Some(text), _) if text.contains("-----BEGIN") => PemSource::Inline(text.to_owned()),
            (Some(path), _) => PemSource::File(path.into()),
            (None, Some(home)) => PemSource::Default(home.join(".postgresql").join(file)),
            (None, None) => PemSource::None,
        };
        let trusts_system = parameters.get("sslrootcert") == Some("system");
        let default_mode = if trusts_system { Mode::VerifyFull } else { Mode::Prefer };
        let mode = parameters.choice("sslmode", &MODES)?.unwrap_or(default_mode);
        ensure!(
            !trusts_system || mode == Mode::VerifyFull,
            "sslrootcert=system requires sslmode=verify-full, because anyone can get a certificate \
             from a public CA"
        );
        ensure!(
            parameters.get("sslrootcert").is_none()
                || mode == Mode::Disable
                || mode >= Mode::Require,
            "sslrootcert is set, but this sslmode does not check the server's certificate; add \
             sslmode=verify-full"
        );
        let negotiations = [("postgres", false), ("direct", true)];
        let is_direct = parameters.choice("sslnegotiation", &negotiations)? == Some(true);
        ensure!(
            !is_direct || mode >= Mode::Require,
            "sslnegotiation=direct requires sslmode=require, verify-ca or verify-full"
        );
        let minors = [("TLSv1", 0), ("TLSv1.1", 1), ("TLSv1.2", 2), ("TLSv1.3", 3)];
        let min = parameters.choice("ssl_min_protocol_version", &minors)?.unwrap_or(2);
        let max = parameters.choice("ssl_max_protocol_version", &minors[2..])?.unwrap_or(3);
        ensure!(min <= max, "ssl_min_protocol_version is above ssl_max_protocol_version");
        let versions = [(2, &TLS12), (3, &TLS13)].into_iter();
        let versions = versions.filter(|(minor, _)| (min..=max).contains(minor));
        let certificate =
            parameters.choice("sslcertmode", &[("disable", false), ("allow", true)])?;
        Ok(Self {
            mode,
            is_direct,
            versions: versions.map(|(_, version)| version).collect(),
            sends_server_name: parameters.choice("sslsni", &[("0", false), ("1", true)])?
                != Some(false),
            trusts_system,
            root: source("sslrootcert", "root.crt"),
            revocations: source("sslcrl", "root.crl"),
            certificate: match certificate {
                Some(false) => PemSource::None,
                Some(true) | None => source("sslcert", "postgresql.crt"),
            },
            key: source("sslkey", "postgresql.key"),
            key_password: parameters.get("sslpassword").map(str::to_owned),
        })
    }

    /// The configuration for a connection to `host`. Fails if a certificate or key is unreadable.
    pub(super) fn config(&self, host: &str) -> Result<ClientConfig> {
        let provider = Arc::new(ring_provider());
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Verifier { trust: self.trust(host)?, algorithms };
        let identity = self.identity(&provider)?;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&self.versions)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match identity {
            Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
            None => builder.with_no_client_auth(),
        };
        config.enable_sni = self.sends_server_name;
        config.alpn_protocols.extend(self.is_direct.then(|| ALPN.to_vec()));
        Ok(config)
    }

    /// What the server's certificate must satisfy, or `None` if it is not checked.
    fn trust(&self, host: &str) -> Result<Option<Trust>> {
        if self.mode < Mode::Require {
            return Ok(None);
        }
        let (roots, description) = if self.trusts_system {
            let certificates = rustls_native_certs::load_native_certs().certs;
            ensure!(
                !certificates.is_empty(),
                "this system has no CA certificates; install them, or remove sslrootcert=system to \
                 use Mozilla's CAs"
            );
            (Roots::Given(certificates), "the system's trust store".to_owned())
        } else if let Some(certificates) = self.root.sections("sslrootcert")? {
            (Roots::Given(certificates), self.root.describe("sslrootcert"))
        } else if self.mode == Mode::Require {
            return Ok(None);
        } else {
            (Roots::Mozilla, "Mozilla's list; name your CA's file in sslrootcert".to_owned())
        };
        // Anyone can get a certificate from a public CA, so only its name proves anything.
        let checks_name = self.mode == Mode::VerifyFull || matches!(roots, Roots::Mozilla);
        Ok(Some(Trust {
            roots,
            description,
            host: checks_name.then(|| host.to_owned()),
            revocations: self.revocations.sections("sslcrl")?.unwrap_or_default(),
        }))
    }

    /// The client certificate with its key.
    fn identity(&self, provider: &CryptoProvider) -> Result<Option<CertifiedKey>> {
        let Some(chain) = self.certificate.sections::<CertificateDer<'_>>("sslcert")? else {
            return Ok(None);
        };
        let text = self.key.read()?.context("the client certificate has no key; set sslkey")?;
        let key = self.private_key(text).and_then(|key| {
            provider.key_provider.load_private_key(key).map_err(anyhow::Error::from)
        });
        let key = key.with_context(|| format!("cannot use {}", self.key.describe("sslkey")))?;
        // `CertifiedKey::from_der` would refuse an X.509 v1 certificate.
        Ok(Some(CertifiedKey::new(chain, key)))
    }

    fn private_key(&self, text: Vec<u8>) -> Result<PrivateKeyDer<'static>> {
        let Ok(pem) = std::str::from_utf8(&text) else {
            return PrivateKeyDer::try_from(text).map_err(|_| anyhow!("it is not PEM or DER"));
        };
        if pem.contains("Proc-Type: 4,ENCRYPTED") {
            bail!("its encryption format is obsolete; convert it with `openssl pkcs8 -topk8`");
        }
        if !pem.contains("ENCRYPTED PRIVATE KEY") {
            return PrivateKeyDer::from_pem_slice(&text).ok().context("it has no private key");
        }
        let password = self.key_password.as_ref().context("it is encrypted; set sslpassword")?;
        // The PEM reader skips sections with an unknown label.
        let relabelled = pem.replace("ENCRYPTED PRIVATE KEY", "PRIVATE KEY");
        let der = PrivatePkcs8KeyDer::from_pem_slice(relabelled.as_bytes()).ok();
        let key = der.and_then(|der| {
            EncryptedPrivateKeyInfoRef::try_from(der.secret_pkcs8_der())
                .ok()?
                .decrypt(password)
                .ok()
        });
        let key = key.context("sslpassword is wrong, or the key is not encrypted with AES")?;
        Ok(PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into())
    }
}
