//! Tests certificate issuance and the parsing of certificate requests.

use super::*;
use rcgen::{CertificateParams, KeyPair, PKCS_ED25519};
use std::time::Duration;
use x509_parser::prelude::*;

fn leaf<'a>(user: &'a str, groups: &'a [String]) -> Leaf<'a> {
    Leaf { common_name: user, organisations: groups, names: &[], addresses: &[], lifetime: Duration::from_secs(60) }
}

#[test]
fn a_client_certificate_names_user_groups_and_issuer() {
    let authority = new_client_authority("a-1").unwrap();
    let groups = ["one".to_owned(), "two".to_owned()];
    let (der, _) = authority.issue(&leaf("jane", &groups)).unwrap();
    let (_, certificate) = X509Certificate::from_der(&der).unwrap();
    assert_eq!(certificate.subject().iter_common_name().next().unwrap().as_str(), Ok("jane"));
    let found: Vec<_> = certificate.subject().iter_organization().map(|o| o.as_str().unwrap()).collect();
    assert_eq!(found, groups);
    assert_eq!(certificate.issuer().iter_common_name().next().unwrap().as_str(), Ok("a-1"));
    assert_eq!(certificate.issuer().iter_organization().next().unwrap().as_str(), Ok(CLIENT_AUTHORITY_ORGANISATION));
}

#[test]
fn a_certificate_names_every_group() {
    let groups = ["a", "b", "c", "d"].map(str::to_owned);
    let (der, _) = new_client_authority("a").unwrap().issue(&leaf("jane", &groups)).unwrap();
    let (_, certificate) = X509Certificate::from_der(&der).unwrap();
    let found: Vec<_> = certificate.subject().iter_organization().map(|o| o.as_str().unwrap()).collect();
    assert_eq!(found, groups);
}

#[test]
fn a_ca_round_trips_and_debug_omits_its_key() {
    let authority = new_client_authority("a").unwrap();
    let text = serde_json::to_string(&authority).unwrap();
    let decoded: Authority = serde_json::from_str(&text).unwrap();
    assert!(decoded == authority);
    assert!(!format!("{authority:?}").contains("key"));
    assert!(decoded.issue(&leaf("jane", &[])).is_ok());
}

#[test]
fn a_request_must_be_signed_by_its_own_p256_key() {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let request = CertificateParams::default().serialize_request(&key).unwrap();
    let found = parse_csr_public_key(&request.pem().unwrap()).unwrap();
    assert_eq!(rcgen::PublicKeyData::der_bytes(&found), key.public_key_raw());

    let mut forged = request.der().to_vec();
    let last = forged.len() - 1;
    forged[last] ^= 1;
    let error = |pem: &str| parse_csr_public_key(pem).unwrap_err().to_string();
    assert_eq!(
        error(&authority::pem("CERTIFICATE REQUEST", &forged)),
        "certificate request: its signature does not verify"
    );

    let other = KeyPair::generate_for(&PKCS_ED25519).unwrap();
    let request = CertificateParams::default().serialize_request(&other).unwrap();
    assert_eq!(error(&request.pem().unwrap()), "certificate request: its key is not an ECDSA P-256 key");
    assert_eq!(error("nonsense"), "certificate request: it is not PEM");
}

#[test]
fn signing_a_csr_copies_names_and_key_but_not_ca_constraints() {
    let mut params = CertificateParams::new(vec!["a.example".into()]).unwrap();
    params.distinguished_name.push(rcgen::DnType::CommonName, "jane");
    params.distinguished_name.push(rcgen::DnType::OrganizationName, "dev");
    params.subject_alt_names.push(rcgen::SanType::IpAddress([10, 0, 0, 1].into()));
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
    let csr = parse_csr(&params.serialize_request(&key).unwrap().pem().unwrap()).unwrap();
    assert!(csr.is_plain && csr.is_signed == Some(true));
    let subject = &csr.subject;
    assert_eq!((subject.common_name.as_str(), &subject.organisations[..]), ("jane", &["dev".to_owned()][..]));
    assert_eq!((subject.alternatives.dns, subject.alternatives.ip, subject.alternatives.email), (1, 1, 0));

    let authority = new_client_authority("a").unwrap();
    let usages = [Usage::DigitalSignature, Usage::KeyEncipherment, Usage::ServerAuth];
    let der = authority.sign_csr(&csr, &usages, Duration::from_secs(60), &Binding::default()).unwrap();
    let (_, certificate) = X509Certificate::from_der(&der).unwrap();
    let issuer = authority.certificate();
    let (_, issuer) = X509Certificate::from_der(&issuer).unwrap();
    assert!(certificate.verify_signature(Some(issuer.public_key())).is_ok());
    assert_eq!(certificate.public_key().subject_public_key.data, key.public_key_raw());
    assert!(!certificate.basic_constraints().unwrap().unwrap().value.ca);
    let usage = certificate.key_usage().unwrap().unwrap().value;
    assert!(usage.digital_signature() && usage.key_encipherment() && !usage.key_cert_sign());
    let purposes = certificate.extended_key_usage().unwrap().unwrap().value;
    assert!(purposes.server_auth && !purposes.client_auth);
    let names = &certificate.subject_alternative_name().unwrap().unwrap().value.general_names;
    assert_eq!(names[..], [GeneralName::DNSName("a.example"), GeneralName::IPAddress(&[10, 0, 0, 1])]);
}
