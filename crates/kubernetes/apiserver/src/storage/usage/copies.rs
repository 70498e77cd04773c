//! Counts the objects that a fork, an import or a restore writes in bulk.

use super::{Allowance, Footprint, Reservation};
use crate::storage::decoded::DecodedSize;
use crate::storage::{Storage, keys};
use api::account::account_of;
use apimachinery::status::ApiError;
use bytes::Bytes;
use std::sync::Arc;

type Entries = Vec<(Bytes, Bytes)>;

impl Storage {
    /// Charges entries that the caller is about to write to the cluster's account, if it has one. Purging the cluster
    /// refunds them.
    pub(crate) async fn reserve(
        &self,
        cluster: &str,
        entries: Entries,
        allowance: Allowance,
    ) -> Result<Option<Reservation>, ApiError> {
        let Some(account) = account_of(cluster) else { return Ok(None) };
        let limits = self.meter_limits(account).await?;
        let shared = self.0.meters.acquire(account);
        let meter = shared.get_or_try_init(|| self.scan_account(account)).await?;
        let (entries, total) = self.measure_all(entries, allowance).await?;
        meter.charge(cluster, total, limits, allowance)?;
        let mut usage = meter.usage.lock();
        for (key, value) in entries.iter().filter(|(key, _)| key.starts_with(keys::OBJECTS_PREFIX.as_bytes())) {
            usage.resize_entry(cluster, key, 0, (key.len() + value.len()) as u64);
        }
        Ok(Some(Reservation { _meter: Arc::clone(&shared) }))
    }

    /// Fails if the cluster's account would exceed a limit with `entries` in place of the cluster's objects.
    pub(crate) async fn check_replacement(&self, cluster: &str, entries: Entries) -> Result<(), ApiError> {
        let Some(account) = account_of(cluster) else { return Ok(()) };
        let limits = self.meter_limits(account).await?;
        let shared = self.0.meters.acquire(account);
        let meter = shared.get_or_try_init(|| self.scan_account(account)).await?;
        let (_, total) = self.measure_all(entries, Allowance::Limit).await?;
        let growth = total.saturating_sub(meter.usage.lock().footprint(cluster));
        meter.charge(cluster, growth, limits, Allowance::Limit)?;
        meter.usage.lock().subtract(cluster, growth);
        Ok(())
    }

    /// Fails with 413 if an object exceeds the maximum decoded size, unless the write is always accepted.
    async fn measure_all(&self, entries: Entries, allowance: Allowance) -> Result<(Entries, Footprint), ApiError> {
        let storage = self.clone();
        let measure = runtime::spawn_blocking(move || {
            let mut total = Footprint::default();
            for (key, value) in &entries {
                let (footprint, decoded) = storage.measure(key, value);
                if allowance != Allowance::Unlimited {
                    decoded.check(DecodedSize::default()).map_err(|error| {
                        let message = format!("{}: {error}", String::from_utf8_lossy(key));
                        ApiError { message, ..error }
                    })?;
                }
                total = total + footprint;
            }
            Ok::<_, ApiError>((entries, total))
        });
        measure.await.map_err(ApiError::internal)?
    }
}
