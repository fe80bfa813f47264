//! The CAs that a client or node trusts, and the clock against which it checks their certificates.
//!
//! Certificates that are derived from a cluster key are checked at a fixed time. A wrong clock then
//! cannot split a cluster, and a machine that was off for a year can rejoin (P11.2). Expiry would
//! protect nothing, because the key can sign a new certificate.

use std::sync::Arc;
use std::time::Duration;

use der::asn1::{AnyRef, ObjectIdentifier};
use der::{Decode as _, SliceReader, Tag, Tagged as _};
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::time_provider::{DefaultTimeProvider, TimeProvider};

/// The common name of a CA that is derived from a cluster key. It is the same on every node, so
/// that each node can verify the certificates of the others.
pub(super) const DERIVED_CA_NAME: &str = "DTask cluster";
/// A time in 2033, within the validity period of every derived node certificate.
const FIXED_TIME: Duration = Duration::from_secs(2_000_000_000);

/// Parses CA certificates from PEM. Fails if there is none, or if one is invalid.
pub fn parse_cas(ca_certificates: &str) -> Result<RootCertStore, String> {
    let mut store = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(ca_certificates.as_bytes()) {
        let added = certificate.map_err(|error| error.to_string());
        let added = added.and_then(|it| store.add(it).map_err(|error| error.to_string()));
        added.map_err(|error| format!("invalid CA certificate: {error}"))?;
    }
    if store.is_empty() {
        Err("no CA certificate in PEM format was found".to_owned())
    } else {
        Ok(store)
    }
}

/// The serial numbers of these CAs, in lowercase hexadecimal without leading zeros. They identify a
/// cluster key, whose certificate is signed again, and so differs, each time it is derived.
pub fn serial_numbers(ca_certificates: &str) -> Vec<String> {
    let serial = |certificate: CertificateDer<'_>| {
        let mut fields = SliceReader::new(AnyRef::from_der(&certificate).ok()?.value()).ok()?;
        let mut signed = SliceReader::new(AnyRef::decode(&mut fields).ok()?.value()).ok()?;
        // An optional version precedes it.
        let mut first = std::iter::from_fn(|| AnyRef::decode(&mut signed).ok());
        let number = first.find(|field| field.tag() == Tag::Integer)?;
        let digits: String = number.value().iter().map(|byte| format!("{byte:02x}")).collect();
        Some(digits.trim_start_matches('0').to_owned())
    };
    CertificateDer::pem_slice_iter(ca_certificates.as_bytes())
        .flatten()
        .filter_map(serial)
        .collect()
}

/// Whether all of these CAs are derived from cluster keys, judging by their names.
pub(super) fn are_derived(cas: &RootCertStore) -> bool {
    cas.roots.iter().all(|root| only_attribute(&root.subject) == Some(DERIVED_CA_NAME.as_bytes()))
}

/// Returns the value of a distinguished name that consists of one X.520 attribute, such as a common
/// name. `name` is the content of the name's DER sequence.
fn only_attribute(name: &[u8]) -> Option<&[u8]> {
    const X520: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4");
    let attribute = AnyRef::from_der(AnyRef::from_der(name).ok()?.value()).ok()?;
    let fields = attribute.sequence(|fields| {
        Ok::<_, der::Error>((ObjectIdentifier::decode(fields)?, AnyRef::decode(fields)?))
    });
    fields.ok().filter(|(kind, _)| kind.parent() == Some(X520)).map(|(_, value)| value.value())
}

/// Returns the clock for certificates that these CAs have signed: a fixed time if they are derived
/// from cluster keys, and the system clock for an organization's own CAs.
pub fn clock(ca_certificates: &str) -> Result<Arc<dyn TimeProvider>, String> {
    let derived = are_derived(&parse_cas(ca_certificates)?);
    Ok(if derived { Arc::new(FixedTime) } else { Arc::new(DefaultTimeProvider) })
}

#[derive(Debug)]
struct FixedTime;

impl TimeProvider for FixedTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(FIXED_TIME))
    }
}

#[cfg(all(test, feature = "node"))]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

    use super::*;

    fn is_derived(name: &[(DnType, &str)]) -> bool {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        name.iter().for_each(|(kind, value)| params.distinguished_name.push(kind.clone(), *value));
        let certificate = params.self_signed(&KeyPair::generate().expect("a key")).expect("a CA");
        are_derived(&parse_cas(&certificate.pem()).expect("valid PEM"))
    }

    #[test]
    fn ca_is_derived_only_if_the_reserved_name_is_its_whole_subject() {
        let (reserved, other) =
            ((DnType::CommonName, "DTask cluster"), (DnType::OrganizationName, "A"));
        assert!(is_derived(std::slice::from_ref(&reserved)));
        assert!(!is_derived(&[(DnType::CommonName, "DTask cluster 2")]));
        assert!(!is_derived(&[reserved.clone(), other.clone()]) && !is_derived(&[other, reserved]));
    }
}
