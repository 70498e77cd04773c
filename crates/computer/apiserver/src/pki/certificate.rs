//! Encodes X.509 certificates (RFC 5280).

use super::{Error, der};
use jiff::Timestamp;
use std::net::IpAddr;
use std::time::Duration;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;

/// Certificates are backdated by this much to tolerate clock skew.
pub(super) const BACKDATE: Duration = Duration::from_secs(300);

const COMMON_NAME: [u8; 3] = [0x55, 4, 3];
const ORGANISATION: [u8; 3] = [0x55, 4, 10];
const KEY_USAGE: [u8; 3] = [0x55, 29, 15];
const ALTERNATIVE_NAMES: [u8; 3] = [0x55, 29, 17];
const BASIC_CONSTRAINTS: [u8; 3] = [0x55, 29, 19];
const AUTHORITY_KEY: [u8; 3] = [0x55, 29, 35];
const EXTENDED_KEY_USAGE: [u8; 3] = [0x55, 29, 37];
/// The common prefix of `id-kp-serverAuth` and `id-kp-clientAuth`.
const PURPOSE: [u8; 7] = [0x2b, 6, 1, 5, 5, 7, 3];
/// `ecdsa-with-SHA256`.
const ALGORITHM: [u8; 8] = [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];

/// A key usage or extended key usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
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
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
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
pub enum Alternative {
    /// Email address.
    Email(String),
    /// Host name.
    Dns(String),
    /// URI.
    Uri(String),
    /// IP address, as 4 or 16 bytes.
    Ip(Vec<u8>),
}

impl Alternative {
    fn encode(&self) -> Vec<u8> {
        let (number, content) = match self {
            Self::Email(text) => (1, text.as_bytes()),
            Self::Dns(text) => (2, text.as_bytes()),
            Self::Uri(text) => (6, text.as_bytes()),
            Self::Ip(bytes) => (7, &bytes[..]),
        };
        der::value(der::context_tag(number, false), content)
    }
}

impl From<IpAddr> for Alternative {
    fn from(address: IpAddr) -> Self {
        Self::Ip(match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        })
    }
}

/// The variable fields of a certificate.
pub(super) struct Contents<'a> {
    /// A DER-encoded `Name`.
    pub(super) subject: Vec<u8>,
    pub(super) alternatives: &'a [Alternative],
    /// A DER-encoded `SubjectPublicKeyInfo`.
    pub(super) public_key: &'a [u8],
    pub(super) usages: &'a [Usage],
    /// How long it is valid from now.
    pub(super) lifetime: Duration,
}

/// A `Name` of one common name and organisations.
pub(super) fn name(common_name: &str, organisations: &[String]) -> Vec<u8> {
    let attribute = |kind: &[u8], text: &str| {
        let pair = [der::value(der::OBJECT, kind), der::value(der::UTF8, text.as_bytes())];
        der::constructed(der::SET, &[der::constructed(der::SEQUENCE, &pair)])
    };
    let mut attributes: Vec<_> = organisations.iter().map(|text| attribute(&ORGANISATION, text)).collect();
    attributes.push(attribute(&COMMON_NAME, common_name));
    der::constructed(der::SEQUENCE, &attributes)
}

/// Encodes a certificate and signs it with `sign`. `issuer` is the CA certificate.
pub(super) fn encode(
    issuer: &[u8],
    contents: &Contents<'_>,
    sign: impl FnOnce(&[u8]) -> Result<Vec<u8>, Error>,
) -> Result<Vec<u8>, Error> {
    let (_, issuer) = X509Certificate::from_der(issuer).map_err(|error| Error::Certificate(error.to_string()))?;
    let now = Timestamp::now();
    let start = now.checked_sub(BACKDATE).unwrap_or(now);
    let end = now.checked_add(contents.lifetime).unwrap_or(Timestamp::MAX);
    let algorithm = der::constructed(der::SEQUENCE, &[der::value(der::OBJECT, &ALGORITHM)]);
    let body = der::constructed(
        der::SEQUENCE,
        &[
            // Version 3.
            der::constructed(der::context_tag(0, true), &[der::number(&[2])]),
            der::number(&uuid::Uuid::new_v4().as_bytes()[1..]),
            algorithm.clone(),
            issuer.subject().as_raw().to_vec(),
            der::constructed(der::SEQUENCE, &[der::time(start), der::time(end)]),
            contents.subject.clone(),
            contents.public_key.to_vec(),
            der::constructed(
                der::context_tag(3, true),
                &[der::constructed(der::SEQUENCE, &extensions(&issuer, contents))],
            ),
        ],
    );
    let signature = sign(&body)?;
    Ok(der::constructed(der::SEQUENCE, &[body, algorithm, der::bits(0, &signature)]))
}

fn extensions(issuer: &X509Certificate<'_>, contents: &Contents<'_>) -> Vec<Vec<u8>> {
    let extension = |kind: &[u8], critical: bool, content: Vec<u8>| {
        let critical = if critical { der::value(der::BOOLEAN, &[0xff]) } else { Vec::new() };
        der::constructed(der::SEQUENCE, &[der::value(der::OBJECT, kind), critical, der::value(der::OCTETS, &content)])
    };
    let has_usage = |usage| contents.usages.contains(&usage);
    let mut extensions = Vec::new();
    let key_usage =
        u8::from(has_usage(Usage::DigitalSignature)) << 7 | u8::from(has_usage(Usage::KeyEncipherment)) << 5;
    if key_usage != 0 {
        let unused = u8::try_from(key_usage.trailing_zeros()).unwrap_or_default();
        extensions.push(extension(&KEY_USAGE, true, der::bits(unused, &[key_usage])));
    }
    let purposes: Vec<_> = [(Usage::ServerAuth, 1), (Usage::ClientAuth, 2)]
        .into_iter()
        .filter(|(usage, _)| has_usage(*usage))
        .map(|(_, number)| der::value(der::OBJECT, &[&PURPOSE[..], &[number]].concat()))
        .collect();
    if !purposes.is_empty() {
        extensions.push(extension(&EXTENDED_KEY_USAGE, false, der::constructed(der::SEQUENCE, &purposes)));
    }
    // An empty sequence means that this is not a CA.
    extensions.push(extension(&BASIC_CONSTRAINTS, true, der::constructed(der::SEQUENCE, &[])));
    let own_key = issuer.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        x509_parser::extensions::ParsedExtension::SubjectKeyIdentifier(key) => Some(key.0.to_vec()),
        _ => None,
    });
    if let Some(key) = own_key {
        let key = der::value(der::context_tag(0, false), &key);
        extensions.push(extension(&AUTHORITY_KEY, false, der::constructed(der::SEQUENCE, &[key])));
    }
    if !contents.alternatives.is_empty() {
        let names: Vec<_> = contents.alternatives.iter().map(Alternative::encode).collect();
        extensions.push(extension(&ALTERNATIVE_NAMES, false, der::constructed(der::SEQUENCE, &names)));
    }
    extensions
}
