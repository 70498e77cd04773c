//! Limits the requests that use an index at the same time. Each has a parsed index in memory, and a thread that may wait
//! for the index's file lock.

use std::path::PathBuf;
use std::sync::LazyLock;

use runtime::KeyedMutex;
use tokio::sync::Semaphore;

use super::Registry;
use crate::Result;
use crate::blocking::blocking;

const MAX_OPEN_INDEXES: usize = 4;

/// An account first waits for its own lock, so it has at most one place in the queue of all accounts.
static REGISTRY_LOCKS: LazyLock<KeyedMutex<PathBuf>> = LazyLock::new(KeyedMutex::default);
static OPEN_INDEXES: Semaphore = Semaphore::const_new(MAX_OPEN_INDEXES);

impl Registry {
    /// Runs blocking work that reads or changes the index, when it is this account's turn.
    pub async fn with_index<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let lock = REGISTRY_LOCKS.lock(self.directory.clone()).await;
        let permit = OPEN_INDEXES.acquire().await.expect("the semaphore is never closed");
        let registry = self.clone();
        blocking(move || {
            // The work continues if the caller is cancelled.
            let _held = (lock, permit);
            work(&registry)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::try_join_all;
    use std::path::Path;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    /// Runs one request for each element of `accounts`, and returns the most that ran at the same time.
    async fn peak_concurrency(accounts: impl Iterator<Item = usize>) -> usize {
        let running = Arc::new(AtomicUsize::new(0));
        let request = async |account: usize| {
            let running = running.clone();
            let work = move |_: &Registry| {
                let count = running.fetch_add(1, Ordering::SeqCst) + 1;
                std::thread::sleep(Duration::from_millis(10));
                running.fetch_sub(1, Ordering::SeqCst);
                Ok(count)
            };
            Registry::of_account(Path::new("clusters"), &account.to_string()).with_index(work).await
        };
        try_join_all(accounts.map(request)).await.unwrap().into_iter().max().unwrap()
    }

    #[tokio::test]
    async fn an_account_opens_one_index_and_the_server_a_few() {
        assert_eq!(peak_concurrency(std::iter::repeat_n(0, 16)).await, 1);
        assert!(peak_concurrency(0..16).await <= MAX_OPEN_INDEXES);
    }
}
