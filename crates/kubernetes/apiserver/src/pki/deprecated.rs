//! Old names of the public items of `pki`.
use std::time::Duration;

use rustls::pki_types::CertificateDer;

use super::{Authority, CsrPublicKey, Error, ParsedCsr, SubjectAltName, Usage, parse_csr, parse_csr_public_key};

/// The old name of [`SubjectAltName`].
#[deprecated(note = "renamed to `SubjectAltName`")]
pub type Alternative = SubjectAltName;

/// The old name of [`ParsedCsr`].
#[deprecated(note = "renamed to `ParsedCsr`")]
pub type Requested = ParsedCsr;

/// The old name of [`CsrPublicKey`].
#[deprecated(note = "renamed to `CsrPublicKey`")]
pub type RequestedKey = CsrPublicKey;

/// The old name of [`parse_csr`].
#[deprecated(note = "renamed to `parse_csr`")]
pub fn requested(pem: &str) -> Result<ParsedCsr, Error> {
    parse_csr(pem)
}

/// The old name of [`parse_csr_public_key`].
#[deprecated(note = "renamed to `parse_csr_public_key`")]
pub fn requested_key(pem: &str) -> Result<CsrPublicKey, Error> {
    parse_csr_public_key(pem)
}

impl Authority {
    /// The old name of [`Self::sign_csr`].
    #[deprecated(note = "renamed to `sign_csr`")]
    pub fn grant(
        &self,
        csr: &ParsedCsr,
        usages: &[Usage],
        lifetime: Duration,
    ) -> Result<CertificateDer<'static>, Error> {
        self.sign_csr(csr, usages, lifetime)
    }
}
