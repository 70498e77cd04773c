//! Keeps the start profile of each image and cluster in memory.
//!
//! Nodes are untrusted, so the server never parses a profile, and returns it only to the cluster that wrote it.

use crate::protocol::{Command, PROFILE_BYTES, Request};
use parking_lot::Mutex;
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

const MAX_PROFILES: usize = 8192;
const MAX_PROFILES_PER_CLUSTER: usize = 16;
/// Other processes delete images too, so the server has to poll.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    cluster: String,
    image: PathBuf,
}

struct Profile {
    /// Orders the profiles by their last write.
    sequence: u64,
    encoded: Vec<u8>,
}

#[derive(Default)]
struct State {
    /// Dropping it aborts the task.
    sweeper: JoinSet<()>,
    last_sequence: u64,
    profiles: BTreeMap<Key, Profile>,
}

impl State {
    /// Above a limit, evicts the profile that was written least recently.
    fn insert(&mut self, key: &Key, encoded: Vec<u8>) {
        self.last_sequence += 1;
        self.profiles.insert(key.clone(), Profile { sequence: self.last_sequence, encoded });
        let first_key = Key { cluster: key.cluster.clone(), image: PathBuf::new() };
        let of_cluster = self.profiles.range(first_key..).take_while(|(other, _)| other.cluster == key.cluster);
        let evicted = if of_cluster.clone().count() > MAX_PROFILES_PER_CLUSTER {
            oldest(of_cluster)
        } else if self.profiles.len() > MAX_PROFILES {
            oldest(self.profiles.iter())
        } else {
            None
        };
        if let Some(key) = evicted {
            self.profiles.remove(&key);
        }
    }
}

fn oldest<'a>(profiles: impl Iterator<Item = (&'a Key, &'a Profile)>) -> Option<Key> {
    profiles.min_by_key(|(_, profile)| profile.sequence).map(|(key, _)| key.clone())
}

#[derive(Clone)]
pub(super) struct Profiles {
    state: Arc<Mutex<State>>,
    runtime: Handle,
}

impl Profiles {
    pub(super) fn new() -> Self {
        Self { state: Arc::default(), runtime: Handle::current() }
    }

    /// The first call starts the task that removes the profiles of deleted images.
    pub(super) fn handle(&self, cluster: String, image: PathBuf) -> ProfileHandle {
        let mut state = self.state.lock();
        if state.sweeper.is_empty() {
            state.sweeper.spawn_on(sweep_periodically(Arc::downgrade(&self.state)), &self.runtime);
        }
        ProfileHandle { state: self.state.clone(), key: Key { cluster, image } }
    }

    /// Removes all profiles, and stops that task.
    pub(super) fn clear(&self) {
        *self.state.lock() = State::default();
    }
}

async fn sweep_periodically(state: Weak<Mutex<State>>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        let Some(state) = state.upgrade() else { return };
        let _ = runtime::spawn_blocking(move || sweep(&state)).await;
    }
}

fn sweep(state: &Mutex<State>) {
    let images: BTreeSet<_> = state.lock().profiles.keys().map(|key| key.image.clone()).collect();
    let deleted: BTreeSet<_> = images.into_iter().filter(|image| matches!(image.try_exists(), Ok(false))).collect();
    state.lock().profiles.retain(|key, _| !deleted.contains(&key.image));
}

/// Gives an export access to one profile.
pub(super) struct ProfileHandle {
    state: Arc<Mutex<State>>,
    key: Key,
}

impl ProfileHandle {
    /// Reads or replaces the profile, and returns the data of the reply.
    pub(super) fn execute(&self, request: &Request) -> io::Result<Vec<u8>> {
        let mut state = self.state.lock();
        match (request.command, request.length) {
            (Command::Read, PROFILE_BYTES) => Ok(state.profiles.get(&self.key).ok_or(Errno::NOENT)?.encoded.clone()),
            (Command::Write, PROFILE_BYTES) => {
                state.insert(&self.key, request.payload().to_vec());
                Ok(Vec::new())
            }
            _ => Err(Errno::INVAL.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_are_limited_for_each_cluster_and_in_total() {
        let key = |cluster: usize, image: usize| Key { cluster: cluster.to_string(), image: image.to_string().into() };
        let mut state = State::default();
        state.insert(&key(0, 0), Vec::new());
        for image in 0..100 {
            state.insert(&key(1, image), Vec::new());
        }
        assert_eq!(state.profiles.len(), 1 + MAX_PROFILES_PER_CLUSTER);
        assert!(state.profiles.contains_key(&key(0, 0)) && state.profiles.contains_key(&key(1, 99)));

        for cluster in 2..MAX_PROFILES {
            state.insert(&key(cluster, 0), Vec::new());
        }
        assert_eq!(state.profiles.len(), MAX_PROFILES);
        assert!(!state.profiles.contains_key(&key(0, 0)));
    }
}
