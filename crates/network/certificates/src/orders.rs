//! Queues and runs orders: one per subject, and a bounded number in all.

use crate::allowance::{Deferral, Request};
use crate::cache::Loaded;
use crate::record::{Cause, Failure, Record, StoredCertificate};
use crate::{Certificates, Options, now, unix_time};
use acme::{Certificate, Client, Responder, Validity};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use runtime::{BoxError, KeyedSemaphore, error_chain};
use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use tokio::sync::{Semaphore, mpsc, watch};
use transport::certificates::Unavailable;

/// The seconds to wait after the vault has failed, when no back-off can be stored.
pub(crate) const VAULT_RETRY_DELAY: u64 = 10;

/// An order that waits or runs. Dropping it notifies the callers that wait for it.
pub(crate) struct Job {
    pub(crate) subject: String,
    /// The tenant, or `None` for the operator.
    pub(crate) tenant: Option<String>,
    _running: watch::Sender<()>,
}

/// A handle to a [`Job`].
#[derive(Clone)]
pub(crate) struct PendingOrder {
    tenant: Option<String>,
    running: watch::Receiver<()>,
}

impl PendingOrder {
    /// Waits for the end of the order, whose result is then in the cache.
    pub(crate) async fn finished(mut self) {
        while self.running.changed().await.is_ok() {}
    }

    fn is_finished(&self) -> bool {
        self.running.has_changed().is_err()
    }
}

pub(crate) struct Queue {
    /// The orders by subject. Their limits also bound the channel.
    pending: Mutex<HashMap<String, PendingOrder>>,
    max_pending: usize,
    max_pending_per_tenant: usize,
    sender: mpsc::UnboundedSender<Job>,
    receiver: tokio::sync::Mutex<mpsc::UnboundedReceiver<Job>>,
    holder_slots: KeyedSemaphore<Option<String>>,
    tenant_slots: Semaphore,
    /// Serializes DNS-01 orders. A domain and its wildcard use the same record, which a hook may overwrite.
    dns_lock: tokio::sync::Mutex<()>,
}

impl Queue {
    pub(crate) fn new(options: &Options) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        Self {
            pending: Mutex::default(),
            max_pending: options.max_pending_orders,
            max_pending_per_tenant: options.max_pending_orders_per_tenant,
            sender,
            receiver: receiver.into(),
            holder_slots: KeyedSemaphore::new(options.max_concurrent_orders_per_holder),
            tenant_slots: Semaphore::new(options.max_concurrent_orders),
            dns_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Runs `run` for each queued order, concurrently. A second call waits until the first has been cancelled.
    pub(crate) async fn process<F: Future<Output = ()>>(&self, run: impl Fn(Job) -> F) -> Infallible {
        let mut receiver = self.receiver.lock().await;
        let mut running = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(job) = receiver.recv() => running.push(run(job)),
                Some(()) = running.next() => {}
            }
        }
    }

    /// Returns the pending order of `subject`, and queues one if there is none.
    pub(crate) fn request(&self, subject: &str, tenant: Option<&str>) -> Result<PendingOrder, Unavailable> {
        let mut pending = self.pending.lock();
        if let Some(order) = pending.get(subject).filter(|order| !order.is_finished()) {
            return Ok(order.clone());
        }
        pending.retain(|_, order| !order.is_finished());
        let own = pending.values().filter(|order| order.tenant.as_deref() == tenant).count();
        if tenant.is_some() && (own >= self.max_pending_per_tenant || pending.len() >= self.max_pending) {
            return Err(Unavailable("too many orders of certificates are in progress; try again later".to_owned()));
        }
        let (running, receiver) = watch::channel(());
        let order = PendingOrder { tenant: tenant.map(str::to_owned), running: receiver };
        pending.insert(subject.to_owned(), order.clone());
        // The queue owns the receiver, so the channel is open.
        let _ = self.sender.send(Job { subject: subject.to_owned(), tenant: order.tenant.clone(), _running: running });
        Ok(order)
    }
}

/// The responses to the HTTP-01 challenges in progress, by host name and token.
#[derive(Default)]
pub(crate) struct Challenges(Mutex<HashMap<(String, String), String>>);

impl Challenges {
    pub(crate) fn response(&self, name: &str, token: &str) -> Option<String> {
        self.0.lock().get(&(name.to_owned(), token.to_owned())).cloned()
    }
}

struct NameResponder<'a> {
    challenges: &'a Challenges,
    name: &'a str,
}

impl Responder for NameResponder<'_> {
    fn publish(&self, token: &str, response: &str) -> io::Result<()> {
        self.challenges.0.lock().insert((self.name.to_owned(), token.to_owned()), response.to_owned());
        Ok(())
    }

    fn withdraw(&self, token: &str) {
        self.challenges.0.lock().remove(&(self.name.to_owned(), token.to_owned()));
    }
}

impl Certificates {
    /// Runs the queued orders. Returns only if the client cannot be created.
    pub(crate) async fn run_orders(&self) -> Result<(), BoxError> {
        let mut client = Client::new(&self.options.directory, self.storage.account_key().await?);
        if let Some(roots) = &self.options.roots {
            client = client.with_roots(roots)?;
        }
        if let Some(email) = &self.options.email {
            client = client.with_contact(email);
        }
        match self.queue.process(|job| self.run_job(&client, job)).await {}
    }

