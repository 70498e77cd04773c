//! A lock in the vault, which keeps two replicas from spending the same refresh token.
//!
//! Only the account's owner refreshes, but a former owner can still be in the middle of a refresh. Taking the lease also
//! shows that the vault can store the token's replacement.

use atproto::jwt;
use runtime::BoxError;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use vault::{Expected, Vault};

/// The time after which the lease of a crashed replica is taken over. It exceeds the time limits of a refresh.
const LEASE_SECS: i64 = 120;
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Holds the lease, and releases it on drop.
pub(super) struct Lease {
    vault: Arc<dyn Vault>,
    path: String,
    version: u64,
}

impl Lease {
    #[expect(clippy::disallowed_methods, reason = "only the server writes this entry")]
    pub(super) async fn acquire(vault: Arc<dyn Vault>, path: String) -> Result<Self, BoxError> {
        let deadline = Instant::now() + ACQUIRE_TIMEOUT;
        while Instant::now() < deadline {
            let is_held = |value: &[u8]| serde_json::from_slice(value).is_ok_and(|expiry: i64| jwt::now() < expiry);
            let expected = match vault.get(&path).await? {
                None => Some(Expected::Absent),
                Some(stored) if is_held(stored.value.expose()) => None,
                Some(stored) => Some(Expected::Version(stored.version)),
            };
            if let Some(expected) = expected {
                let expiry = (jwt::now() + LEASE_SECS).to_string();
                match vault.put(&path, expiry.as_bytes(), expected).await {
                    Ok(version) => return Ok(Self { vault, path, version }),
                    Err(vault::Error::Conflict) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        Err("another replica is refreshing the session; try again".into())
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let (vault, path, version) = (self.vault.clone(), std::mem::take(&mut self.path), self.version);
        // Without a runtime, or after a failure, the lease expires instead.
        if tokio::runtime::Handle::try_current().is_ok() {
            runtime::spawn(async move { drop(vault.delete(&path, Expected::Version(version)).await) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_lease_has_one_holder_until_it_is_dropped_or_expires() {
        let vault: Arc<dyn Vault> = Arc::new(vault::Embedded::new(Arc::new(store::Memory::new(Default::default()))));
        let acquire = || Lease::acquire(vault.clone(), "lease".into());
        let first = acquire().await.unwrap();
        assert!(tokio::time::timeout(POLL_INTERVAL * 3, acquire()).await.is_err());
        drop(first);
        let crashed = acquire().await.unwrap();
        vault.put("lease", b"0", Expected::Any).await.unwrap();
        let _successor = acquire().await.unwrap();
        drop(crashed);
        assert!(tokio::time::timeout(POLL_INTERVAL * 3, acquire()).await.is_err());
    }
}
