//! The cache of everything that the server compiles for its tenants: CRDs, RBAC rules, admission configurations and API
//! documents.
//!
//! An entry counts toward the memory budget of the account that compiled it, even if other accounts use it too. When
//! that budget is full, the account's least recently used entries are evicted. If a value still does not fit, it is
//! cached without a charge, so that the account can authorize requests and delete objects. An account has at most one
//! such entry of each type.

use crate::concurrency::budget::{Budgets, Charge, Purpose};
use crate::concurrency::limiter::tenant_of;
use apimachinery::status::ApiError;
use parking_lot::{Mutex, MutexGuard};
use runtime::Shrink as _;
use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// The estimated memory of a compiled value. The value owns it, so the charge lasts as long as anything uses the value.
#[derive(Debug, Default)]
pub(crate) struct Footprint {
    bytes: usize,
    charge: OnceLock<Charge>,
}

impl Footprint {
    pub(crate) fn new(bytes: usize) -> Self {
        Self { bytes, charge: OnceLock::new() }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_charged(&self) -> bool {
        self.charge.get().is_some()
    }
}

/// A value that can be cached.
pub(crate) trait Compiled: Any + Send + Sync {
    fn footprint(&self) -> &Footprint;

    /// Whether something outside the cache holds a part of the value, so that evicting it would free nothing.
    fn is_in_use(&self) -> bool {
        false
    }
}

/// Values by type and key. Clones share the same state. The user of each type calls [`Self::sweep`] periodically.
#[derive(Clone, Default)]
pub(crate) struct CompiledCache {
    budgets: Budgets,
    by_type: Arc<Mutex<HashMap<TypeId, Entries>>>,
}

type Entries = HashMap<String, Entry>;

struct Entry {
    value: Arc<dyn Compiled>,
    /// See [`tenant_of`].
    tenant: String,
    last_used: Instant,
}

impl CompiledCache {
    pub(crate) fn new(budgets: Budgets) -> Self {
        Self { budgets, by_type: Arc::default() }
    }

    pub(crate) fn get<V: Compiled>(&self, key: &str) -> Option<Arc<V>> {
        let mut by_type = self.lock();
        let entry = by_type.get_mut(&TypeId::of::<V>())?.get_mut(key)?;
        entry.last_used = Instant::now();
        let value: Arc<dyn Compiled> = Arc::clone(&entry.value);
        let value: Arc<dyn Any + Send + Sync> = value;
        value.downcast().ok()
    }

    /// Charges `footprint` to the account of `cluster` unless it is charged already, evicting entries to make room.
    ///
    /// # Errors
    /// 429 if it does not fit.
    pub(crate) fn charge(&self, cluster: &str, footprint: &Footprint) -> Result<(), ApiError> {
        while !footprint.is_charged() {
            match self.budgets.charge(cluster, Purpose::Compiled, footprint.bytes as u64) {
                // A concurrent request may have set a charge already.
                Ok(charge) => drop(footprint.charge.set(charge)),
                Err(error) => drop(self.remove_oldest(tenant_of(cluster)).ok_or(error)?),
            }
        }
        Ok(())
    }

    /// Caches a value that was compiled for `cluster`. If its type has `capacity` entries, the tenant with the most
    /// loses its oldest.
    pub(crate) fn insert<V: Compiled>(&self, cluster: &str, key: &str, value: &Arc<V>, capacity: usize) {
        let value: Arc<V> = Arc::clone(value);
        let entry = Entry { value, tenant: tenant_of(cluster).to_owned(), last_used: Instant::now() };
        // Freeing a large value is slow, so the evicted entries are dropped after the lock is released.
        let _evicted = insert_entry(self.lock().entry(TypeId::of::<V>()).or_default(), key, entry, capacity);
    }

    pub(crate) fn remove<V: Compiled>(&self, key: &str) {
        let _removed = self.lock().get_mut(&TypeId::of::<V>()).and_then(|entries| entries.remove(key));
    }

    /// Evicts the entries of one type that have been unused for `idle_timeout`.
    pub(crate) fn sweep<V: Compiled>(&self, idle_timeout: Duration) {
        let _evicted = self.lock().get_mut(&TypeId::of::<V>()).map(|entries| {
            let evicted: Vec<_> = entries
                .extract_if(|_, entry| entry.last_used.elapsed() >= idle_timeout && !entry.value.is_in_use())
                .collect();
            entries.shrink_if_sparse();
            evicted
        });
    }

