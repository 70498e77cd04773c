//! Renews the operator's certificates, removes the expired ones, and reports the state of all.

use crate::allowance::registered_domain;
use crate::record::{Failure, Record};
use crate::{Certificates, HOUR, MINUTE, UnixTime, now};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

/// The longest pause between checks of an operator's certificate. The wall clock can change during a longer one.
const MAX_CHECK_INTERVAL: u64 = MINUTE;
const SWEEP_INTERVAL: Duration = Duration::from_secs(HOUR);
/// How long the status lists a name without a record after its last request. An Ingress repeats its requests sooner.
const DEFERRAL_REPORT_SECONDS: u64 = HOUR;

/// The state of all certificates.
#[derive(Debug, Default)]
pub struct Status {
    /// The operator's subjects.
    pub operator: Vec<SubjectStatus>,
    /// The other subjects that have a certificate or a recent failure.
    pub tenants: Vec<SubjectStatus>,
    /// The new certificates of the last 7 days, in each registered domain of the operator.
    pub new_certificates: BTreeMap<String, usize>,
}

/// The state of one host name or wildcard.
#[derive(Debug)]
pub struct SubjectStatus {
    /// The host name or wildcard.
    pub subject: String,
    /// The expiry of its latest certificate, in Unix seconds.
    pub not_after: Option<u64>,
    /// Whether that certificate has not expired.
    pub is_valid: bool,
    /// The failure of its last order.
    pub failure: Option<Failure>,
}

impl Certificates {
    /// Reads the state of all certificates from the vault.
    pub async fn status(&self) -> Result<Status, vault::Error> {
        let mut status = Status { tenants: self.tenant_status().await?, ..Status::default() };
        for subject in self.subjects.operator() {
            status.operator.push(self.subject_status(subject, self.storage.record(subject).await?));
        }
        let ledger = self.storage.ledger().await?;
        let domains: BTreeSet<&str> = self.subjects.operator().iter().map(|name| registered_domain(name)).collect();
        for domain in domains {
            status.new_certificates.insert(domain.to_owned(), ledger.count_in_domain(domain, now()));
        }
        Ok(status)
    }

    async fn tenant_status(&self) -> Result<Vec<SubjectStatus>, vault::Error> {
        let mut tenants = Vec::new();
        let mut subjects = BTreeSet::from_iter(self.storage.subjects().await?);
        // A name whose first order was deferred has no record.
        subjects.extend(self.tenant_cache.lock().failed_subjects(now().saturating_sub(DEFERRAL_REPORT_SECONDS)));
        for subject in subjects {
            if !self.subjects.operator().contains(&subject) {
                tenants.push(self.subject_status(&subject, self.storage.record(&subject).await?));
            }
        }
        Ok(tenants)
    }

    fn subject_status(&self, subject: &str, record: Record) -> SubjectStatus {
        let not_after = record.certificate.map(|certificate| certificate.not_after);
        // Only the cache has the failures that placed no order.
        let failure = self.cache(subject).last_failure(subject).or(record.failure);
        let is_valid = not_after.is_some_and(|not_after| not_after > now());
        SubjectStatus { subject: subject.to_owned(), not_after, is_valid, failure }
    }

    pub(crate) async fn renew_operator_subjects(&self) -> Infallible {
        join_all(self.subjects.operator().iter().map(|subject| self.keep_renewed(subject))).await;
        std::future::pending().await
    }

    async fn keep_renewed(&self, subject: &str) {
        loop {
            let check_at = self.cache(subject).certificate(subject, now()).map_or(0, |loaded| loaded.check_at);
            let retry_at = self.active_failure(subject).map_or(0, |failure| failure.retry_at);
            let delay = check_at.max(retry_at).saturating_sub(now());
            if delay == 0
                && let Ok(order) = self.queue.request(subject, None)
            {
                order.finished().await;
            }
            self.record_operator_metrics();
            tokio::time::sleep(Duration::from_secs(delay.clamp(1, MAX_CHECK_INTERVAL))).await;
        }
    }

    fn record_operator_metrics(&self) {
        let subjects = self.subjects.operator();
        // The time 0 includes the expired certificates.
        let expiry = subjects.iter().filter_map(|subject| Some(self.cache(subject).certificate(subject, 0)?.not_after));
        let failing = subjects.iter().filter(|subject| self.cache(subject).last_failure(subject).is_some());
        self.metrics.set("operator", expiry.min().unwrap_or(0), failing.count());
    }

    pub(crate) async fn sweep_periodically(&self) -> Infallible {
        loop {
            if let Err(error) = self.sweep(now()).await {
                tracing::warn!(%error, "cannot remove the expired certificates");
            }
            tokio::time::sleep(SWEEP_INTERVAL).await;
        }
    }

    /// Removes the tenants' obsolete records, and records the metrics of the others.
    pub(crate) async fn sweep(&self, now: UnixTime) -> Result<(), vault::Error> {
        self.tenant_cache.lock().remove_expired(now);
        for subject in self.storage.subjects().await? {
            if !self.subjects.operator().contains(&subject) {
                self.storage.remove_record_if(&subject, |record| record.is_obsolete(now)).await?;
            }
        }
        let tenants = self.tenant_status().await?;
        let expiry = tenants.iter().filter(|status| status.is_valid).filter_map(|status| status.not_after).min();
        let failing = tenants.iter().filter(|status| status.failure.is_some()).count();
        self.metrics.set("tenant", expiry.unwrap_or(0), failing);
        Ok(())
    }
}
