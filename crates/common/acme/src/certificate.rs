//! Certificates with their keys, and the time at which to renew them.

use crate::Error;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A certificate chain and its private key.
pub struct Certificate {
    chain_pem: String,
    key_pem: String,
}

impl Certificate {
    /// Checks that the chain certifies the key, so that a bad response cannot replace a working certificate.
    pub(crate) fn new(chain_pem: String, key_pem: String) -> Result<Self, Error> {
        use rustls::pki_types::{PrivateKeyDer, pem::PemObject};
        Validity::of(chain_pem.as_bytes())?;
        let chain = transport::tls::certificates(chain_pem.as_bytes()).map_err(Error::invalid)?;
        let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).map_err(Error::invalid)?;
        transport::tls::server(chain, key).map_err(Error::invalid)?;
        Ok(Self { chain_pem, key_pem })
    }

    /// Creates a self-signed certificate, for a server that must start before its first order can be validated.
    ///
    /// # Errors
    /// Fails if `name` is not ASCII.
    pub fn self_signed(name: &str) -> Result<Self, Error> {
        let key = generate_key()?;
        let parameters = rcgen::CertificateParams::new([name.to_owned()]).map_err(Error::invalid)?;
        let certificate = parameters.self_signed(&key).map_err(Error::invalid)?;
        Ok(Self { chain_pem: certificate.pem(), key_pem: key.serialize_pem() })
    }

    /// Returns the chain followed by the private key, so that one atomic write replaces both.
    pub fn to_pem(&self) -> String {
        format!("{}\n{}", self.chain_pem.trim_end(), self.key_pem)
    }
}

/// The period in which a certificate is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The start of the period.
    pub not_before: SystemTime,
    /// The end of the period.
    pub not_after: SystemTime,
    /// Whether the certificate is its own issuer, like that of [`Certificate::self_signed`].
    pub is_self_signed: bool,
}

impl Validity {
    /// Reads the first certificate of a PEM text.
    pub fn of(pem: &[u8]) -> Result<Self, Error> {
        let chain = transport::tls::certificates(pem).map_err(Error::invalid)?;
        let leaf = chain.first().ok_or_else(|| Error::invalid("the text contains no PEM certificate"))?;
        let (_, leaf) = x509_parser::parse_x509_certificate(leaf).map_err(|error| Error::invalid(error.to_string()))?;
        let to_time = |seconds: i64| UNIX_EPOCH + Duration::from_secs(seconds.try_into().unwrap_or_default());
        Ok(Self {
            not_before: to_time(leaf.validity().not_before.timestamp()),
            not_after: to_time(leaf.validity().not_after.timestamp()),
            is_self_signed: leaf.issuer() == leaf.subject(),
        })
    }

    /// Returns the time from which to order a replacement: after two thirds of the period, and at once for a
    /// self-signed certificate.
    pub fn renewal_time(&self) -> SystemTime {
        if self.is_self_signed {
            return UNIX_EPOCH;
        }
        let lifetime = self.not_after.duration_since(self.not_before).unwrap_or_default();
        self.not_after - lifetime / 3
    }
}

/// Returns a new key, and a certificate request for `name` in DER.
pub(crate) fn signing_request(name: &str) -> Result<(rcgen::KeyPair, Vec<u8>), Error> {
    let key = generate_key()?;
    let mut parameters = rcgen::CertificateParams::new([name.to_owned()]).map_err(Error::invalid)?;
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    let request = parameters.serialize_request(&key).map_err(Error::invalid)?;
    Ok((key, request.der().to_vec()))
}

/// The libraries default to P-384, whose signature makes each TLS handshake several times more expensive.
fn generate_key() -> Result<rcgen::KeyPair, Error> {
    rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(Error::invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renews_after_two_thirds_of_the_lifetime() {
        let day = |number: u64| UNIX_EPOCH + Duration::from_secs(number * 86_400);
        let validity = Validity { not_before: day(10), not_after: day(100), is_self_signed: false };
        assert_eq!(validity.renewal_time(), day(70));
    }

    #[test]
    fn renews_a_self_signed_certificate_at_once() {
        let pem = Certificate::self_signed("shop.test").unwrap().to_pem();
        assert_eq!(Validity::of(pem.as_bytes()).unwrap().renewal_time(), UNIX_EPOCH);
        assert!(Validity::of(b"not a certificate").is_err());
    }

    #[test]
    fn a_request_has_a_p256_key() {
        let (key, _) = signing_request("*.shop.test").unwrap();
        assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }

    #[test]
    fn rejects_a_chain_for_another_key() {
        let [one, other] = ["shop.test"; 2].map(|name| Certificate::self_signed(name).unwrap());
        assert!(Certificate::new(one.chain_pem.clone(), other.key_pem).is_err());
        assert!(Certificate::new(one.chain_pem, one.key_pem).is_ok());
    }
}
