//! Reserves LoadBalancer ports in the store, so that two replicas do not assign the same one.
//!
//! The status of a Cluster is the lasting record of a port. A reservation only covers the time until every replica has
//! seen that status. If a port is assigned twice nevertheless, it serves neither cluster until they have new ones.

use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use runtime::BoxError;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use store::keys::KeyKind;
use store::{Commit, Condition, Op, Store, Txn};

/// A key is reused and never deleted, so there is at most one for each port of the range.
const KEY_PREFIX: &str = KeyKind::PortReservation.prefix();
const RESERVATION_DURATION: SignedDuration = SignedDuration::from_secs(60);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Reservation {
    tenant: String,
    expires_at: Timestamp,
}

pub(super) struct StoredReservations(pub(super) Arc<dyn Store>);

impl std::fmt::Debug for StoredReservations {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoredReservations").finish_non_exhaustive()
    }
}

impl StoredReservations {
    async fn reserve_at(&self, port: u16, tenant: &str, now: Timestamp) -> Result<bool, BoxError> {
        let key = bytes::Bytes::from(format!("{KEY_PREFIX}{port}"));
        let entry = self.0.get(&key, None).await?;
        let current = entry.as_ref().and_then(|entry| serde_json::from_slice::<Reservation>(&entry.value).ok());
        if current.is_some_and(|current| current.tenant != tenant && current.expires_at > now) {
            return Ok(false);
        }
        let unchanged = entry.map_or(Condition::Absent, |entry| Condition::ModifiedAt(entry.modified));
        let reservation = Reservation { tenant: tenant.to_owned(), expires_at: now + RESERVATION_DURATION };
        let put = Op::Put { key: key.clone(), value: serde_json::to_vec(&reservation)?.into() };
        let commit = self.0.commit(Txn { conditions: vec![(key, unchanged)], ops: vec![put] }).await?;
        Ok(matches!(commit, Commit::Done { .. }))
    }
}

#[async_trait]
impl ingress::PortReservations for StoredReservations {
    async fn reserve(&self, port: u16, tenant: &str) -> Result<bool, BoxError> {
        self.reserve_at(port, tenant, Timestamp::now()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_is_reserved_for_one_tenant_until_that_expires() {
        let (reservations, start) = (StoredReservations(Arc::new(store::Memory::default())), Timestamp::UNIX_EPOCH);
        for (port, tenant, now, expected) in [
            (1, "a", start, true),
            (1, "b", start, false),
            (1, "a", start, true),
            (2, "b", start, true),
            (1, "b", start + RESERVATION_DURATION, true),
        ] {
            assert_eq!(reservations.reserve_at(port, tenant, now).await.unwrap(), expected, "{port} for {tenant}");
        }
    }
}
