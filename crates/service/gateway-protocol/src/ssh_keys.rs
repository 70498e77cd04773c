//! Parses the SSH public keys that a gateway accepts.

use ssh_key::public::KeyData;
use std::ops::RangeInclusive;

pub(crate) use ssh_key::PublicKey;

const RSA_BITS: RangeInclusive<u32> = 2048..=8192;

/// Why a key was rejected. No message quotes the input, which may be a private key.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The input is a private key.
    #[error("this is a private key, which must stay secret; use the file that ends in .pub")]
    PrivateKey,
    /// The input is not exactly one public key.
    #[error("expected one OpenSSH public key, such as `ssh-ed25519 AAAA... laptop`")]
    Malformed,
    /// An RSA key is too short or too long.
    #[error("an RSA key must have {} to {} bits", RSA_BITS.start(), RSA_BITS.end())]
    RsaKeySize,
    /// The gateway does not accept keys of this type.
    #[error("the key's type is not supported; use an Ed25519, ECDSA or RSA key, and not a certificate")]
    UnsupportedType,
}

/// Parses one line of the form `ALGORITHM BASE64 [COMMENT]`.
pub fn parse(text: &str) -> Result<PublicKey, Error> {
    let text = text.trim_start_matches('\u{feff}').trim();
    if text.contains("PRIVATE KEY") || text.starts_with("PuTTY-User-Key-File") {
        return Err(Error::PrivateKey);
    }
    if text.contains('\n') {
        return Err(Error::Malformed);
    }
    let mut fields = text.split_ascii_whitespace();
    let algorithm = fields.next().unwrap_or_default();
    let base64 = fields.next().unwrap_or_default();
    let mut key = PublicKey::from_openssh(&format!("{algorithm} {base64}")).map_err(|_| Error::Malformed)?;
    key.set_comment(fields.collect::<Vec<_>>().join(" "));
    match key.key_data() {
        KeyData::Ed25519(_) | KeyData::Ecdsa(_) | KeyData::SkEd25519(_) | KeyData::SkEcdsaSha2NistP256(_) => Ok(key),
        KeyData::Rsa(rsa) if RSA_BITS.contains(&rsa.key_size()) => Ok(key),
        KeyData::Rsa(_) => Err(Error::RsaKeySize),
        _ => Err(Error::UnsupportedType),
    }
}
