//! Connections from the network: who may have how many.
//!
//! A connection is its party's from the first request on that shows a valid credential, and parties share as they do
//! requests. Until then nobody knows whose it is, and an address says little: all machines of a host have the same. So
//! there is always room for one more stranger, which the oldest of the address with the most has to leave.

use crate::flow::{Gate, Party, Pass};
use apimachinery::status::ApiError;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use tokio::sync::Notify;

/// Every connection there is. Clones are the same.
#[derive(Clone, Debug)]
pub(crate) struct Connections {
    known: Gate,
    strangers: Arc<Mutex<Strangers>>,
}

#[derive(Debug)]
struct Strangers {
    most: usize,
    next: u64,
    /// The oldest first.
    all: BTreeMap<u64, (IpAddr, Arc<Notify>)>,
}

impl Connections {
    /// Room for so many connections of known parties, and so many others.
    pub(crate) fn new(known: usize, strangers: usize) -> Self {
        let strangers = Strangers { most: strangers.max(1), next: 0, all: BTreeMap::new() };
        Self { known: Gate::without_queue(known), strangers: Arc::new(Mutex::new(strangers)) }
    }

    /// Takes a new connection in.
    pub(crate) fn enter(&self, address: IpAddr) -> Place {
        let unwanted = Arc::new(Notify::new());
        let number = self.strangers().enter(address, &unwanted);
        Place { connections: self.clone(), number, unwanted, pass: OnceLock::new() }
    }

    fn strangers(&self) -> MutexGuard<'_, Strangers> {
        self.strangers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Strangers {
    fn enter(&mut self, address: IpAddr, unwanted: &Arc<Notify>) -> u64 {
        if self.all.len() >= self.most
            && let Some(oldest) = self.oldest_of_the_most()
            && let Some((_, left)) = self.all.remove(&oldest)
        {
            left.notify_one();
        }
        self.next += 1;
        self.all.insert(self.next, (address, Arc::clone(unwanted)));
        self.next
    }

    fn oldest_of_the_most(&self) -> Option<u64> {
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        for (address, _) in self.all.values() {
            *counts.entry(*address).or_default() += 1;
        }
        let most = counts.values().max()?;
        self.all.iter().find(|(_, (address, _))| counts.get(address) == Some(most)).map(|(number, _)| *number)
    }
}

/// The place of one connection, given back when dropped.
#[derive(Debug)]
pub(crate) struct Place {
    connections: Connections,
    number: u64,
    unwanted: Arc<Notify>,
    /// Once it is known whose it is.
    pass: OnceLock<Pass>,
}

impl Place {
    /// Notes whose connection it is.
    ///
    /// # Errors
    /// 429 when they have too many. It is a stranger's as before then.
    pub(crate) async fn belongs_to(&self, party: impl FnOnce() -> Party) -> Result<(), ApiError> {
        if self.pass.get().is_some() {
            return Ok(());
        }
        let pass = self.connections.known.enter(party()).await?;
        // Another request on it may have been faster.
        let _ = self.pass.set(pass);
        self.connections.strangers().all.remove(&self.number);
        Ok(())
    }

    /// Returns when another stranger needs the place.
    pub(crate) async fn lost(&self) {
        self.unwanted.notified().await;
        if self.pass.get().is_some() {
            std::future::pending::<()>().await;
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.connections.strangers().all.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    //! Who has to leave.

    use super::*;
    use futures_util::FutureExt as _;

    #[tokio::test]
    async fn a_flood_of_strangers_leaves_room_for_others() {
        let connections = Connections::new(6, 4);
        let [flood, quiet] = [1, 2].map(|last| IpAddr::from([10, 0, 0, last]));
        let party = || Party { cluster: "a".to_owned(), user: "u".to_owned() };
        let known = connections.enter(flood);
        known.belongs_to(party).await.unwrap();
        let waiting = connections.enter(quiet);
        let flooding: Vec<Place> = (0..9).map(|_| connections.enter(flood)).collect();
        let lost = |place: &Place| place.lost().now_or_never().is_some();
        assert_eq!(flooding.iter().map(lost).collect::<Vec<_>>(), [[true; 6].as_slice(), &[false; 3]].concat());
        assert!(!lost(&known) && !lost(&waiting));

        // Those who are known share.
        let second = connections.enter(flood);
        second.belongs_to(party).await.unwrap();
        let third = connections.enter(flood);
        assert_eq!(third.belongs_to(party).await.unwrap_err().code, 429);
        drop(second);
        third.belongs_to(party).await.unwrap();
        drop((known, waiting, flooding, third));
        assert!(connections.strangers().all.is_empty());
    }
}
