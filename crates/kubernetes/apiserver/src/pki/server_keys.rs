//! The server's own keys. They are generated on first start and stored under `pki/`.
//!
//! Several processes may share the store, and any of them may rotate a key. Each therefore watches the stored keys.

use super::authority::pem;
use super::key_set::{self, CERTIFICATE_KEY, KeySet, SIGNER_KEY, STORE_PREFIX, SigningKey};
use super::{Authority, BACKDATE, Error, Leaf, from_pem};
use crate::options::Options;
use apimachinery::builtin::base::FRONT_PROXY;
use futures_util::TryStreamExt as _;
use parking_lot::{RwLock, RwLockReadGuard};
use runtime::error_chain;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;
use store::{KeyRange, Store, Txn, WatchItem};
use tokio::sync::{Mutex, watch};

/// The delay before the watch of the stored keys is restarted.
const WATCH_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The certificate is used for one connection. An hour allows for clock skew.
const FRONT_PROXY_LIFETIME: Duration = Duration::from_secs(3600);

/// The standard names of an API server in its cluster. Every serving certificate has them.
pub const DEFAULT_SERVING_NAMES: [&str; 5] =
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
    state: RwLock<State>,
    /// Serializes reloads, so that an older state never replaces a newer one.
    reloading: Mutex<()>,
    ca_bundle: watch::Sender<String>,
    store: Arc<dyn Store>,
    options: Options,
}

impl std::fmt::Debug for ServerKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServerKeys").finish_non_exhaustive()
    }
}

struct State {
    keys: Arc<KeySet>,
    serving: ServingCertificate,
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

#[derive(Clone)]
struct ServingCertificate {
    certified: Arc<rustls::sign::CertifiedKey>,
    not_after: i64,
}

impl ServerKeys {
    /// Loads the keys, and generates those that are missing.
    pub async fn open(store: Arc<dyn Store>, options: &Options) -> Result<Self, Error> {
        KeySet::create_missing(&*store).await?;
        let keys = Arc::new(KeySet::load(&*store).await?);
        let serving = load_or_issue_serving(&*store, &keys, options).await?;
        Ok(Self {
            ca_bundle: watch::Sender::new(keys.ca_bundle()),
            state: RwLock::new(State { keys, serving }),
            reloading: Mutex::default(),
            store,
            options: options.clone(),
        })
    }

    /// The serving CA certificate as PEM, which clients must trust. During a rotation, the new CA's certificate follows.
    pub fn certificate_authority(&self) -> String {
        self.ca_bundle.borrow().clone()
    }

    /// Subscribes to [`Self::certificate_authority`].
    pub(crate) fn subscribe(&self) -> watch::Receiver<String> {
        self.ca_bundle.subscribe()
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
        let (certificate, key) = self.current().authority.issue(&leaf)?;
        Ok((vec![certificate], PrivatePkcs8KeyDer::from(key).into()))
    }

    /// The keys that this process uses.
    pub(crate) fn current(&self) -> Arc<KeySet> {
        Arc::clone(&self.state().keys)
    }

    /// Like [`Self::current`], but checks the store if the token key `id` is unknown. Another process may have signed a
    /// token with a new key before the watch has delivered it.
    pub(crate) async fn current_with_token_key(&self, id: &str) -> Arc<KeySet> {
        let keys = self.current();
        if keys.verifying_keys().any(|key| key.id == id) {
            return keys;
        }
        match self.store.get(SIGNER_KEY.as_bytes(), None).await {
            Ok(Some(stored)) if stored.modified != keys.signer_entry.modified => {
                Box::pin(self.reload()).await.unwrap_or(keys)
            }
            _ => keys,
        }
    }

    pub(crate) fn signing_key(&self) -> Arc<SigningKey> {
        Arc::clone(&self.state().keys.signing_key)
    }

    /// The serving certificate for the next handshake.
    pub(crate) fn serving_certificate(&self) -> Arc<rustls::sign::CertifiedKey> {
        self.state().serving.certified.clone()
    }

    /// When the serving certificate expires, in Unix seconds.
    pub(crate) fn serving_expiry(&self) -> i64 {
        self.state().serving.not_after
    }

