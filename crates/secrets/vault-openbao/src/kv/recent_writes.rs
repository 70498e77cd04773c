//! The versions that this process has just written, by which it recognizes a stale read.
//!
//! In a highly available OpenBao, a standby answers reads from its own copy, which lags behind the active server.

use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// The longest lag of a standby that is detected.
const RETENTION: Duration = Duration::from_secs(60);
const MAX_WRITES: usize = 4096;

#[derive(Default)]
pub(crate) struct RecentWrites(Mutex<State>);

#[derive(Default)]
struct State {
    latest: BTreeMap<String, Write>,
    oldest_first: VecDeque<(Instant, String)>,
}

#[derive(Clone, Copy)]
struct Write {
    time: Instant,
    engine_version: u64,
    is_present: bool,
}

impl State {
    fn expire(&mut self) {
        while self.oldest_first.len() > MAX_WRITES
            || self.oldest_first.front().is_some_and(|(time, _)| time.elapsed() > RETENTION)
        {
            if let Some((time, key)) = self.oldest_first.pop_front()
                && self.latest.get(&key).is_some_and(|write| write.time == time)
            {
                self.latest.remove(&key);
            }
        }
    }
}

impl RecentWrites {
    pub(super) fn record(&self, key: &str, engine_version: u64, is_present: bool) {
        let (mut state, time) = (self.0.lock(), Instant::now());
        state.latest.insert(key.to_owned(), Write { time, engine_version, is_present });
        state.oldest_first.push_back((time, key.to_owned()));
        state.expire();
    }

    /// Forgets a key whose entry was removed, because the engine's version then restarts.
    pub(super) fn forget(&self, key: &str) {
        self.0.lock().latest.remove(key);
    }

    /// Returns whether a read that found this version, or no entry, precedes a write of this process.
    pub(super) fn is_stale(&self, key: &str, engine_version: Option<u64>) -> bool {
        let mut state = self.0.lock();
        state.expire();
        state.latest.get(key).is_some_and(|write| match engine_version {
            Some(version) => version < write.engine_version,
            None => write.is_present,
        })
    }

    /// Returns the recently written keys that start with `prefix`.
    pub(super) fn keys(&self, prefix: &str) -> Vec<String> {
        let mut state = self.0.lock();
        state.expire();
        state.latest.keys().filter(|key| key.starts_with(prefix)).cloned().collect()
    }
}