    /// Removes the oldest of a tenant's entries that are charged and not in use.
    fn remove_oldest(&self, tenant: &str) -> Option<Entry> {
        let mut by_type = self.lock();
        let entries = by_type.iter().flat_map(|(type_id, entries)| entries.iter().map(move |entry| (type_id, entry)));
        let own = entries.filter(|(_, (_, entry))| {
            entry.tenant == tenant && entry.value.footprint().is_charged() && !entry.value.is_in_use()
        });
        let (type_id, (key, _)) = own.min_by_key(|(_, (_, entry))| entry.last_used)?;
        let (type_id, key) = (*type_id, key.clone());
        by_type.get_mut(&type_id)?.remove(&key)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<TypeId, Entries>> {
        self.by_type.lock()
    }
}

/// Inserts an entry, and returns those that it displaces.
fn insert_entry(entries: &mut Entries, key: &str, entry: Entry, capacity: usize) -> Vec<Entry> {
    let mut evicted = Vec::from_iter(entries.remove(key));
    let is_uncharged = |entry: &Entry| !entry.value.footprint().is_charged();
    if is_uncharged(&entry) {
        let others = entries.extract_if(|_, other| other.tenant == entry.tenant && is_uncharged(other));
        evicted.extend(others.map(|(_, other)| other));
    }
    if entries.len() >= capacity {
        let mut counts: HashMap<&str, usize> = HashMap::new();
        entries.values().for_each(|other| *counts.entry(&other.tenant).or_default() += 1);
        let rank = |other: &Entry| (std::cmp::Reverse(counts.get(other.tenant.as_str()).copied()), other.last_used);
        let victim = entries.iter().min_by_key(|(_, other)| rank(other)).map(|(key, _)| key.clone());
        evicted.extend(victim.and_then(|victim| entries.remove(&victim)));
    }
    entries.insert(key.to_owned(), entry);
    evicted
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::concurrency::limiter::test_account;

    impl Compiled for Footprint {
        fn footprint(&self) -> &Footprint {
            self
        }
    }

    async fn compile(cache: &CompiledCache, cluster: &str, key: &str, capacity: usize) -> Arc<Footprint> {
        tokio::time::advance(Duration::from_secs(1)).await;
        // Two values fit into an account's share.
        let bytes = Purpose::Compiled.share(cache.budgets.default_limit()) * 2 / 5;
        let value = Arc::new(Footprint::new(usize::try_from(bytes).unwrap()));
        assert_eq!(cache.charge(cluster, &value).is_ok(), value.is_charged());
        cache.insert(cluster, key, &value, capacity);
        value
    }

    fn cached(cache: &CompiledCache) -> String {
        ["a", "b", "c", "d", "e", "q"].into_iter().filter(|key| cache.get::<Footprint>(key).is_some()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_budget_evicts_only_its_own_entries_and_keeps_one_uncharged() {
        let (cache, heavy, quiet) = (CompiledCache::default(), test_account("heavy"), test_account("quiet"));
        compile(&cache, &quiet, "q", 100).await;
        compile(&cache, &heavy, "a", 100).await;
        let in_use = [compile(&cache, &heavy, "b", 100).await, compile(&cache, &heavy, "c", 100).await];
        assert_eq!(cached(&cache), "bcq");
        compile(&cache, &heavy, "d", 100).await;
        let uncharged = compile(&cache, &heavy, "e", 100).await;
        assert_eq!(cached(&cache), "eq");
        assert_eq!(cache.charge(&heavy, &uncharged).unwrap_err().code, 429);
        drop(in_use);
        assert_eq!(cache.charge(&heavy, &uncharged), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_cache_evicts_from_the_tenant_with_the_most_entries() {
        let cache = CompiledCache::default();
        for (cluster, key) in [("quiet", "q"), ("heavy", "a"), ("heavy", "b"), ("heavy", "c")] {
            compile(&cache, cluster, key, 3).await;
        }
        assert_eq!(cached(&cache), "bcq");
    }
}
