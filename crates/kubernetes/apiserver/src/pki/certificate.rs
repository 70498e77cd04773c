//! Encodes X.509 certificates (RFC 5280).

use super::{Error, der};
use jiff::Timestamp;
use std::net::IpAddr;
use std::time::Duration;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;

/// Certificates are backdated by this much to tolerate clock skew.
pub(crate) const BACKDATE: Duration = Duration::from_secs(300);

const OID_COMMON_NAME: [u8; 3] = [0x55, 4, 3];
const OID_ORGANISATION: [u8; 3] = [0x55, 4, 10];
const OID_KEY_USAGE: [u8; 3] = [0x55, 29, 15];
const OID_SUBJECT_ALT_NAME: [u8; 3] = [0x55, 29, 17];
const OID_BASIC_CONSTRAINTS: [u8; 3] = [0x55, 29, 19];
const OID_AUTHORITY_KEY_ID: [u8; 3] = [0x55, 29, 35];
const OID_EXTENDED_KEY_USAGE: [u8; 3] = [0x55, 29, 37];
/// The common prefix of `id-kp-serverAuth` and `id-kp-clientAuth`.
const OID_KEY_PURPOSE_PREFIX: [u8; 7] = [0x2b, 6, 1, 5, 5, 7, 3];
/// `ecdsa-with-SHA256`.
const OID_ECDSA_WITH_SHA256: [u8; 8] = [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];

/// A key usage or extended key usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    /// Signatures.
    DigitalSignature,
    /// Encryption of other keys.
    KeyEncipherment,
    /// TLS client authentication.
    ClientAuth,
    /// TLS server authentication.
    ServerAuth,
}

impl Usage {
    /// Parses an entry of a CSR's `spec.usages`. Returns `None` if the built-in signers do not support it.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "digital signature" => Self::DigitalSignature,
            "key encipherment" => Self::KeyEncipherment,
            "client auth" => Self::ClientAuth,
            "server auth" => Self::ServerAuth,
            _ => return None,
        })
    }
}

/// A subject alternative name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SubjectAltName {
    /// Email address.
    Email(String),
    /// Host name.
    Dns(String),
    /// URI.
    Uri(String),
    /// IP address, as 4 or 16 bytes.
    Ip(Vec<u8>),
}

impl SubjectAltName {
    fn encode(&self) -> Vec<u8> {
        let (tag_number, content) = match self {
            Self::Email(text) => (1, text.as_bytes()),
            Self::Dns(text) => (2, text.as_bytes()),
            Self::Uri(text) => (6, text.as_bytes()),
            Self::Ip(bytes) => (7, &bytes[..]),
        };
        der::encode(der::context_tag(tag_number, false), content)
    }
}

impl From<IpAddr> for SubjectAltName {
    fn from(address: IpAddr) -> Self {
        Self::Ip(match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        })
    }
}

/// The variable fields of a certificate.
pub(super) struct CertificateFields<'a> {
    /// A DER-encoded `Name`.
    pub(super) subject: Vec<u8>,
    pub(super) alternatives: &'a [SubjectAltName],
    /// A DER-encoded `SubjectPublicKeyInfo`.
    pub(super) public_key: &'a [u8],
    pub(super) usages: &'a [Usage],
    /// How long it is valid from now.
    pub(super) lifetime: Duration,
}

/// Encodes an X.501 `Name` that consists of the organizations and the common name.
pub(super) fn encode_name(common_name: &str, organisations: &[String]) -> Vec<u8> {
    let attribute = |oid: &[u8], text: &str| {
        let pair = [der::encode(der::OBJECT_IDENTIFIER, oid), der::encode(der::UTF8_STRING, text.as_bytes())];
        der::constructed(der::SET, &[der::constructed(der::SEQUENCE, &pair)])
    };
    let mut attributes: Vec<_> = organisations.iter().map(|text| attribute(&OID_ORGANISATION, text)).collect();
    attributes.push(attribute(&OID_COMMON_NAME, common_name));
    der::constructed(der::SEQUENCE, &attributes)
}

