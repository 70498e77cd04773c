//! A cryptography provider for str0m that supports data channels only.
//!
//! The providers that come with str0m depend on aws-lc. This one uses dimpl for DTLS 1.2, ring for hashes and rcgen
//! for certificates. Data channels do not use SRTP, so its ciphers reject every packet.

use ring::{digest, hmac};
use std::sync::Arc;
use std::time::Instant;
use str0m::config::Fingerprint;
use str0m::crypto::dtls::{
    DtlsCert, DtlsImplError, DtlsInstance, DtlsOutput, DtlsProvider, DtlsVersion, ProtocolVersion,
};
use str0m::crypto::{
    AeadAes128GcmCipher, AeadAes256GcmCipher, Aes128CmSha1_80Cipher, CryptoError, CryptoProvider, Sha1HmacProvider,
    Sha1Provider, Sha256Provider, SrtpProvider, SupportedAeadAes128Gcm, SupportedAeadAes256Gcm,
    SupportedAes128CmSha1_80,
};

/// A DTLS certificate with its private key.
pub type Certificate = DtlsCert;

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        srtp_provider: &NoSrtp,
        sha1_hmac_provider: &Hashes,
        sha1_provider: &Hashes,
        sha256_provider: &Hashes,
        dtls_provider: &Dimpl,
    })
}

/// Creates a self-signed P-256 certificate. WebRTC peers check only its fingerprint.
pub fn generate_certificate() -> crate::Result<Certificate> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate = rcgen::CertificateParams::new(["guest".to_owned()])?.self_signed(&key)?;
    Ok(DtlsCert { certificate: certificate.der().to_vec(), private_key: key.serialize_der() })
}

/// Returns the fingerprint as a session description has it: `sha-256` and upper-case hexadecimal pairs.
pub fn fingerprint(certificate: &Certificate) -> String {
    Fingerprint { hash_func: "sha-256".into(), bytes: atproto::sha256(&certificate.certificate).into() }.to_string()
}

#[derive(Debug)]
struct Hashes;

impl Sha1HmacProvider for Hashes {
    fn sha1_hmac(&self, key: &[u8], payloads: &[&[u8]]) -> [u8; 20] {
        let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key));
        payloads.iter().for_each(|payload| context.update(payload));
        context.sign().as_ref().try_into().expect("a SHA-1 digest has 20 bytes")
    }
}

impl Sha1Provider for Hashes {
    fn sha1(&self, data: &[u8]) -> [u8; 20] {
        digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, data)
            .as_ref()
            .try_into()
            .expect("a SHA-1 digest has 20 bytes")
    }
}

impl Sha256Provider for Hashes {
    fn sha256(&self, data: &[u8]) -> [u8; 32] {
        atproto::sha256(data)
    }
}

#[derive(Debug)]
struct Dimpl;

impl DtlsProvider for Dimpl {
    fn generate_certificate(&self) -> Option<DtlsCert> {
        generate_certificate().ok()
    }

    fn new_dtls(
        &self,
        certificate: &DtlsCert,
        now: Instant,
        version: DtlsVersion,
        mtu: Option<usize>,
    ) -> Result<Box<dyn DtlsInstance>, CryptoError> {
        if version != DtlsVersion::Dtls12 {
            return Err(CryptoError::Other(format!("{version} is not supported")));
        }
        let config = dimpl::Config::builder()
            .mtu(mtu.unwrap_or(str0m::DATAGRAM_MTU_TARGET))
            .use_server_cookie(false)
            .build()
            .map_err(|error| CryptoError::Other(error.to_string()))?;
        Ok(Box::new(Connection(dimpl::Dtls::new_12(config.into(), certificate.clone(), now))))
    }
}

#[derive(Debug)]
struct Connection(dimpl::Dtls);

impl DtlsInstance for Connection {
    fn set_active(&mut self, active: bool) {
        self.0.set_active(active);
    }

    fn is_active(&self) -> bool {
        self.0.is_active()
    }

    fn protocol_version(&self) -> Option<ProtocolVersion> {
        self.0.protocol_version()
    }

    fn handle_packet(&mut self, packet: &[u8]) -> Result<(), DtlsImplError> {
        self.0.handle_packet(packet)
    }

    fn handle_timeout(&mut self, now: Instant) -> Result<(), DtlsImplError> {
        self.0.handle_timeout(now)
    }

    fn send_application_data(&mut self, data: &[u8]) -> Result<usize, DtlsImplError> {
        self.0.send_application_data(data)
    }

    fn poll_output<'a>(&mut self, buffer: &'a mut [u8]) -> DtlsOutput<'a> {
        self.0.poll_output(buffer)
    }

    fn close(&mut self) -> Result<(), DtlsImplError> {
        self.0.close()
    }

    fn is_closing(&self) -> bool {
        self.0.is_closing()
    }

    fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}

/// str0m sets up SRTP after every handshake, even without media, so only the use of a cipher can fail.
#[derive(Debug)]
struct NoSrtp;

impl SrtpProvider for NoSrtp {
    fn aes_128_cm_sha1_80(&self) -> &'static dyn SupportedAes128CmSha1_80 {
        &Self
    }

    fn aead_aes_128_gcm(&self) -> &'static dyn SupportedAeadAes128Gcm {
        &Self
    }

    fn aead_aes_256_gcm(&self) -> &'static dyn SupportedAeadAes256Gcm {
        &Self
    }

    // These two derive the SRTP keys. Random keys ensure that no packet authenticates.
    fn srtp_aes_128_ecb_round(&self, _key: &[u8], _input: &[u8], output: &mut [u8]) {
        output.iter_mut().zip(atproto::random_bytes::<32>()).for_each(|(byte, random)| *byte = random);
    }

    fn srtp_aes_256_ecb_round(&self, key: &[u8], input: &[u8], output: &mut [u8]) {
        self.srtp_aes_128_ecb_round(key, input, output);
    }
}

fn unsupported<T>() -> Result<T, CryptoError> {
    Err(CryptoError::Other("SRTP is not supported".into()))
}

impl SupportedAes128CmSha1_80 for NoSrtp {
    fn create_cipher(&self, _key: [u8; 16], _encrypt: bool) -> Box<dyn Aes128CmSha1_80Cipher> {
        Box::new(Self)
    }
}

impl Aes128CmSha1_80Cipher for NoSrtp {
    fn encrypt(&mut self, _: &[u8; 16], _: &[u8], _: &mut [u8]) -> Result<(), CryptoError> {
        unsupported()
    }

    fn decrypt(&mut self, _: &[u8; 16], _: &[u8], _: &mut [u8]) -> Result<(), CryptoError> {
        unsupported()
    }
}

macro_rules! unsupported_aead {
    ($factory:ident, $cipher:ident, $key_bytes:literal) => {
        impl $factory for NoSrtp {
            fn create_cipher(&self, _key: [u8; $key_bytes], _encrypt: bool) -> Box<dyn $cipher> {
                Box::new(Self)
            }
        }

        impl $cipher for NoSrtp {
            fn encrypt(&mut self, _: &[u8; 12], _: &[u8], _: &[u8], _: &mut [u8]) -> Result<(), CryptoError> {
                unsupported()
            }

            fn decrypt(&mut self, _: &[u8; 12], _: &[&[u8]], _: &[u8], _: &mut [u8]) -> Result<usize, CryptoError> {
                unsupported()
            }
        }
    };
}

unsupported_aead!(SupportedAeadAes128Gcm, AeadAes128GcmCipher, 16);
unsupported_aead!(SupportedAeadAes256Gcm, AeadAes256GcmCipher, 32);
