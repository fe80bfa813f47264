//! Fuzzes the verification of a PostgreSQL server's certificate, which DTask rewrites before webpki
//! sees it. Only bytes that the CA signed may be accepted, rewriting must keep all other fields as
//! the x509-cert library reads them, and a name that webpki accepts must be accepted.

use std::time::Duration;

use dtask_history::postgres::fuzzing::{channel_binding, names_host, normalized, verify};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use webpki::EndEntityCert;
use x509_cert::Certificate;
use x509_cert::der::asn1::{AnyRef, BitString};
use x509_cert::der::oid::AssociatedOid as _;
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::{BasicConstraints, SubjectAltName};

/// The CA that signed the seeds. Its key was discarded.
const CA: &[u8] = include_bytes!("certificate_ca.der");
/// A time in 2033, when the CA is valid.
const NOW: Duration = Duration::from_secs(2_000_000_000);
const HOSTS: [&str; 4] = ["localhost", "a.db.test", "127.0.0.1", "::1"];

/// The first byte selects the host, and the rest is a certificate in DER.
pub(crate) fn run(data: &[u8]) {
    let Some((&choice, der)) = data.split_first() else { return };
    let host = HOSTS[usize::from(choice) % HOSTS.len()];
    if verify(der, CA, host, NOW).is_ok() {
        assert_eq!(is_signed(der, CA), Some(true), "the CA did not sign it");
        assert_eq!(names_host(der, host).ok(), Some(true));
    }
    // `sslrootcert` may be the server's own certificate.
    if verify(der, der, host, NOW).is_ok() {
        assert_eq!(names_host(der, host).ok(), Some(true));
    }
    if let Ok(hash) = channel_binding(der) {
        assert!([32, 48, 64].contains(&hash.len()));
    }
    if let Ok(is_named) = names_host(der, host)
        && let Ok(parsed) = EndEntityCert::try_from(&der.into())
    {
        let name = host.try_into().expect("a valid host");
        assert!(is_named || parsed.verify_is_valid_for_subject_name(&name).is_err(), "{host}");
    }
    if let Ok(rewritten) = normalized(der, None) {
        assert_eq!(normalized(&rewritten, None).ok(), Some(rewritten));
    }
    // The library also reads some encodings that are not DER.
    if let Ok(original) = Certificate::from_der(der)
        && original.to_der().is_ok_and(|encoded| encoded == der)
    {
        assert!(normalized(der, None).is_ok(), "the library reads it");
        if let Ok(rewritten) = normalized(der, Some(host)) {
            compare(&original, &Certificate::from_der(&rewritten).expect("a certificate"));
            assert_eq!(names_host(&rewritten, host).ok(), Some(true));
        }
    }
}

/// Checks the signature of the first part of `der` with ring alone.
fn is_signed(der: &[u8], issuer: &[u8]) -> Option<bool> {
    let [signed, _, signature] = Vec::<AnyRef<'_>>::from_der(der).ok()?[..] else { return None };
    let (signed, signature) = (signed.to_der().ok()?, signature.decode_as::<BitString>().ok()?);
    let issuer = Certificate::from_der(issuer).ok()?;
    let key = issuer.tbs_certificate().subject_public_key_info().subject_public_key.raw_bytes();
    let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key);
    Some(key.verify(&signed, signature.raw_bytes()).is_ok())
}

fn compare(original: &Certificate, rewritten: &Certificate) {
    let (before, after) = (original.tbs_certificate(), rewritten.tbs_certificate());
    assert_eq!(before.serial_number(), after.serial_number());
    assert_eq!((before.issuer(), before.subject()), (after.issuer(), after.subject()));
    assert_eq!(before.validity(), after.validity());
    assert_eq!(before.subject_public_key_info(), after.subject_public_key_info());
    let [before, after] = [before, after].map(|fields| {
        let is_kept =
            |it: &&Extension| ![BasicConstraints::OID, SubjectAltName::OID].contains(&it.extn_id);
        fields.extensions().into_iter().flatten().filter(is_kept).collect::<Vec<_>>()
    });
    assert_eq!(before, after);
}