/// Encodes a certificate and signs it with `sign`. `issuer` is the CA certificate.
pub(super) fn encode(
    issuer: &[u8],
    fields: &CertificateFields<'_>,
    sign: impl FnOnce(&[u8]) -> Result<Vec<u8>, Error>,
) -> Result<Vec<u8>, Error> {
    let (_, issuer) = X509Certificate::from_der(issuer).map_err(|error| Error::Certificate(error.to_string()))?;
    let now = Timestamp::now();
    let not_before = now.checked_sub(BACKDATE).unwrap_or(now);
    let not_after = now.checked_add(fields.lifetime).unwrap_or(Timestamp::MAX);
    let algorithm = der::constructed(der::SEQUENCE, &[der::encode(der::OBJECT_IDENTIFIER, &OID_ECDSA_WITH_SHA256)]);
    let to_be_signed = der::constructed(
        der::SEQUENCE,
        &[
            // Version 3.
            der::constructed(der::context_tag(0, true), &[der::integer(&[2])]),
            // A random serial number.
            der::integer(&uuid::Uuid::new_v4().as_bytes()[1..]),
            algorithm.clone(),
            issuer.subject().as_raw().to_vec(),
            der::constructed(der::SEQUENCE, &[der::time(not_before), der::time(not_after)]),
            fields.subject.clone(),
            fields.public_key.to_vec(),
            der::constructed(
                der::context_tag(3, true),
                &[der::constructed(der::SEQUENCE, &extensions(&issuer, fields))],
            ),
        ],
    );
    let signature = sign(&to_be_signed)?;
    Ok(der::constructed(der::SEQUENCE, &[to_be_signed, algorithm, der::bit_string(0, &signature)]))
}

fn extensions(issuer: &X509Certificate<'_>, fields: &CertificateFields<'_>) -> Vec<Vec<u8>> {
    let extension = |oid: &[u8], critical: bool, content: Vec<u8>| {
        let critical = if critical { der::encode(der::BOOLEAN, &[0xff]) } else { Vec::new() };
        der::constructed(
            der::SEQUENCE,
            &[der::encode(der::OBJECT_IDENTIFIER, oid), critical, der::encode(der::OCTET_STRING, &content)],
        )
    };
    let has_usage = |usage| fields.usages.contains(&usage);
    let mut extensions = Vec::new();
    let key_usage =
        u8::from(has_usage(Usage::DigitalSignature)) << 7 | u8::from(has_usage(Usage::KeyEncipherment)) << 5;
    if key_usage != 0 {
        let unused_bits = u8::try_from(key_usage.trailing_zeros()).unwrap_or_default();
        extensions.push(extension(&OID_KEY_USAGE, true, der::bit_string(unused_bits, &[key_usage])));
    }
    let purposes: Vec<_> = [(Usage::ServerAuth, 1), (Usage::ClientAuth, 2)]
        .into_iter()
        .filter(|(usage, _)| has_usage(*usage))
        .map(|(_, number)| der::encode(der::OBJECT_IDENTIFIER, &[&OID_KEY_PURPOSE_PREFIX[..], &[number]].concat()))
        .collect();
    if !purposes.is_empty() {
        extensions.push(extension(&OID_EXTENDED_KEY_USAGE, false, der::constructed(der::SEQUENCE, &purposes)));
    }
    // An empty sequence means that this is not a CA.
    extensions.push(extension(&OID_BASIC_CONSTRAINTS, true, der::constructed(der::SEQUENCE, &[])));
    let issuer_key_id = issuer.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        x509_parser::extensions::ParsedExtension::SubjectKeyIdentifier(key) => Some(key.0.to_vec()),
        _ => None,
    });
    if let Some(key) = issuer_key_id {
        let key = der::encode(der::context_tag(0, false), &key);
        extensions.push(extension(&OID_AUTHORITY_KEY_ID, false, der::constructed(der::SEQUENCE, &[key])));
    }
    if !fields.alternatives.is_empty() {
        let names: Vec<_> = fields.alternatives.iter().map(SubjectAltName::encode).collect();
        extensions.push(extension(&OID_SUBJECT_ALT_NAME, false, der::constructed(der::SEQUENCE, &names)));
    }
    extensions
}
