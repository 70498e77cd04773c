//! The ready keys of a work queue. Accounts take turns, the clusters of an account share its turns, and the keys of a
//! cluster are in FIFO order. Concurrency is limited at both levels, so a tenant that blocks workers delays only itself.

use crate::Key;
use crate::key::account_or_operator;
use runtime::Shrink;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// An account may have as many keys in flight as this many clusters.
pub(super) const CLUSTERS_PER_ACCOUNT: usize = 8;

pub(super) struct ReadyQueue<K> {
    /// Maximum number of in-flight keys per cluster.
    per_cluster: usize,
    accounts: RoundRobin<RoundRobin<VecDeque<K>>>,
}

/// Named members that take turns. It holds only members with waiting or in-flight keys.
struct RoundRobin<T> {
    /// The members that may start a key now.
    turns: VecDeque<Arc<str>>,
    members: HashMap<Arc<str>, Member<T>>,
}

struct Member<T> {
    name: Arc<str>,
    waiting: T,
    in_flight: usize,
    /// Whether the member is in `RoundRobin::turns`.
    has_turn: bool,
}

/// The waiting keys of a member.
trait Waiting: Default {
    /// Whether a key may start, as far as the limits inside the member are concerned.
    fn can_start(&self) -> bool;
}

impl<K> Waiting for VecDeque<K> {
    fn can_start(&self) -> bool {
        !self.is_empty()
    }
}

impl<T> Waiting for RoundRobin<T> {
    fn can_start(&self) -> bool {
        !self.turns.is_empty()
    }
}

impl<T> Default for RoundRobin<T> {
    fn default() -> Self {
        Self { turns: VecDeque::new(), members: HashMap::new() }
    }
}

impl<T: Waiting> RoundRobin<T> {
    /// Changes a member. Then gives it a turn if it may start a key, or removes it if it is idle.
    fn update<R>(&mut self, name: &str, max_in_flight: usize, change: impl FnOnce(&mut Member<T>) -> R) -> R {
        let member = match self.members.get_mut(name) {
            Some(member) => member,
            None => {
                let name: Arc<str> = name.into();
                let member = Member { name: name.clone(), waiting: T::default(), in_flight: 0, has_turn: false };
                self.members.entry(name).or_insert(member)
            }
        };
        let result = change(member);
        if !member.waiting.can_start() && member.in_flight == 0 {
            self.members.remove(name);
            self.members.shrink_if_sparse();
        } else if member.waiting.can_start() && member.in_flight < max_in_flight && !member.has_turn {
            member.has_turn = true;
            self.turns.push_back(member.name.clone());
        }
        result
    }

    /// Starts a key of the member whose turn it is.
    fn start<K>(&mut self, limit_of: impl Fn(&str) -> usize, take: impl FnOnce(&mut T) -> Option<K>) -> Option<K> {
        let name = self.turns.pop_front()?;
        self.turns.shrink_if_sparse();
        self.update(&name, limit_of(&name), |member| {
            let key = take(&mut member.waiting);
            member.has_turn = false;
            member.in_flight += usize::from(key.is_some());
            key
        })
    }
}

/// The operator's clusters have no common limit.
fn account_limit(account: &str, per_cluster: usize) -> usize {
    if account.is_empty() { usize::MAX } else { per_cluster.saturating_mul(CLUSTERS_PER_ACCOUNT) }
}

impl<K: Key> ReadyQueue<K> {
    pub(super) fn new(per_cluster: usize) -> Self {
        Self { per_cluster: per_cluster.max(1), accounts: RoundRobin::default() }
    }

    /// Whether [`pop`](Self::pop) would return a key.
    pub(super) fn has_entries(&self) -> bool {
        self.accounts.can_start()
    }

    pub(super) fn add(&mut self, key: K) {
        let (cluster, per_cluster) = (key.cluster().clone(), self.per_cluster);
        let account = account_or_operator(&cluster);
        self.accounts.update(account, account_limit(account, per_cluster), |account| {
            account.waiting.update(&cluster, per_cluster, |cluster| cluster.waiting.push_back(key));
        });
    }

    /// Returns the next key, which counts as in flight until [`done`](Self::done).
    pub(super) fn pop(&mut self) -> Option<K> {
        let per_cluster = self.per_cluster;
        let take_first = |keys: &mut VecDeque<K>| {
            let key = keys.pop_front();
            keys.shrink_if_sparse();
            key
        };
        self.accounts.start(
            |account| account_limit(account, per_cluster),
            |clusters| clusters.start(|_| per_cluster, take_first),
        )
    }

    /// Releases the slot of an in-flight key.
    pub(super) fn done(&mut self, key: &K) {
        let (account, per_cluster) = (account_or_operator(key.cluster()), self.per_cluster);
        self.accounts.update(account, account_limit(account, per_cluster), |account| {
            account.in_flight -= 1;
            account.waiting.update(key.cluster(), per_cluster, |cluster| cluster.in_flight -= 1);
        });
    }

    /// The number of tracked accounts and clusters, and the allocated key capacity.
    #[cfg(test)]
    pub(super) fn member_count_and_capacity(&self) -> (usize, usize) {
        let clusters = self.accounts.members.values().flat_map(|account| account.waiting.members.values());
        let capacities: Vec<usize> = clusters.map(|cluster| cluster.waiting.capacity()).collect();
        (self.accounts.members.len() + capacities.len(), capacities.iter().sum())
    }
}
