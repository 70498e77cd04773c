//! A vault for the tests of its callers.

use crate::{Embedded, Error, Expected, Vault, Versioned};
use async_trait::async_trait;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// The reads of a [`TestVault`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Reads {
    /// The number of calls of [`Vault::get`].
    pub gets: usize,
    /// The number of paths in each list.
    pub list_lengths: Vec<usize>,
}

/// Counts the reads of an embedded vault, and can make them hang.
pub struct TestVault {
    inner: Embedded,
    reads: Mutex<Reads>,
    is_stalled: AtomicBool,
}

impl TestVault {
    /// Wraps `inner`.
    pub fn new(inner: Embedded) -> Self {
        Self { inner, reads: Mutex::default(), is_stalled: AtomicBool::new(false) }
    }

    /// Returns the reads since the last call.
    pub fn take_reads(&self) -> Reads {
        std::mem::take(&mut self.reads.lock())
    }

    /// A [`Vault::get`] that begins while this is set never returns.
    pub fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.store(is_stalled, Ordering::Relaxed);
    }
}

#[async_trait]
impl Vault for TestVault {
    async fn get(&self, path: &str) -> Result<Option<Versioned>, Error> {
        self.reads.lock().gets += 1;
        if self.is_stalled.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
        self.inner.get(path).await
    }

    async fn put(&self, path: &str, value: &[u8], expected: Expected) -> Result<u64, Error> {
        self.inner.put(path, value, expected).await
    }

    async fn delete(&self, path: &str, expected: Expected) -> Result<bool, Error> {
        self.inner.delete(path, expected).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<String>, Error> {
        let paths = self.inner.list(prefix).await?;
        self.reads.lock().list_lengths.push(paths.len());
        Ok(paths)
    }
}
