//! The server's own keys. They are generated on first start and stored under `pki/`.

use super::authority::pem;
use super::{Authority, Error, Leaf};
use crate::options::Options;
use apimachinery::builtin::base::FRONT_PROXY;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, RwLock};
use std::time::Duration;
use store::{Commit, Condition, Op, Store, Txn};

const CA_STORE_KEY: &str = "pki/serving-authority";
const SIGNER_STORE_KEY: &str = "pki/token-signing-key";
const CERTIFICATE_STORE_KEY: &str = "pki/serving-certificate";

/// The serving CA is valid for twenty years, because it is in every kubeconfig and cannot be rotated transparently.
const AUTHORITY_LIFETIME: Duration = Duration::from_secs(20 * 365 * 86_400);

/// The certificate is used for one connection. An hour allows for clock skew.
const FRONT_PROXY_LIFETIME: Duration = Duration::from_secs(3600);

/// The standard names of an API server in its cluster.
const DEFAULT_DNS_NAMES: [&str; 5] =
    ["localhost", "kubernetes", "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local"];

/// The standard addresses: loopback, the host as a VM sees it with QEMU's user-mode networking, and the address of the
/// `kubernetes` Service.
const DEFAULT_ADDRESSES: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::LOCALHOST),
    IpAddr::V6(Ipv6Addr::LOCALHOST),
    IpAddr::V4(Ipv4Addr::new(10, 0, 2, 2)),
    IpAddr::V4(Ipv4Addr::new(10, 96, 0, 1)),
];

/// The serving CA, the current serving certificate and the token signing key.
pub struct ServerKeys {
    authority: Authority,
    signing_key: SigningKey,
    serving: RwLock<ServingCertificate>,
    store: Arc<dyn Store>,
    options: Options,
}

impl std::fmt::Debug for ServerKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServerKeys").finish_non_exhaustive()
    }
}

/// The token signing key and its key ID (`kid`).
pub(crate) struct SigningKey {
    pub(crate) id: String,
    pub(crate) pair: EcdsaKeyPair,
    pub(crate) random: SystemRandom,
}

/// The stored form of a serving certificate.
#[derive(Serialize, Deserialize)]
struct ServingRecord {
    /// The certificate, as PEM.
    certificate: String,
    /// The PKCS #8 private key, as PEM.
    key: String,
    /// The expiry, in Unix seconds.
    not_after: i64,
    /// Its DNS names and IP addresses. The certificate is reissued when they change.
    names: Vec<String>,
}

struct ServingCertificate {
    certified: Arc<rustls::sign::CertifiedKey>,
    not_after: i64,
}

impl ServerKeys {
    /// Loads the keys, and generates those that are missing.
    ///
    /// # Errors
    /// If the store fails or stored key material is corrupt.
    pub async fn open(store: Arc<dyn Store>, options: &Options) -> Result<Self, Error> {
        let authority = read_or_create(&*store, CA_STORE_KEY, || {
            let authority =
                Authority::generate("socialweb-computer serving CA", "socialweb-computer", AUTHORITY_LIFETIME)?;
            serde_json::to_vec(&authority).map_err(|e| Error::Certificate(e.to_string()))
        })
        .await?;
        let authority: Authority =
            serde_json::from_slice(&authority).map_err(|e| Error::Damaged(CA_STORE_KEY, e.to_string()))?;
        let signing_key = read_or_create(&*store, SIGNER_STORE_KEY, || {
            EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new())
                .map(|key| key.as_ref().to_vec())
                .map_err(|_| Error::Certificate("no randomness".into()))
        })
        .await?;
        let signing_key = SigningKey::new(&signing_key)?;
        let serving = load_or_issue_serving(&*store, &authority, options).await?;
        Ok(Self { authority, signing_key, serving: RwLock::new(serving), store, options: options.clone() })
    }

    /// The serving CA certificate as PEM, which clients must trust.
    #[must_use]
    pub fn certificate_authority(&self) -> String {
        self.authority.certificate_pem()
    }

    /// Issues a front-proxy client certificate, with which the server authenticates to extension API servers. Issuing
    /// one per connection is cheaper than caching and renewing it.
    pub(crate) fn issue_front_proxy_certificate(
        &self,
    ) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), Error> {
        let leaf = Leaf {
            common_name: FRONT_PROXY,
            organisations: &[],
            names: &[],
            addresses: &[],
            lifetime: FRONT_PROXY_LIFETIME,
        };
        let (certificate, key) = self.authority.issue(&leaf)?;
        Ok((vec![certificate], PrivatePkcs8KeyDer::from(key).into()))
    }

    pub(crate) fn signing_key(&self) -> &SigningKey {
        &self.signing_key
    }

    /// The serving certificate for the next handshake.
    pub(crate) fn serving_certificate(&self) -> Arc<rustls::sign::CertifiedKey> {
        self.serving.read().unwrap_or_else(std::sync::PoisonError::into_inner).certified.clone()
    }

    /// When the serving certificate is due for renewal, in Unix seconds.
    #[must_use]
    pub fn renewal_due(&self) -> i64 {
        let serving = self.serving.read().unwrap_or_else(std::sync::PoisonError::into_inner);
        serving.not_after - seconds(self.options.serving_renewal)
    }

    /// Renews the serving certificate if it is due. Later handshakes use the new one.
    ///
    /// # Errors
    /// If the store fails. The current certificate then stays in use.
    pub async fn renew_if_due(&self) -> Result<(), Error> {
        if now() >= self.renewal_due() {
            let renewed = load_or_issue_serving(&*self.store, &self.authority, &self.options).await?;
            *self.serving.write().unwrap_or_else(std::sync::PoisonError::into_inner) = renewed;
        }
        Ok(())
    }
}

