//! Reads the X.509 certificates that libpq accepts and webpki does not.
//!
//! PostgreSQL's manual creates server certificates that are version 1, are marked as a CA, or name
//! the host only in the common name. [`Certificate::normalized`] expresses such a certificate in the
//! form that webpki expects, so that webpki still makes every check of the chain.

use std::net::IpAddr;

use anyhow::{Context as _, Result, ensure};
use ring::digest;
use x509_cert::der::asn1::{Any, Ia5String, ObjectIdentifier, OctetString};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::{self, Decode, Encode as _, Tag, TagNumber, Tagged as _};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, KeyUsage, SubjectAltName};
use x509_cert::name::Name;
use x509_cert::time::Validity;

const VERSION: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(0) };
const EXTENSIONS: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(3) };
/// The types of [`Certificate::fields`].
const FIELD_TAGS: [Tag; 6] =
    [Tag::Integer, Tag::Sequence, Tag::Sequence, Tag::Sequence, Tag::Sequence, Tag::Sequence];
/// The encoded version number of X.509 v3.
const VERSION_3: [u8; 3] = [0x02, 0x01, 0x02];

/// The RSA and ECDSA signature algorithms with their hashes for channel binding (RFC 5929).
static BINDING_HASHES: [(&str, &digest::Algorithm); 9] = [
    ("1.2.840.113549.1.1.4", &digest::SHA256),
    ("1.2.840.113549.1.1.5", &digest::SHA256),
    ("1.2.840.113549.1.1.11", &digest::SHA256),
    ("1.2.840.113549.1.1.12", &digest::SHA384),
    ("1.2.840.113549.1.1.13", &digest::SHA512),
    ("1.2.840.10045.4.1", &digest::SHA256),
    ("1.2.840.10045.4.3.2", &digest::SHA256),
    ("1.2.840.10045.4.3.3", &digest::SHA384),
    ("1.2.840.10045.4.3.4", &digest::SHA512),
];

/// A certificate, split into its fields.
pub(super) struct Certificate {
    /// The part that the issuer signed (`TBSCertificate`).
    signed: Any,
    algorithm: Any,
    signature: Any,
    is_version_1: bool,
    /// The serial number, signature algorithm, issuer, validity, subject and public key.
    fields: [Any; 6],
    extensions: Vec<Extension>,
}

/// A certificate in the form that webpki expects. Its signature is valid only for `original`.
#[derive(Debug)]
pub(super) struct Normalized {
    pub(super) der: Vec<u8>,
    /// The signed part of `der`.
    pub(super) rewritten: Vec<u8>,
    /// The part that the issuer signed.
    pub(super) original: Vec<u8>,
}

impl Certificate {
    pub(super) fn parse(der: &[u8]) -> Result<Self> {
        let parts = <[Any; 3]>::try_from(Vec::<Any>::from_der(der)?).ok();
        let [signed, algorithm, signature] = parts.context("it does not have 3 parts")?;
        let mut fields: Vec<Any> = signed.decode_as()?;
        let is_version_1 = fields.first().is_none_or(|field| field.tag() != VERSION);
        let extensions = match fields.pop_if(|field| field.tag() == EXTENSIONS) {
            Some(field) => Vec::from_der(field.value())?,
            None => Vec::new(),
        };
        let mut rest = fields.into_iter().skip((!is_version_1).into());
        let fields: Vec<Any> = rest.by_ref().take(FIELD_TAGS.len()).collect();
        let fields: [Any; 6] = fields.try_into().ok().context("a field is missing")?;
        // webpki never sees the remaining fields, so they may only be the obsolete unique ids.
        let is_unique_id = |field: Any| {
            matches!(field.tag(), Tag::ContextSpecific { number: TagNumber(1 | 2), .. })
        };
        ensure!(
            fields.iter().map(Any::tag).eq(FIELD_TAGS) && rest.all(is_unique_id),
            "a field has the wrong type"
        );
        Ok(Self { signed, algorithm, signature, is_version_1, fields, extensions })
    }

