//! Parses certificate signing requests (PKCS #10).

use super::Error;
use super::certificate::SubjectAltName;
use apimachinery::builtin::admission::signers::{AltNameCounts, Subject};
use rcgen::{PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::cri_attributes::ParsedCriAttribute;
use x509_parser::error::X509Error;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::oid_registry::{OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY};
use x509_parser::prelude::FromDer as _;
use x509_parser::x509::AttributeTypeAndValue;

/// The P-256 public key of a request whose signature has been verified.
#[derive(Clone, Debug)]
pub(crate) struct CsrPublicKey {
    point: Vec<u8>,
}

impl PublicKeyData for CsrPublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.point
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// A parsed certificate request.
#[derive(Clone, Debug)]
pub(crate) struct ParsedCsr {
    /// The subject, in the form that the signers' rules check.
    pub subject: Subject,
    /// Whether `subject` is unambiguous: there is at most one common name, and all names are strings.
    pub is_plain: bool,
    /// The subject alternative names.
    pub alternatives: Vec<SubjectAltName>,
    /// Whether the request's signature is valid. `None` if its algorithm is not supported.
    pub is_signed: Option<bool>,
    /// The DER-encoded subject.
    pub(super) subject_der: Vec<u8>,
    /// The `SubjectPublicKeyInfo`.
    pub(super) public_key: Vec<u8>,
}

fn invalid(message: &str) -> Error {
    Error::Request(message.into())
}

fn decode_pem(pem: &str) -> Result<Vec<u8>, Error> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).map_err(|_| invalid("it is not PEM"))?;
    if pem.label != "CERTIFICATE REQUEST" && pem.label != "NEW CERTIFICATE REQUEST" {
        return Err(invalid("the PEM block is not a CERTIFICATE REQUEST"));
    }
    Ok(pem.contents)
}

fn parse(der: &[u8]) -> Result<X509CertificationRequest<'_>, Error> {
    X509CertificationRequest::from_der(der)
        .map(|(_, request)| request)
        .map_err(|_| invalid("it is not a PKCS #10 request"))
}

/// Reads the public key of a PEM certificate request and checks that the request is signed by it.
///
/// # Errors
/// [`Error::Request`] when it is malformed, of another key type, or not signed by its own key.
pub(crate) fn parse_csr_public_key(pem: &str) -> Result<CsrPublicKey, Error> {
    let der = decode_pem(pem)?;
    let request = parse(&der)?;
    request.verify_signature().map_err(|_| invalid("its signature does not verify"))?;
    let key = &request.certification_request_info.subject_pki;
    let curve = key.algorithm.parameters.as_ref().and_then(|p| p.as_oid().ok());
    if key.algorithm.algorithm != OID_KEY_TYPE_EC_PUBLIC_KEY || curve != Some(OID_EC_P256) {
        return Err(invalid("its key is not an ECDSA P-256 key"));
    }
    Ok(CsrPublicKey { point: key.subject_public_key.data.to_vec() })
}

/// Reads a PEM certificate request.
///
/// # Errors
/// [`Error::Request`] when it is malformed.
pub(crate) fn parse_csr(pem: &str) -> Result<ParsedCsr, Error> {
    let der = decode_pem(pem)?;
    let request = parse(&der)?;
    let is_signed = match request.verify_signature() {
        Ok(()) => Some(true),
        Err(X509Error::SignatureUnsupportedAlgorithm) => None,
        Err(_) => Some(false),
    };
    let info = &request.certification_request_info;
    let text = |attribute: &AttributeTypeAndValue<'_>| attribute.as_str().map(str::to_owned).ok();
    let names: Vec<_> = info.subject.iter_common_name().map(text).collect();
    let organisations: Vec<_> = info.subject.iter_organization().map(text).collect();
    let is_plain = names.len() <= 1 && names.iter().chain(&organisations).all(Option::is_some);
    let alternatives: Vec<_> = info
        .iter_attributes()
        .filter_map(|attribute| match attribute.parsed_attribute() {
            ParsedCriAttribute::ExtensionRequest(requested) => Some(&requested.extensions),
            _ => None,
        })
        .flatten()
        .filter_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectAlternativeName(names) => Some(&names.general_names),
            _ => None,
        })
        .flatten()
        .filter_map(to_alt_name)
        .collect();
    let count = |predicate: fn(&SubjectAltName) -> bool| alternatives.iter().filter(|name| predicate(name)).count();
    let counts = AltNameCounts {
        dns: count(|name| matches!(name, SubjectAltName::Dns(_))),
        email: count(|name| matches!(name, SubjectAltName::Email(_))),
        ip: count(|name| matches!(name, SubjectAltName::Ip(_))),
        uri: count(|name| matches!(name, SubjectAltName::Uri(_))),
    };
    let common_name = names.into_iter().flatten().next().unwrap_or_default();
    let organisations = organisations.into_iter().flatten().collect();
    Ok(ParsedCsr {
        subject: Subject { common_name, organisations, alternatives: counts },
        is_plain,
        alternatives,
        is_signed,
        subject_der: info.subject.as_raw().to_vec(),
        public_key: info.subject_pki.raw.to_vec(),
    })
}

/// Converts a subject alternative name. Returns `None` for unsupported types.
fn to_alt_name(name: &GeneralName<'_>) -> Option<SubjectAltName> {
    Some(match name {
        GeneralName::RFC822Name(text) => SubjectAltName::Email((*text).to_owned()),
        GeneralName::DNSName(text) => SubjectAltName::Dns((*text).to_owned()),
        GeneralName::URI(text) => SubjectAltName::Uri((*text).to_owned()),
        GeneralName::IPAddress(bytes) => SubjectAltName::Ip(bytes.to_vec()),
        _ => return None,
    })
}