impl SigningKey {
    pub(crate) fn new(pkcs8: &[u8]) -> Result<Self, Error> {
        let random = SystemRandom::new();
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, pkcs8, &random)
            .map_err(|e| Error::Damaged(SIGNER_STORE_KEY, e.to_string()))?;
        let digest = ring::digest::digest(&ring::digest::SHA256, pair.public_key().as_ref());
        Ok(Self { id: URL_SAFE_NO_PAD.encode(digest), pair, random })
    }
}

async fn read_or_create(
    store: &dyn Store,
    key: &'static str,
    generate: impl Fn() -> Result<Vec<u8>, Error>,
) -> Result<Bytes, Error> {
    if let Some(entry) = store.get(key.as_bytes(), None).await? {
        return Ok(entry.value);
    }
    let value = Bytes::from(generate()?);
    let txn = Txn {
        conditions: vec![(Bytes::from_static(key.as_bytes()), Condition::Absent)],
        ops: vec![Op::Put { key: Bytes::from_static(key.as_bytes()), value: value.clone() }],
    };
    match store.commit(txn).await? {
        Commit::Conflict { current: Some(entry), .. } => Ok(entry.value),
        Commit::Done { .. } | Commit::Conflict { current: None, .. } => Ok(value),
    }
}

async fn load_or_issue_serving(
    store: &dyn Store,
    authority: &Authority,
    options: &Options,
) -> Result<ServingCertificate, Error> {
    let names: Vec<String> =
        DEFAULT_DNS_NAMES.iter().map(|n| (*n).to_owned()).chain(options.serving_names.iter().cloned()).collect();
    let addresses: Vec<IpAddr> =
        DEFAULT_ADDRESSES.into_iter().chain(options.serving_addresses.iter().copied()).collect();
    let mut alt_names: Vec<String> = names.iter().cloned().chain(addresses.iter().map(ToString::to_string)).collect();
    alt_names.sort();
    alt_names.dedup();
    let stored = match store.get(CERTIFICATE_STORE_KEY.as_bytes(), None).await? {
        Some(entry) => serde_json::from_slice::<ServingRecord>(&entry.value).ok(),
        None => None,
    };
    let serving_record = match stored {
        Some(serving_record)
            if serving_record.names == alt_names
                && now() < serving_record.not_after - seconds(options.serving_renewal) =>
        {
            serving_record
        }
        _ => {
            let serving_record = issue_serving(authority, names, addresses, alt_names, options)?;
            let value = serde_json::to_vec(&serving_record).map_err(|e| Error::Certificate(e.to_string()))?;
            let put = Op::Put { key: Bytes::from_static(CERTIFICATE_STORE_KEY.as_bytes()), value: value.into() };
            store.commit(Txn { conditions: Vec::new(), ops: vec![put] }).await?;
            serving_record
        }
    };
    let corrupt = |e: String| Error::Damaged(CERTIFICATE_STORE_KEY, e);
    let chain = vec![CertificateDer::from(from_pem(&serving_record.certificate).map_err(corrupt)?)];
    let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(from_pem(&serving_record.key).map_err(corrupt)?));
    let key = rustls::crypto::ring::sign::any_supported_type(&key).map_err(|e| corrupt(e.to_string()))?;
    Ok(ServingCertificate {
        certified: Arc::new(rustls::sign::CertifiedKey::new(chain, key)),
        not_after: serving_record.not_after,
    })
}

fn issue_serving(
    authority: &Authority,
    names: Vec<String>,
    addresses: Vec<IpAddr>,
    alt_names: Vec<String>,
    options: &Options,
) -> Result<ServingRecord, Error> {
    let leaf = Leaf {
        common_name: "kube-apiserver",
        organisations: &[],
        names: &names,
        addresses: &addresses,
        lifetime: options.serving_lifetime,
    };
    let (certificate, key) = authority.issue(&leaf)?;
    Ok(ServingRecord {
        certificate: pem("CERTIFICATE", &certificate),
        key: pem("PRIVATE KEY", &key),
        not_after: now() + seconds(options.serving_lifetime),
        names: alt_names,
    })
}

fn from_pem(text: &str) -> Result<Vec<u8>, String> {
    x509_parser::pem::parse_x509_pem(text.as_bytes()).map(|(_, pem)| pem.contents).map_err(|e| e.to_string())
}

fn seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}

fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}
