//! A certificate authority (CA).

use super::certificate::{self, CertificateFields, SubjectAltName, Usage};
use super::request::ParsedCsr;
use super::{Binding, Error};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, SigningKey as _,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A clock that shows an earlier year is wrong.
const EARLIEST_YEAR: i32 = 2027;

/// A CA certificate and its private key.
///
/// Both are serialized as base64 DER for storage. `Debug` output omits the key.
#[derive(Clone, Serialize, Deserialize, PartialEq, Eq)]
pub struct Authority {
    common_name: String,
    organisation: String,
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    certificate: Vec<u8>,
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    key: Vec<u8>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    predecessor: Option<Box<Predecessor>>,
}

/// A replaced CA whose certificates stay valid until the rotation is finished. Its private key is not retained.
#[derive(Clone, Serialize, Deserialize, PartialEq, Eq)]
struct Predecessor {
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    certificate: Vec<u8>,
    /// When it was replaced.
    since: Timestamp,
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority").field("common_name", &self.common_name).finish_non_exhaustive()
    }
}

/// The parameters of a leaf certificate.
#[derive(Clone, Debug)]
pub struct Leaf<'a> {
    /// Common name: the user, or the server's name.
    pub common_name: &'a str,
    /// The subject's organization names, which Kubernetes treats as the user's groups.
    pub organisations: &'a [String],
    /// Host names; a certificate with names or addresses is a serving certificate, any other a
    /// client certificate.
    pub names: &'a [String],
    /// IP addresses.
    pub addresses: &'a [IpAddr],
    /// How long it is valid from now.
    pub lifetime: Duration,
}

impl Authority {
    /// Generates a self-signed CA.
    pub fn generate(common_name: &str, organisation: &str, lifetime: Duration) -> Result<Self, Error> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut params = authority_params(common_name, organisation);
        set_validity(&mut params, lifetime);
        let certificate = params.self_signed(&key)?;
        Ok(Self {
            common_name: common_name.into(),
            organisation: organisation.into(),
            certificate: certificate.der().to_vec(),
            key: key.serialize_der(),
            predecessor: None,
        })
    }

    /// The CA certificate.
    pub fn certificate(&self) -> CertificateDer<'static> {
        CertificateDer::from(self.certificate.clone())
    }

    /// The CA certificate as PEM.
    pub(crate) fn certificate_pem(&self) -> String {
        pem("CERTIFICATE", &self.certificate)
    }

    /// Makes this CA also trust the certificates of `old`, which it replaces at `now`.
    pub(crate) fn succeeding(self, old: &Self, now: Timestamp) -> Self {
        Self { predecessor: Some(Box::new(Predecessor { certificate: old.certificate.clone(), since: now })), ..self }
    }

    pub(crate) fn without_predecessor(self) -> Self {
        Self { predecessor: None, ..self }
    }

    /// When this CA replaced a predecessor that is still trusted.
    pub(crate) fn overlap_start(&self) -> Option<Timestamp> {
        self.predecessor.as_ref().map(|predecessor| predecessor.since)
    }

    /// The DER certificates of this CA and of its predecessor.
    pub(crate) fn trusted_certificates(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(&self.certificate[..]).chain(self.predecessor.iter().map(|old| &old.certificate[..]))
    }

    /// [`Self::trusted_certificates`] as PEM.
    pub(crate) fn bundle_pem(&self) -> String {
        self.trusted_certificates().map(|certificate| pem("CERTIFICATE", certificate)).collect()
    }

    /// Issues a certificate for a public key.
    pub(crate) fn sign(
        &self,
        leaf: &Leaf<'_>,
        key: &impl PublicKeyData,
        binding: &Binding,
    ) -> Result<CertificateDer<'static>, Error> {
        let names = leaf.names.iter().cloned().map(SubjectAltName::Dns);
        let alternatives: Vec<_> = names.chain(leaf.addresses.iter().copied().map(Into::into)).collect();
        let purpose = if alternatives.is_empty() { Usage::ClientAuth } else { Usage::ServerAuth };
        self.sign_fields(&CertificateFields {
            subject: certificate::encode_name(leaf.common_name, leaf.organisations),
            alternatives: &binding.alternative_names(&alternatives),
            public_key: &key.subject_public_key_info(),
            usages: &[Usage::DigitalSignature, purpose],
            lifetime: leaf.lifetime,
        })
    }

    /// Issues a certificate with the subject, alternative names and key of a certificate request.
    pub(crate) fn sign_csr(
        &self,
        csr: &ParsedCsr,
        usages: &[Usage],
        lifetime: Duration,
        binding: &Binding,
    ) -> Result<CertificateDer<'static>, Error> {
        self.sign_fields(&CertificateFields {
            subject: csr.subject_der.clone(),
            alternatives: &binding.alternative_names(&csr.alternatives),
            public_key: &csr.public_key,
            usages,
            lifetime,
        })
    }

    fn sign_fields(&self, fields: &CertificateFields<'_>) -> Result<CertificateDer<'static>, Error> {
        let ca_key = KeyPair::from_pkcs8_der_and_sign_algo(
            &PrivatePkcs8KeyDer::from(self.key.as_slice()),
            &PKCS_ECDSA_P256_SHA256,
        )?;
        let certificate = certificate::encode(&self.certificate, fields, |body| Ok(ca_key.sign(body)?))?;
        Ok(certificate.into())
    }

    /// Generates a key pair and issues a certificate for it. Returns the certificate and the PKCS #8 key, both DER.
    pub fn issue(&self, leaf: &Leaf<'_>) -> Result<(CertificateDer<'static>, Vec<u8>), Error> {
        self.issue_bound(leaf, &Binding::default())
    }

    /// Like [`Self::issue`], for a certificate with a binding.
    pub(crate) fn issue_bound(
        &self,
        leaf: &Leaf<'_>,
        binding: &Binding,
    ) -> Result<(CertificateDer<'static>, Vec<u8>), Error> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok((self.sign(leaf, &key, binding)?, key.serialize_der()))
    }
}

fn authority_params(common_name: &str, organisation: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, organisation);
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
    params
}

/// A CA outlasts the correction of the clock with which it was created, whether that was ahead or behind.
fn set_validity(params: &mut CertificateParams, lifetime: Duration) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch;
    params.not_after = (epoch + now).max(rcgen::date_time_ymd(EARLIEST_YEAR, 1, 1)) + lifetime;
}

/// Encodes one DER block as PEM.
pub(crate) fn pem(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let mut out = format!("-----BEGIN {label}-----\n");
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let (line, tail) = rest.split_at(rest.len().min(64));
        out.push_str(line);
        out.push('\n');
        rest = tail;
    }
    out.push_str(&format!("-----END {label}-----\n"));
    out
}

fn to_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(bytes))
}

fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let text = String::deserialize(deserializer)?;
    STANDARD.decode(text).map_err(serde::de::Error::custom)
}
