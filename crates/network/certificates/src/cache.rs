//! The certificates and the recent failures that handshakes read without I/O.

use crate::record::{Failure, StoredCertificate};
use crate::{DAY, MINUTE, UnixTime, now};
use lru::LruCache;
use runtime::BoxError;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::CertifiedKey;
use std::num::NonZeroUsize;
use std::sync::Arc;

/// How long a failure is cached at most. Afterwards, the allowance may have room, or another replica may have succeeded.
const FAILURE_TTL: u64 = MINUTE;

/// A parsed certificate.
#[derive(Clone)]
pub(crate) struct Loaded {
    pub(crate) key: Arc<CertifiedKey>,
    /// The time of its renewal, or an earlier one at which to ask the CA whether it is due.
    pub(crate) check_at: UnixTime,
    pub(crate) not_after: UnixTime,
}

impl Loaded {
    pub(crate) fn parse(stored: &StoredCertificate) -> Result<Self, BoxError> {
        let chain = transport::tls::certificates(stored.pem.as_bytes())?;
        let key = PrivateKeyDer::from_pem_slice(stored.pem.as_bytes())?;
        let key = Arc::new(CertifiedKey::from_der(chain, key, &transport::tls::provider())?);
        Ok(Self { key, check_at: stored.renew_at.min(now() + DAY), not_after: stored.not_after })
    }
}

/// A bounded cache by subject. Failures have their own capacity, so they evict no certificate.
pub(crate) struct Cache {
    certificates: LruCache<String, Loaded>,
    /// Each failure, and the time until which it applies.
    failures: LruCache<String, (Failure, UnixTime)>,
}

impl Cache {
    pub(crate) fn new(capacity: NonZeroUsize) -> Self {
        Self { certificates: LruCache::new(capacity), failures: LruCache::new(capacity) }
    }

    /// Returns the certificate of `subject`, unless it has expired.
    pub(crate) fn certificate(&mut self, subject: &str, now: UnixTime) -> Option<Loaded> {
        self.certificates.get(subject).filter(|loaded| loaded.not_after > now).cloned()
    }

    /// Adds a certificate, unless a concurrent order has added a later one.
    pub(crate) fn insert(&mut self, subject: &str, loaded: Loaded) {
        if self.certificates.peek(subject).is_none_or(|cached| cached.not_after <= loaded.not_after) {
            self.certificates.put(subject.to_owned(), loaded);
        }
    }

    /// Returns the failure that delays the next order of `subject`.
    pub(crate) fn active_failure(&mut self, subject: &str, now: UnixTime) -> Option<Failure> {
        self.failures.get(subject).filter(|(_, until)| *until > now).map(|(failure, _)| failure.clone())
    }

    /// Returns the failure of the last order of `subject`, even if its delay has ended.
    pub(crate) fn last_failure(&self, subject: &str) -> Option<Failure> {
        self.failures.peek(subject).map(|(failure, _)| failure.clone())
    }

    /// Returns the subjects whose last failure applied after `since`.
    pub(crate) fn failed_subjects(&self, since: UnixTime) -> Vec<String> {
        self.failures.iter().filter(|(_, (_, until))| *until > since).map(|(subject, _)| subject.clone()).collect()
    }

    pub(crate) fn set_failure(&mut self, subject: &str, failure: Option<Failure>, now: UnixTime) {
        if let Some(failure) = failure {
            let until = failure.retry_at.min(now + FAILURE_TTL);
            self.failures.put(subject.to_owned(), (failure, until));
        } else {
            self.failures.pop(subject);
        }
    }

    pub(crate) fn remove_expired(&mut self, now: UnixTime) {
        let expired = self.certificates.iter().filter(|(_, loaded)| loaded.not_after <= now);
        for subject in expired.map(|(subject, _)| subject.clone()).collect::<Vec<_>>() {
            self.certificates.pop(&subject);
        }
    }
}
