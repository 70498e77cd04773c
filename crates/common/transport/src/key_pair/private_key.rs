//! Converts the encodings of a private key that kubectl accepts into those that ring accepts.

use super::Error;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::SigningKey;
use std::sync::Arc;
use x509_parser::asn1_rs::{Any, FromDer as _, Tag};
use x509_parser::x509::SubjectPublicKeyInfo;

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const SEQUENCE: u8 = 0x30;
const SEC1_PUBLIC_KEY: u8 = 0xa1;
/// The number of fields in a PKCS#1 key with `otherPrimeInfos`. No other format has as many.
const MULTI_PRIME_FIELDS: usize = 10;

/// Loads the first private key of a PEM text, and checks that it belongs to `public_key`.
pub(super) fn load(pem: &[u8], public_key: &SubjectPublicKeyInfo<'_>) -> Result<Arc<dyn SigningKey>, Error> {
    let der = decode_pem(pem)?;
    // The content decides the format, because some programs write the wrong PEM label.
    let encoded = PrivateKeyDer::try_from(der.as_slice()).map_err(|_| Error::InvalidKey)?;
    let key = match any_supported_type(&encoded) {
        Ok(key) => key,
        Err(_) => load_rejected(&der, public_key)?,
    };
    let is_match = key.public_key().is_some_and(|derived| derived[..] == *public_key.raw);
    if is_match { Ok(key) } else { Err(Error::KeyMismatch) }
}

/// Decodes the first block whose label ends with `PRIVATE KEY`. rustls knows only three labels, and no headers.
fn decode_pem(pem: &[u8]) -> Result<Vec<u8>, Error> {
    let mut lines = pem.split(|byte| matches!(byte, b'\n' | b'\r')).map(<[u8]>::trim_ascii);
    let first_line = lines
        .find(|line| line.starts_with(b"-----BEGIN ") && line.ends_with(b" PRIVATE KEY-----"))
        .ok_or(Error::MissingKey)?;
    if first_line.starts_with(b"-----BEGIN ENCRYPTED ") {
        return Err(Error::EncryptedKey);
    }
    let mut block = b"-----BEGIN PRIVATE KEY-----\n".to_vec();
    for line in lines.take_while(|line| !line.starts_with(b"-----END ")) {
        if line.starts_with(b"DEK-Info:") {
            return Err(Error::EncryptedKey);
        }
        let is_header = line.contains(&b':');
        if !is_header {
            block.extend_from_slice(line);
        }
    }
    block.extend_from_slice(b"\n-----END PRIVATE KEY-----\n");
    let decoded = PrivatePkcs8KeyDer::from_pem_slice(&block).map_err(|_| Error::InvalidKey)?;
    Ok(decoded.secret_pkcs8_der().to_vec())
}

/// Loads an ECDSA key that lacks the optional public key, or whose scalar is not padded to the size of the curve.
/// For any other key, returns the reason why ring has rejected it.
fn load_rejected(der: &[u8], public_key: &SubjectPublicKeyInfo<'_>) -> Result<Arc<dyn SigningKey>, Error> {
    let outer_fields = sequence_fields(der);
    let fields = match outer_fields.get(2) {
        Some(&(Tag::OctetString, pkcs8_content)) => sequence_fields(pkcs8_content),
        _ => outer_fields,
    };
    if fields.len() == MULTI_PRIME_FIELDS {
        return Err(Error::UnsupportedKey("RSA with more than two primes".to_owned()));
    }
    let Some(&(Tag::OctetString, scalar)) = fields.get(1) else { return Err(Error::InvalidKey) };
    let sec1 = encode_sec1(scalar, &public_key.subject_public_key.data).ok_or(Error::KeyMismatch)?;
    // ring derives the point from the scalar, and compares it with the certificate's.
    any_supported_type(&PrivateKeyDer::Sec1(sec1.into())).map_err(|_| Error::KeyMismatch)
}

/// Returns the tag and the content of the fields of a DER sequence, up to the first malformed one.
fn sequence_fields(der: &[u8]) -> Vec<(Tag, &[u8])> {
    let Ok((_, sequence)) = Any::from_der(der) else { return Vec::new() };
    let mut fields = Vec::new();
    let mut remaining = sequence.data;
    while fields.len() < MULTI_PRIME_FIELDS {
        let Ok((rest, field)) = Any::from_der(remaining) else { break };
        fields.push((field.tag(), field.data));
        remaining = rest;
    }
    fields
}

/// Encodes the `ECPrivateKey` of RFC 5915. Returns `None` if the sizes fit no supported curve.
fn encode_sec1(scalar: &[u8], point: &[u8]) -> Option<Vec<u8>> {
    let digits = &scalar[scalar.iter().position(|byte| *byte != 0)?..];
    let curve_bytes = point.len() / 2;
    let mut padded_scalar = vec![0; curve_bytes.checked_sub(digits.len())?];
    padded_scalar.extend_from_slice(digits);
    // A bit string begins with its number of unused bits.
    let mut point_bits = vec![0];
    point_bits.extend_from_slice(point);

    let mut fields = encode(INTEGER, &[1])?;
    fields.extend(encode(OCTET_STRING, &padded_scalar)?);
    fields.extend(encode(SEC1_PUBLIC_KEY, &encode(BIT_STRING, &point_bits)?)?);
    encode(SEQUENCE, &fields)
}

/// Encodes a DER value of up to 255 bytes.
fn encode(tag: u8, content: &[u8]) -> Option<Vec<u8>> {
    let length = u8::try_from(content.len()).ok()?;
    let mut value = if length < 0x80 { vec![tag, length] } else { vec![tag, 0x81, length] };
    value.extend_from_slice(content);
    Some(value)
}