    async fn run_job(&self, client: &Client, job: Job) {
        let (subject, tenant) = (job.subject.as_str(), job.tenant.as_deref());
        let _holder_slot = self.queue.holder_slots.acquire(job.tenant.clone()).await;
        let _tenant_slot = if tenant.is_some() { self.queue.tenant_slots.acquire().await.ok() } else { None };
        let failure = self.order_if_due(client, subject, tenant).await.unwrap_or_else(|error| {
            tracing::warn!(subject, error = error_chain(&*error), "cannot use the vault for an order");
            let message = "the server cannot store certificates at present".to_owned();
            Some(Failure { cause: Cause::Vault, message, retry_at: now() + VAULT_RETRY_DELAY })
        });
        self.cache(subject).set_failure(subject, failure, now());
    }

    /// Orders a certificate, unless the stored one is recent or a limit forbids it. Returns the failure that delays
    /// the next order. An error is one of the vault.
    async fn order_if_due(
        &self,
        client: &Client,
        subject: &str,
        tenant: Option<&str>,
    ) -> Result<Option<Failure>, BoxError> {
        let mut record = self.load(subject).await?;
        let is_recent = self.cache(subject).certificate(subject, now()).is_some_and(|loaded| loaded.check_at > now());
        if is_recent && !self.advance_renewal(client, subject, &mut record).await? {
            return Ok(None);
        }
        if let Some(failure) = record.active_failure(now()) {
            return Ok(Some(failure.clone()));
        }
        let request = Request { subject, tenant, is_renewal: record.certificate.is_some() };
        if let Err(Deferral { limit, until }) = self.charge(&record, request).await? {
            self.metrics.orders.increment("deferred");
            tracing::debug!(subject, %limit, "deferring the order of a certificate");
            return Ok(Some(Failure { cause: Cause::Allowance, message: limit.to_string(), retry_at: until }));
        }
        let mut is_refundable = false;
        match self.order(client, subject).await.and_then(|certificate| parse(&certificate)) {
            Ok((stored, loaded)) => {
                self.metrics.orders.increment("issued");
                tracing::info!(subject, expiry = crate::format_time(stored.not_after), "obtained a certificate");
                record.succeed(stored, now());
                // The certificate serves even if the vault fails now.
                self.cache(subject).insert(subject, loaded);
            }
            Err(error) => {
                self.metrics.orders.increment("failed");
                let message = error_chain(&error);
                tracing::warn!(subject, error = message, "cannot obtain a certificate");
                if matches!(error, acme::Error::Issuance(_) | acme::Error::Invalid(_)) {
                    record.count_issuance(now());
                } else {
                    is_refundable = !request.is_renewal;
                }
                let (cause, retry_after) = match error {
                    acme::Error::Validation(_) if self.subjects.uses_dns(subject) => (Cause::DnsValidation, None),
                    acme::Error::Validation(_) => (Cause::HttpValidation, None),
                    acme::Error::Dns(_) => (Cause::DnsProvider, None),
                    acme::Error::RateLimited { retry_after, .. } => (Cause::RateLimit, retry_after),
                    _ => (Cause::Authority, None),
                };
                record.fail(cause, &message, retry_after, now());
            }
        }
        self.storage.write_record(subject, &record).await?;
        if is_refundable {
            let refund = self.storage.change_ledger(|ledger| {
                ledger.refund(subject);
                Ok::<(), Infallible>(())
            });
            refund.await??;
        }
        Ok(record.failure)
    }

    /// Moves the renewal of a certificate to the time that the CA suggests, if that is earlier. Returns whether it is due.
    async fn advance_renewal(&self, client: &Client, subject: &str, record: &mut Record) -> Result<bool, BoxError> {
        let Some(stored) = &mut record.certificate else { return Ok(false) };
        let suggested = match client.suggested_renewal_time(stored.pem.as_bytes()).await {
            Ok(time) => time.map(unix_time),
            Err(error) => {
                tracing::debug!(subject, error = error_chain(&error), "cannot ask when to renew a certificate");
                None
            }
        };
        let Some(renew_at) = suggested.filter(|time| *time < stored.renew_at) else { return Ok(false) };
        stored.renew_at = renew_at;
        self.storage.write_record(subject, record).await?;
        self.load(subject).await?;
        Ok(renew_at <= now())
    }

    /// Stores the charge before the order, so that a crash cannot lose it.
    async fn charge(&self, record: &Record, request: Request<'_>) -> Result<Result<(), Deferral>, BoxError> {
        let mut limits = self.options.limits;
        if let (Some(shares), Some(tenant)) = (&self.options.shares, request.tenant) {
            limits.per_tenant = shares.share_of(tenant).await?.unwrap_or(limits.per_tenant);
        }
        match record.check_duplicates(now()) {
            Ok(()) => self.storage.change_ledger(|ledger| ledger.charge(request, limits, now())).await,
            Err(deferral) => Ok(Err(deferral)),
        }
    }

    async fn order(&self, client: &Client, subject: &str) -> Result<Certificate, acme::Error> {
        match self.options.dns.as_ref().filter(|_| self.subjects.uses_dns(subject)) {
            Some(provider) => {
                let _guard = self.queue.dns_lock.lock().await;
                client.order_with_dns(subject, provider).await
            }
            None => client.order(subject, &NameResponder { challenges: &self.challenges, name: subject }).await,
        }
    }
}

fn parse(certificate: &Certificate) -> Result<(StoredCertificate, Loaded), acme::Error> {
    let pem = certificate.to_pem();
    let validity = Validity::of(pem.as_bytes())?;
    let stored = StoredCertificate {
        pem,
        not_before: unix_time(validity.not_before),
        renew_at: unix_time(validity.renewal_time()),
        not_after: unix_time(validity.not_after),
    };
    if stored.not_after <= now() {
        return Err(acme::Error::Invalid("the new certificate has expired; check this host's clock".into()));
    }
    let loaded = Loaded::parse(&stored).map_err(acme::Error::Invalid)?;
    Ok((stored, loaded))
}
