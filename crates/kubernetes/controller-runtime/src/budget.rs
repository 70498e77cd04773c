//! `CallBudget`: charges the memory and the threads of one call to the caller's account, outside the API server.
//!
//! The API server owns the accounts' budgets and the estimates, and implements [`Meter`] with them.

use crate::isolation;
use api_values::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::sync::Arc;

/// The charge of one call to an account's memory budget.
#[async_trait]
pub trait Meter: Send + Sync + 'static {
    /// An upper bound of the memory that `json` takes as a `Value`.
    fn json_bytes(&self, json: &[u8]) -> u64;

    /// An upper bound of the memory for converting `yaml` to JSON.
    fn yaml_bytes(&self, yaml: &[u8]) -> u64;

    /// Adds to the charge. Fails with 429 if no room becomes free, and with 413 if the call alone needs too much.
    async fn add(&self, bytes: u64) -> Result<(), ApiError>;

    /// Adds to the charge even if the budget is full.
    fn add_unchecked(&self, bytes: u64);

    /// Subtracts from the charge.
    fn refund(&self, bytes: u64);

    /// The current charge.
    fn charged_bytes(&self) -> u64;

    /// Charges a response to the account until the last clone or slice of the result is dropped.
    fn attach_response(&self, body: Bytes) -> Bytes;
}

/// The budget of one call. Clones share the charge.
#[derive(Clone)]
pub struct CallBudget {
    meter: Option<Arc<dyn Meter>>,
    /// The ID of the account, or empty if none pays.
    account: Arc<str>,
}

impl std::fmt::Debug for CallBudget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CallBudget").field("charged_bytes", &self.charged_bytes()).finish()
    }
}

impl CallBudget {
    /// Creates the budget of a call that `meter` charges to the account with the ID `account`.
    pub fn new(account: &str, meter: Arc<dyn Meter>) -> Self {
        Self { meter: Some(meter), account: account.into() }
    }

    /// The budget of a call that no account pays for.
    pub fn unlimited() -> Self {
        Self { meter: None, account: Arc::default() }
    }

    /// Returns a budget that charges no memory, for a call that must work while the account's budget is full.
    pub fn without_memory_limit(self) -> Self {
        Self { meter: None, ..self }
    }

    /// Runs the call; see [`run_isolated`](crate::run_isolated).
    pub async fn run<T: Send + 'static>(&self, call: BoxFuture<'static, T>) -> T {
        isolation::run(&self.account, call).await
    }

    /// Runs `work` on one of the account's blocking threads; see [`compute`](crate::compute).
    pub async fn compute<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        isolation::compute(&self.account, work).await
    }

    /// The bytes of all of the call's reservations.
    pub fn charged_bytes(&self) -> u64 {
        self.meter.as_ref().map_or(0, |meter| meter.charged_bytes())
    }

    /// Returns an empty reservation. Grow it before each allocation, and keep it for as long as the memory is in use.
    pub fn reservation(&self) -> Reservation {
        Reservation { budget: self.clone(), bytes: 0 }
    }

    /// Charges a response to the account until it has been sent.
    pub fn attach_response(&self, body: Bytes) -> Bytes {
        match &self.meter {
            Some(meter) => meter.attach_response(body),
            None => body,
        }
    }
}

/// A part of a call's charge, which is refunded on drop. Its methods fail like [`Meter::add`].
#[derive(Debug)]
#[must_use = "dropping a reservation refunds it"]
pub struct Reservation {
    budget: CallBudget,
    bytes: u64,
}

impl Reservation {
    /// Reserves `bytes` more.
    pub async fn add_bytes(&mut self, bytes: u64) -> Result<(), ApiError> {
        if let Some(meter) = &self.budget.meter {
            meter.add(bytes).await?;
            self.bytes += bytes;
        }
        Ok(())
    }

    /// Reserves the memory for decoding `json`.
    pub async fn add_json(&mut self, json: &[u8]) -> Result<(), ApiError> {
        let bytes = self.budget.meter.as_ref().map_or(0, |meter| meter.json_bytes(json));
        self.add_bytes(bytes).await
    }

    /// Reserves the memory for converting `yaml` to JSON.
    pub async fn add_yaml(&mut self, yaml: &[u8]) -> Result<(), ApiError> {
        let bytes = self.budget.meter.as_ref().map_or(0, |meter| meter.yaml_bytes(yaml));
        self.add_bytes(bytes).await
    }

    /// Like [`Self::add_json`], even if the budget is full.
    pub(crate) fn add_json_unchecked(&mut self, json: &[u8]) {
        if let Some(meter) = &self.budget.meter {
            let bytes = meter.json_bytes(json);
            meter.add_unchecked(bytes);
            self.bytes += bytes;
        }
    }

    /// Takes over the bytes of another reservation of the same call.
    pub(crate) fn merge(&mut self, mut other: Self) {
        self.bytes += std::mem::take(&mut other.bytes);
    }

    pub(crate) fn budget(&self) -> &CallBudget {
        &self.budget
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.bytes > 0
            && let Some(meter) = &self.budget.meter
        {
            meter.refund(self.bytes);
        }
    }
}