    fn extension<'a, T>(&'a self) -> der::Result<Option<T>>
    where
        T: AssociatedOid + Decode<'a, Error = der::Error>,
    {
        let extension = self.extensions.iter().find(|extension| extension.extn_id == T::OID);
        extension.map(|extension| T::from_der(extension.extn_value.as_bytes())).transpose()
    }

    /// Whether it may sign other certificates as a root, by OpenSSL's rules.
    pub(super) fn is_ca(&self) -> Result<bool> {
        let may_sign = self.extension::<KeyUsage>()?.map(|usage| usage.key_cert_sign());
        Ok(match self.extension::<BasicConstraints>()? {
            Some(constraints) => constraints.ca && may_sign != Some(false),
            None => may_sign.unwrap_or(self.is_version_1),
        })
    }

    pub(super) fn is_valid_at(&self, unix_seconds: u64) -> Result<bool> {
        let [_, _, _, validity, ..] = &self.fields;
        let validity: Validity = validity.decode_as()?;
        let [from, to] = [validity.not_before, validity.not_after].map(|it| it.to_unix_duration());
        Ok((from.as_secs()..=to.as_secs()).contains(&unix_seconds))
    }

    /// The names that libpq compares with `host`: the subject alternative names, and the common
    /// name unless one of those has the type of `host` (IP address or DNS name).
    pub(super) fn names_for(&self, host: &str) -> Result<Vec<String>> {
        let is_address = host.parse::<IpAddr>().is_ok();
        let (mut names, mut uses_common_name) = (Vec::new(), true);
        for name in self.extension::<SubjectAltName>()?.unwrap_or_default().0 {
            if let GeneralName::DnsName(name) = name {
                uses_common_name &= is_address;
                names.push(name.to_string());
            } else if let GeneralName::IpAddress(bytes) = name {
                uses_common_name &= !is_address;
                let v4 = <[u8; 4]>::try_from(bytes.as_bytes()).map(IpAddr::from);
                let v6 = <[u8; 16]>::try_from(bytes.as_bytes()).map(IpAddr::from);
                names.extend(v4.or(v6).map(|address| address.to_string()));
            }
        }
        if uses_common_name {
            let [.., subject, _] = &self.fields;
            let common_name = subject.decode_as::<Name>()?.common_name()?;
            names.extend(common_name.map(|name| name.value().into_owned()));
        }
        Ok(names)
    }

    /// The certificate as version 3 and without the CA flag. `host` is added to its subject
    /// alternative names, so that a CA's name constraints also apply to a common name.
    pub(super) fn normalized(&self, host: Option<&str>) -> Result<Normalized> {
        let mut extensions = self.extensions.clone();
        extensions.retain(|extension| extension.extn_id != BasicConstraints::OID);
        if let Some(host) = host {
            let mut names = self.extension::<SubjectAltName>()?.unwrap_or_default();
            names.0.push(match host.parse::<IpAddr>() {
                Ok(address) => address.into(),
                Err(_) => GeneralName::DnsName(Ia5String::new(host)?),
            });
            let extn_value = OctetString::new(names.to_der()?)?;
            extensions.retain(|extension| extension.extn_id != SubjectAltName::OID);
            extensions.push(Extension {
                extn_id: SubjectAltName::OID,
                critical: false,
                extn_value,
            });
        }
        let mut fields = vec![Any::new(VERSION, VERSION_3)?];
        fields.extend(self.fields.iter().cloned());
        if !extensions.is_empty() {
            fields.push(Any::new(EXTENSIONS, extensions.to_der()?)?);
        }
        let rewritten = Any::encode_from(&fields)?;
        Ok(Normalized {
            rewritten: rewritten.to_der()?,
            original: self.signed.to_der()?,
            der: vec![rewritten, self.algorithm.clone(), self.signature.clone()].to_der()?,
        })
    }
}

/// Whether a name in a certificate covers `host`. A leading `*` stands for one label of a DNS name.
pub(super) fn name_matches(name: &str, host: &str) -> bool {
    if let Ok(address) = host.parse::<IpAddr>() {
        return name.parse() == Ok(address);
    }
    let host = host.strip_suffix('.').unwrap_or(host);
    let name = name.strip_suffix('.').unwrap_or(name);
    match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((label, rest))) => {
            !label.is_empty() && !domain.is_empty() && domain.eq_ignore_ascii_case(rest)
        }
        (None, _) | (_, None) => name.eq_ignore_ascii_case(host),
    }
}

/// The `tls-server-end-point` channel binding of a server's certificate.
pub(super) fn channel_binding(der: &[u8]) -> Result<Vec<u8>> {
    let algorithm: Vec<Any> = Certificate::parse(der)?.algorithm.decode_as()?;
    let id: ObjectIdentifier = algorithm.first().context("it names no algorithm")?.decode_as()?;
    let (_, hash) = BINDING_HASHES
        .iter()
        .find(|(known, _)| *known == id.to_string())
        .with_context(|| format!("its signature algorithm {id} is not supported"))?;
    Ok(digest::digest(hash, der).as_ref().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_stands_for_exactly_one_label() {
        for (name, host, expected) in [
            ("DB.example", "db.example", true),
            ("db.example", "db.example.", true),
            ("*.example", "db.example", true),
            ("*.example", "a.db.example", false),
            ("*.example", "example", false),
            ("*.example", ".example", false),
            ("d*.example", "db.example", false),
            ("*", "db", false),
            ("*.0.0.1", "127.0.0.1", false),
            ("::1", "0::1", true),
            ("db.example\0.other", "db.example", false),
        ] {
            assert_eq!(name_matches(name, host), expected, "{name} for {host}");
        }
    }
}
