//! Answers the requests for certificates from the cache or the vault, and queues the orders that they need.

use crate::cache::{Cache, Loaded};
use crate::orders::{Challenges, Queue};
use crate::record::{Failure, Record};
use crate::storage::Storage;
use crate::subjects::{Subjects, is_certifiable};
use crate::{Options, format_time, now};
use parking_lot::{Mutex, MutexGuard};
use runtime::BoxError;
use rustls::sign::CertifiedKey;
use std::fmt;
use std::sync::Arc;
use transport::certificates::{CertificateSource, Holder, PendingCertificate, Unavailable};
use vault::Vault;

/// A server's certificates from one CA. Orders are placed only while [`Self::run`] or [`Self::delegate`] runs.
pub struct Certificates {
    pub(crate) options: Options,
    pub(crate) subjects: Subjects,
    pub(crate) storage: Storage,
    pub(crate) queue: Queue,
    pub(crate) challenges: Challenges,
    pub(crate) metrics: metrics::Certificates,
    /// The operator's subjects have their own cache, from which tenants cannot evict them.
    operator_cache: Mutex<Cache>,
    pub(crate) tenant_cache: Mutex<Cache>,
}

impl Certificates {
    /// Creates the source, without I/O.
    pub fn new(options: Options, vault: Arc<dyn Vault>, metrics: metrics::Certificates) -> Self {
        let subjects = Subjects::new(&options);
        Self {
            storage: Storage::new(vault, &options.directory),
            queue: Queue::new(&options),
            challenges: Challenges::default(),
            operator_cache: Mutex::new(Cache::new(
                std::num::NonZeroUsize::MIN.saturating_add(subjects.operator().len()),
            )),
            tenant_cache: Mutex::new(Cache::new(options.cache_capacity)),
            subjects,
            metrics,
            options,
        }
    }

    /// Places the orders, renews the operator's certificates and removes expired ones. Only one process per vault may
    /// run this, and it must get the HTTP-01 challenges. Dropping the future cancels the orders in progress.
    ///
    /// # Errors
    /// Fails if the account's key cannot be read or stored, or if the CA's roots are invalid. The caller should retry.
    pub async fn run(&self) -> Result<(), BoxError> {
        let _metrics = ClearOnDrop(&self.metrics);
        tokio::select! {
            result = Box::pin(self.run_orders()) => result,
            never = Box::pin(self.renew_operator_subjects()) => match never {},
            never = Box::pin(self.sweep_periodically()) => match never {},
        }
    }

    /// Locks the cache that holds `subject`.
    pub(crate) fn cache(&self, subject: &str) -> MutexGuard<'_, Cache> {
        if self.subjects.operator().contains(subject) { self.operator_cache.lock() } else { self.tenant_cache.lock() }
    }

    /// Reads the record of `subject`, and caches its certificate and its failure.
    pub(crate) async fn load(&self, subject: &str) -> Result<Record, vault::Error> {
        let record = self.storage.record(subject).await?;
        match record.certificate.as_ref().filter(|stored| stored.not_after > now()).map(Loaded::parse) {
            Some(Ok(loaded)) => self.cache(subject).insert(subject, loaded),
            Some(Err(error)) => tracing::warn!(subject, %error, "ignoring a stored certificate that is invalid"),
            None => {}
        }
        if let Some(failure) = record.active_failure(now()) {
            self.cache(subject).set_failure(subject, Some(failure.clone()), now());
        }
        Ok(record)
    }

    fn cached(&self, subject: &str) -> Option<Loaded> {
        self.cache(subject).certificate(subject, now())
    }

    pub(crate) fn active_failure(&self, subject: &str) -> Option<Failure> {
        self.cache(subject).active_failure(subject, now())
    }

    /// Returns the cached certificate of `subject`, and queues its renewal if that is due.
    fn serve_cached(&self, subject: &str, tenant: Option<&str>) -> Option<Arc<CertifiedKey>> {
        let loaded = self.cached(subject)?;
        if loaded.check_at <= now() && self.active_failure(subject).is_none() {
            // If the queue is full, a later handshake tries again.
            drop(self.queue.request(subject, tenant));
        }
        Some(loaded.key)
    }

    async fn find(&self, name: &str, holder: Holder<'_>) -> Result<Arc<CertifiedKey>, Unavailable> {
        let wildcard = self.subjects.wildcard_for(name);
        let subject = wildcard.as_deref().unwrap_or(name);
        let tenant = match holder {
            Holder::Tenant(tenant) if !self.subjects.operator().contains(subject) => Some(tenant),
            _ => None,
        };
        if let Some(key) = self.serve_cached(subject, tenant) {
            return Ok(key);
        }
        // A name keeps its own certificate until a newly configured wildcard is issued.
        if let Some(loaded) = self.cached(name) {
            return Ok(loaded.key);
        }
        if !is_certifiable(name) {
            return Err(Unavailable("a certificate needs a public DNS name".to_owned()));
        }
        let obtained = tokio::time::timeout(self.options.wait_timeout, Box::pin(self.obtain(name, subject, tenant)));
        match obtained.await {
            Ok(Ok(key)) => Ok(key),
            // The failures of the operator's orders can quote the output of the DNS hook.
            Ok(Err(_)) if tenant.is_none() && holder != Holder::Operator => {
                Err(Unavailable(format!("the server has no certificate for {subject}; contact its operator")))
            }
            Ok(Err(unavailable)) => Err(unavailable),
            Err(_) => Err(Unavailable("the order of the certificate is still in progress".to_owned())),
        }
    }

    /// Reads the certificate from the vault, or else waits for its order.
    async fn obtain(&self, name: &str, subject: &str, tenant: Option<&str>) -> Result<Arc<CertifiedKey>, Unavailable> {
        self.load_for_handshake(subject).await?;
        if let Some(key) = self.serve_cached(subject, tenant) {
            return Ok(key);
        }
        if name != subject {
            self.load_for_handshake(name).await?;
            if let Some(loaded) = self.cached(name) {
                return Ok(loaded.key);
            }
        }
        if self.active_failure(subject).is_none() {
            self.queue.request(subject, tenant)?.finished().await;
        }
        self.cached(subject).map(|loaded| loaded.key).ok_or_else(|| match self.cache(subject).last_failure(subject) {
            Some(Failure { message, retry_at, .. }) => {
                Unavailable(format!("{message}. The next order is possible at {}", format_time(retry_at)))
            }
            None => Unavailable("the order of the certificate was interrupted".to_owned()),
        })
    }

    async fn load_for_handshake(&self, subject: &str) -> Result<(), Unavailable> {
        self.load(subject).await.map(drop).map_err(|error| {
            tracing::debug!(subject, %error, "cannot read a certificate");
            Unavailable("the server cannot read its certificates at present".to_owned())
        })
    }
}

impl CertificateSource for Certificates {
    fn certificate<'a>(&'a self, name: &'a str, holder: Holder<'a>) -> PendingCertificate<'a> {
        Box::pin(self.find(name, holder))
    }

    fn challenge_response(&self, name: &str, token: &str) -> Option<String> {
        self.challenges.response(name, token)
    }
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificates").field("directory", &self.options.directory).finish_non_exhaustive()
    }
}

/// Resets the gauges, so that a replica that is no longer the leader raises no alert.
struct ClearOnDrop<'a>(&'a metrics::Certificates);

impl Drop for ClearOnDrop<'_> {
    fn drop(&mut self) {
        self.0.clear();
    }
}