    /// Renews the serving certificate if it is due. Later handshakes use the new one.
    ///
    /// # Errors
    /// If the store fails. The current certificate then stays in use.
    pub async fn renew_if_due(&self) -> Result<(), Error> {
        let _guard = self.reloading.lock().await;
        if is_renewal_due(self.serving_expiry(), now(), &self.options) {
            let renewed = load_or_issue_serving(&*self.store, &self.current(), &self.options).await?;
            self.state.write().serving = renewed;
        }
        Ok(())
    }

    /// Switches to the keys in the store, and returns them.
    pub(crate) async fn reload(&self) -> Result<Arc<KeySet>, Error> {
        let _guard = self.reloading.lock().await;
        let keys = Arc::new(KeySet::load(&*self.store).await?);
        // Processes with different names overwrite each other's stored certificate, so a change to it alone is ignored.
        let serving = if keys.authority == self.current().authority {
            self.state().serving.clone()
        } else {
            load_or_issue_serving(&*self.store, &keys, &self.options).await?
        };
        *self.state.write() = State { keys: Arc::clone(&keys), serving };
        let bundle = keys.ca_bundle();
        if bundle != *self.ca_bundle.borrow() {
            self.ca_bundle.send_replace(bundle);
        }
        Ok(keys)
    }

    /// Reloads the keys whenever they change in the store. Never returns.
    pub(crate) async fn follow_store(self: Arc<Self>) {
        loop {
            match self.reload_on_changes().await {
                Ok(()) | Err(Error::Store(store::Error::Closed | store::Error::WatchLagged)) => {}
                Err(error) => tracing::warn!(error = error_chain(&error), "cannot watch the server's keys; retrying"),
            }
            tokio::time::sleep(WATCH_RETRY_DELAY).await;
        }
    }

    async fn reload_on_changes(&self) -> Result<(), Error> {
        let revision = self.reload().await?.revision;
        let mut items = self.store.watch(&KeyRange::prefix(STORE_PREFIX), revision).await?;
        while let Some(item) = items.try_next().await? {
            if matches!(item, WatchItem::Changes { .. }) {
                self.reload().await?;
            }
        }
        Ok(())
    }

    fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }
}

async fn load_or_issue_serving(
    store: &dyn Store,
    keys: &KeySet,
    options: &Options,
) -> Result<ServingCertificate, Error> {
    let names: Vec<String> =
        DEFAULT_SERVING_NAMES.iter().map(|n| (*n).to_owned()).chain(options.serving_names.iter().cloned()).collect();
    let addresses: Vec<IpAddr> =
        DEFAULT_ADDRESSES.into_iter().chain(options.serving_addresses.iter().copied()).collect();
    let mut alt_names: Vec<String> = names.iter().cloned().chain(addresses.iter().map(ToString::to_string)).collect();
    alt_names.sort();
    alt_names.dedup();
    let stored = match store.get(CERTIFICATE_KEY.as_bytes(), None).await? {
        Some(entry) => serde_json::from_slice::<ServingRecord>(&entry.value).ok(),
        None => None,
    };
    let serving_record = match stored {
        Some(serving_record)
            if serving_record.names == alt_names && !is_renewal_due(serving_record.not_after, now(), options) =>
        {
            serving_record
        }
        _ => {
            let serving_record = issue_serving(&keys.authority, names, addresses, alt_names, options)?;
            let ops = vec![key_set::put(CERTIFICATE_KEY, key_set::encode(&serving_record)?)];
            // Never store a certificate of a retired CA. After a conflict, the watch replaces this one.
            store.commit(Txn { conditions: vec![keys.authority_is_unchanged()], ops }).await?;
            serving_record
        }
    };
    let corrupt = |e: String| Error::Damaged(CERTIFICATE_KEY, e);
    let chain = vec![CertificateDer::from(from_pem(&serving_record.certificate).map_err(corrupt)?)];
    let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(from_pem(&serving_record.key).map_err(corrupt)?));
    let key = rustls::crypto::ring::sign::any_supported_type(&key).map_err(|e| corrupt(e.to_string()))?;
    Ok(ServingCertificate {
        certified: Arc::new(rustls::sign::CertifiedKey::new(chain, key)),
        not_after: serving_record.not_after,
    })
}

/// Whether a serving certificate expires soon, or is not valid yet because the clock was ahead when it was issued.
fn is_renewal_due(not_after: i64, now: i64, options: &Options) -> bool {
    let not_before = not_after - seconds(options.serving_lifetime) - seconds(BACKDATE);
    now < not_before || now >= not_after - seconds(options.serving_renewal)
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

fn seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}

fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}
