//! The cluster key: a secret file from which each node derives its CA and certificates in memory
//! (P11.1), so that no certificate has to be issued, copied or renewed by hand.
//!
//! The file may contain several keys. The first one signs, and all are trusted. To rotate a key
//! without downtime, append the new one on every node, move it to the front, and remove the old.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use dtask_core::spec::text::shell_operand;
use jiff::tz::TimeZone;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, date_time_ymd,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::tls::NODE;
use super::trust::DERIVED_CA_NAME;
use crate::api::when;

/// The last line of each key in the file.
const PEM_END: &str = "-----END PRIVATE KEY-----";
/// The first and last year of the CA and of the certificates that DTask's own programs check.
const VALIDITY_YEARS: (i32, i32) = (2000, 2100);
/// The lifetime of the certificate for browsers and other clients. Browsers reject long-lived ones.
const PUBLIC_CERT_DAYS: i64 = 90;
const DAY_MICROS: i64 = 24 * 60 * 60 * 1_000_000;

/// The keys of a cluster key file. There is at least one.
pub struct ClusterKeys(Vec<KeyPair>);

pub type CertificateAndKey = (CertificateDer<'static>, PrivateKeyDer<'static>);

impl std::fmt::Debug for ClusterKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} keys", self.0.len())
    }
}

/// Creates a cluster key file that only its owner can read. An existing file is an error.
pub fn create_file(path: &Path) -> Result<(), String> {
    let key = ClusterKeys::generate_pem()
        .map_err(|error| format!("cannot generate a cluster key: {error}"))?;
    let file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| {
        file.write_all(key.as_bytes())?;
        file.sync_all()
    });
    written.map_err(|error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => {
            format!("{} already exists and was not overwritten", path.display())
        }
        _ => format!("cannot write {}: {error}", path.display()),
    })
}

/// Generates a P-256 key. The library's default is P-384, whose handshakes are many times slower.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

impl ClusterKeys {
    pub fn read(path: &Path) -> Result<Self, String> {
        let shown = path.display();
        let cannot = |error| format!("cannot read {shown}: {error}");
        check_permissions(path)?;
        Self::parse(&crate::text::read(path).map_err(cannot)?).map_err(|why| {
            format!("{shown}: {why}; create a cluster key with `dtask cluster key FILE`")
        })
    }

    pub fn generate_pem() -> Result<String, rcgen::Error> {
        new_key().map(|key| key.serialize_pem())
    }

    pub fn parse(text: &str) -> Result<Self, String> {
        let keys = text.split_inclusive(PEM_END).filter(|part| !part.trim().is_empty());
        let keys: Result<Vec<KeyPair>, _> = keys.map(|key| KeyPair::from_pem(key.trim())).collect();
        match keys {
            Ok(keys) if !keys.is_empty() => Ok(Self(keys)),
            Ok(_) => Err("the file is empty".to_owned()),
            Err(error) => Err(format!("the file is not a valid cluster key: {error}")),
        }
    }

    /// Returns one CA certificate for each key, as PEM.
    pub fn ca_certificates(&self) -> Result<String, rcgen::Error> {
        self.0.iter().map(|key| Ok(ca_params().self_signed(key)?.pem())).collect()
    }

    /// Issues the certificate that nodes and administrators present, both as server and as client.
    pub(super) fn node_certificate(&self) -> Result<CertificateAndKey, rcgen::Error> {
        let mut params = CertificateParams::new([NODE.to_owned()])?;
        set_long_validity(&mut params);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params)
    }

    /// Issues the certificate for HTTP clients of a node with these host names and addresses.
    pub fn public_certificate(&self, names: &[String]) -> Result<CertificateAndKey, rcgen::Error> {
        let mut params = CertificateParams::new(names)?;
        let day = |days: i64| {
            let time = when::now().plus_micros(days * DAY_MICROS).as_micros();
            let time = jiff::Timestamp::from_microsecond(time).unwrap_or_default();
            let date = time.to_zoned_datetime(TimeZone::UTC).date();
            let (month, day) = (date.month().unsigned_abs(), date.day().unsigned_abs());
            date_time_ymd(i32::from(date.year()), month, day)
        };
        // It starts a day early, because a client's clock may be behind.
        (params.not_before, params.not_after) = (day(-1), day(PUBLIC_CERT_DAYS));
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        self.sign(params)
    }

    fn sign(&self, mut params: CertificateParams) -> Result<CertificateAndKey, rcgen::Error> {
        params.distinguished_name = common_name("DTask node");
        params.use_authority_key_identifier_extension = true;
        let (key, authority) = (new_key()?, ca_params());
        let certificate = params.signed_by(&key, &Issuer::from_params(&authority, &self.0[0]))?;
        let key = PrivateKeyDer::try_from(key.serialize_der());
        let key = key.map_err(|_| rcgen::Error::CouldNotParseKeyPair)?;
        Ok((certificate.der().clone(), key))
    }
}

/// Fails if other users have access to a key file.
pub(super) fn check_permissions(path: &Path) -> Result<(), String> {
    let shown = path.display();
    let file = fs::metadata(path).map_err(|error| format!("cannot read {shown}: {error}"))?;
    if !is_private(file.uid(), file.mode()) {
        let operand = shell_operand(&path.to_string_lossy());
        return Err(format!(
            "{shown} is accessible to other users, and this key gives full control of the cluster; \
             run `chmod 600 {operand}`. A file that root owns may also be readable by its group, as \
             with `defaultMode: 0440` in a Kubernetes Secret volume"
        ));
    }
    Ok(())
}

/// Whether only a file's owner has access to it. Root may also let the file's group read it, which
/// is how Kubernetes gives a Secret to a container that does not run as root.
pub const fn is_private(owner: u32, mode: u32) -> bool {
    let forbidden = if owner == 0 { 0o037 } else { 0o077 };
    mode & forbidden == 0
}

fn ca_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(DERIVED_CA_NAME);
    set_long_validity(&mut params);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
    params
}

fn common_name(text: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}

/// Sets a validity period that contains the fixed time at which derived certificates are checked.
fn set_long_validity(params: &mut CertificateParams) {
    params.not_before = date_time_ymd(VALIDITY_YEARS.0, 1, 1);
    params.not_after = date_time_ymd(VALIDITY_YEARS.1, 1, 1);
}
