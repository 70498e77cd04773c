//! Verifies X.509 client certificates.
//!
//! Each hosted (logical) cluster has its own client CA, whose name identifies the cluster. An *owner certificate* is
//! one that the server issued to the user who owns the cluster. It names the owners group and is revocable by serial
//! number.

use super::{CREDENTIAL_ID_KEY, Issuance};
use crate::auth::members;
use crate::pki::{BACKDATE, Binding, CLIENT_AUTHORITY_ORGANISATION};
use apimachinery::auth::{GROUP_AUTHENTICATED, GROUP_MASTERS, UserInfo};
use jiff::Timestamp;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Name;

/// The key in a user's `extra` with the serial number of an owner certificate.
const OWNER_SERIAL: &str = "socialweb.computer/serial";

/// The logical cluster in the certificate's issuer name. This does not verify the certificate.
pub(crate) fn issuing_cluster(der: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let issuer = certificate.issuer();
    let organisation = exactly_one(organisations(issuer))?;
    (organisation == CLIENT_AUTHORITY_ORGANISATION).then(|| common_name(issuer))?
}

/// Verifies a client certificate against a CA certificate, both DER, and returns its user. `now` is in Unix seconds.
pub(crate) fn verify(der: &[u8], authority: &[u8], now: i64) -> Option<UserInfo> {
    let (trailing_bytes, certificate) = X509Certificate::from_der(der).ok()?;
    let (_, authority) = X509Certificate::from_der(authority).ok()?;
    let current_time = ASN1Time::from_timestamp(now).ok()?;
    let allows_client_auth = certificate.extended_key_usage().ok()??.value.client_auth;
    let is_ca = certificate.basic_constraints().ok()?.is_some_and(|constraints| constraints.value.ca);
    let is_valid = trailing_bytes.is_empty()
        && certificate.issuer().as_raw() == authority.subject().as_raw()
        && certificate.validity().is_valid_at(current_time)
        && authority.validity().is_valid_at(current_time)
        && allows_client_auth
        && !is_ca
        && certificate.verify_signature(Some(authority.public_key())).is_ok();
    if !is_valid {
        return None;
    }
    let name = common_name(certificate.subject()).filter(|name| !name.is_empty())?;
    let mut groups = organisations(certificate.subject());
    groups.push(GROUP_AUTHENTICATED.to_owned());
    groups.dedup();
    let digest = ring::digest::digest(&ring::digest::SHA256, der);
    let credential_id = format!("X509SHA256={}", data_encoding::HEXLOWER.encode(digest.as_ref()));
    let extra = [(CREDENTIAL_ID_KEY.to_owned(), vec![credential_id])].into();
    Some(UserInfo { name, groups, extra, ..UserInfo::default() })
}

/// If the certificate names the owners group, adds the user to `system:masters`. For that group and those of members,
/// notes the serial number. A later filter rejects serial numbers that the server has not recorded, so naming such a
/// group in a CertificateSigningRequest grants nothing.
pub(super) fn promote_owner(user: &mut UserInfo, der: &[u8]) {
    let is_owner = user.in_group(api::account::OWNERS_GROUP);
    if (is_owner || members::is_member(user))
        && let Some((serial, _)) = serial_and_expiry(der)
    {
        if is_owner {
            user.groups.push(GROUP_MASTERS.to_owned());
        }
        user.extra.insert(OWNER_SERIAL.to_owned(), vec![serial]);
    }
}

/// The serial number of the user's certificate, if it is that of an owner or a member.
pub(crate) fn owner_serial(user: &UserInfo) -> Option<&str> {
    user.extra.get(OWNER_SERIAL)?.first().map(String::as_str)
}

/// Returns the serial number in lower-case hexadecimal, with two digits per byte, and the end of validity.
pub(crate) fn serial_and_expiry(der: &[u8]) -> Option<(String, Timestamp)> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let serial = certificate.raw_serial_as_string().trim_start_matches("00:").replace(':', "");
    Some((serial, Timestamp::from_second(certificate.validity().not_after.timestamp()).ok()?))
}

/// When a certificate was issued, and what it is bound to.
pub(super) fn issuance(der: &[u8]) -> Option<Issuance> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let time = certificate.validity().not_before.timestamp().saturating_add_unsigned(BACKDATE.as_secs());
    Some(Issuance { time, binding: Binding::of_certificate(&certificate) })
}

fn common_name(name: &X509Name<'_>) -> Option<String> {
    exactly_one(name.iter_common_name().filter_map(|value| value.as_str().ok().map(str::to_owned)).collect())
}

fn organisations(name: &X509Name<'_>) -> Vec<String> {
    name.iter_organization().filter_map(|value| value.as_str().ok().map(str::to_owned)).collect()
}

fn exactly_one(mut values: Vec<String>) -> Option<String> {
    let value = values.pop()?;
    values.is_empty().then_some(value)
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::pki::{Leaf, new_client_authority};
    use std::time::Duration;

    fn leaf(groups: &[String]) -> Leaf<'_> {
        Leaf {
            common_name: "ann",
            organisations: groups,
            names: &[],
            addresses: &[],
            lifetime: Duration::from_secs(3600),
        }
    }

    #[test]
    fn verifies_issuer_and_validity_and_extracts_the_user() {
        let now = jiff::Timestamp::now().as_second();
        let (ca, other_ca) = (new_client_authority("a").unwrap(), new_client_authority("b").unwrap());
        let groups = ["g1".to_owned(), "g2".to_owned()];
        let (certificate, _) = ca.issue(&leaf(&groups)).unwrap();
        assert_eq!(issuing_cluster(&certificate).as_deref(), Some("a"));
        let user = verify(&certificate, &ca.certificate(), now).unwrap();
        assert_eq!(
            (user.name.as_str(), user.groups.as_slice()),
            ("ann", &["g1".to_owned(), "g2".to_owned(), GROUP_AUTHENTICATED.to_owned()][..])
        );
        assert_eq!(verify(&certificate, &other_ca.certificate(), now), None);
        assert_eq!(
            verify(&certificate, &new_client_authority("a").unwrap().certificate(), now),
            None,
            "same name, other key"
        );
        assert_eq!(verify(&certificate, &ca.certificate(), now + 7200), None, "expired");
        assert_eq!(verify(&certificate, &ca.certificate(), now - 7200), None, "not yet valid");
    }

    #[test]
    fn rejects_serving_and_ca_certificates() {
        let now = jiff::Timestamp::now().as_second();
        let ca = new_client_authority("a").unwrap();
        let names = ["localhost".to_owned()];
        let (serving, _) = ca.issue(&Leaf { names: &names, ..leaf(&[]) }).unwrap();
        assert_eq!(verify(&serving, &ca.certificate(), now), None);
        assert_eq!(verify(&ca.certificate(), &ca.certificate(), now), None, "the CA certificate");
        assert_eq!(issuing_cluster(b"rubbish"), None);
    }
}
