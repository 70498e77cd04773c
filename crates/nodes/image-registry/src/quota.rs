//! The storage limit of the account that owns a registry.

use async_trait::async_trait;

use crate::{ErrorKind, Result};

/// Reports the storage of an account.
#[async_trait]
pub trait Quota: Send + Sync + 'static {
    /// Returns the current limit and usage. The usage includes [`Registry::used_bytes`](crate::Registry::used_bytes).
    async fn storage(&self) -> Result<Storage>;
}

/// The storage limit of an account, and its usage.
#[derive(Clone, Copy, Debug)]
pub struct Storage {
    limit_bytes: u64,
    used_bytes: u64,
}

impl Storage {
    /// Describes an account that uses `used_bytes` of `limit_bytes`.
    pub fn new(limit_bytes: u64, used_bytes: u64) -> Self {
        Self { limit_bytes, used_bytes }
    }

    /// Fails unless `bytes` more fit. Returns the free space.
    pub(crate) fn check(self, bytes: u64) -> Result<u64> {
        let needed_bytes = self.used_bytes.saturating_add(bytes);
        if needed_bytes <= self.limit_bytes {
            return Ok(self.limit_bytes - self.used_bytes);
        }
        Err(ErrorKind::LimitExceeded.with(format!(
            "the push exceeds the account's storage limit of {} MiB, because images and volumes would use at least {} \
             MiB; delete some with `socialweb registry remove`, erase a deleted cluster with `socialweb cluster purge`, \
             or ask the operator to raise the limit",
            self.limit_bytes >> 20,
            needed_bytes.div_ceil(1 << 20),
        )))
    }
}
