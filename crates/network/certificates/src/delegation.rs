//! Lets the replicas of a server obtain certificates through the one that runs the orders.
//!
//! Only the subject and the outcome pass between them. Every replica reads the certificate itself from the vault.

use crate::orders::{Job, VAULT_RETRY_DELAY};
use crate::record::{Cause, Failure};
use crate::{Certificates, now};
use runtime::BoxError;
use std::convert::Infallible;

/// The seconds to wait after the ordering replica was unreachable, or its queue was full.
const RETRY_DELAY: u64 = 2;

impl Certificates {
    /// Passes the subject and the tenant of each order to `order`, which must call [`Self::order_for_replica`] in the
    /// process that [runs](Self::run) the orders. Cancel this before calling `run` in this process.
    pub async fn delegate<F>(&self, order: impl Fn(String, Option<String>) -> F) -> Infallible
    where
        F: Future<Output = Result<Option<Failure>, BoxError>>,
    {
        self.queue.process(|job| self.finish_delegated(order(job.subject.clone(), job.tenant.clone()), job)).await
    }

    async fn finish_delegated(&self, order: impl Future<Output = Result<Option<Failure>, BoxError>>, job: Job) {
        let subject = job.subject.as_str();
        let mut failure = order.await.unwrap_or_else(|error| {
            tracing::debug!(subject, %error, "cannot pass on the order of a certificate");
            Some(retry_soon("the replica that orders certificates cannot be reached".to_owned()))
        });
        if let Err(error) = self.load(subject).await {
            tracing::warn!(subject, %error, "cannot read a certificate");
            let message = "the server cannot read its certificates at present".to_owned();
            failure = Some(Failure { cause: Cause::Vault, message, retry_at: now() + VAULT_RETRY_DELAY });
        }
        self.cache(subject).set_failure(subject, failure, now());
    }

    /// Orders a certificate for another replica, unless the stored one is recent. Returns the failure, if there is one.
    pub async fn order_for_replica(&self, subject: &str, tenant: Option<&str>) -> Option<Failure> {
        match self.queue.request(subject, tenant) {
            Ok(order) => order.finished().await,
            Err(unavailable) => return Some(retry_soon(unavailable.0)),
        }
        self.cache(subject).last_failure(subject)
    }
}

fn retry_soon(message: String) -> Failure {
    Failure { cause: Cause::Allowance, message, retry_at: now() + RETRY_DELAY }
}
