//! A set of semaphores, one per key. A key's semaphore exists only while it is in use.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(crate) struct KeyedSemaphore {
    permits_per_key: usize,
    semaphores: Mutex<BTreeMap<String, Weak<Semaphore>>>,
}

impl KeyedSemaphore {
    pub(crate) fn new(permits_per_key: usize) -> Self {
        Self { permits_per_key, semaphores: Mutex::default() }
    }

    pub(crate) async fn acquire(&self, key: &str) -> OwnedSemaphorePermit {
        self.semaphore(key).acquire_owned().await.expect("the semaphore is never closed")
    }

    fn semaphore(&self, key: &str) -> Arc<Semaphore> {
        let mut semaphores = self.semaphores.lock();
        semaphores.retain(|_, semaphore| semaphore.strong_count() > 0);
        semaphores.get(key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let semaphore = Arc::new(Semaphore::new(self.permits_per_key));
            semaphores.insert(key.to_owned(), Arc::downgrade(&semaphore));
            semaphore
        })
    }
}
