//! Keeps pruning apart from the backups and verifications of all processes. All functions block.
//!
//! A process writes a lock object and then lists the others, so of two that start together, at least one sees the other.
//! This needs no conditional write, which some providers lack. Ages are measured by the clock of the storage.
//!
//! A bucket with a retention lock refuses to replace or delete an object. The holder then renews its lock under a new
//! name, and releases each `MODE.RANDOM` by writing `released.RANDOM`.

use super::objects::{Object, Objects};
use super::{is_hex, random_hex};
use crate::{Error, Result};
use futures_util::future::join_all;
use parking_lot::Mutex;
use runtime::Shutdown;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::task::JoinHandle;

const LOCKS: &str = "locks";
const RELEASED: &str = "released";
const RENEW_INTERVAL: Duration = Duration::from_secs(60);
/// The holder gives up if it could not renew its lock for this long.
const RENEW_DEADLINE: Duration = Duration::from_secs(300);
/// The other processes ignore a lock of this age.
const EXPIRY_SECONDS: i64 = 600;
/// The earlier names of a lock have expired.
const MAX_LIVE_NAMES: usize = (EXPIRY_SECONDS as u64 / RENEW_INTERVAL.as_secs()) as usize + 1;
const RELEASE_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// The holder relies on the existing packs.
    Shared,
    /// The holder deletes packs.
    Exclusive,
}

impl Mode {
    fn name(self) -> &'static str {
        match self {
            Self::Shared => "shared",
            Self::Exclusive => "exclusive",
        }
    }

    fn new_lock_name(self) -> String {
        format!("{}.{}", self.name(), random_hex::<16>())
    }
}

/// Returns the random part of an object's name, and its mode unless it marks a release.
fn parse_name(name: &str) -> Option<(&str, Option<Mode>)> {
    let (prefix, random) = name.split_once('.').filter(|(_, random)| is_hex(random, 32))?;
    let mode = [Mode::Shared, Mode::Exclusive].into_iter().find(|mode| mode.name() == prefix);
    (mode.is_some() || prefix == RELEASED).then_some((random, mode))
}

/// Whether one of the lock objects that have not expired excludes `mode`.
fn has_conflict(mode: Mode, live: &[Object]) -> bool {
    let live: Vec<_> = live.iter().filter_map(|other| parse_name(&other.name)).collect();
    let is_conflict = |(random, other_mode): &(&str, Option<Mode>)| {
        let is_held = other_mode.is_some() && !live.contains(&(*random, None));
        is_held && (mode == Mode::Exclusive || *other_mode == Some(Mode::Exclusive))
    };
    live.iter().any(is_conflict)
}

/// Whether any process has a lock. This writes nothing, so it has to measure ages by this host's clock.
pub(super) fn is_locked(objects: &Objects) -> Result<bool> {
    let mut live = objects.wait(objects.list(LOCKS))?;
    let now = jiff::Timestamp::now().as_second();
    live.retain(|other| now - other.written_at < EXPIRY_SECONDS);
    Ok(has_conflict(Mode::Exclusive, &live))
}

/// The result of [`Lock::attempt`].
pub(super) enum Attempt {
    Taken(Lock),
    /// Another process has a conflicting lock.
    Conflict,
    /// The lock object could not be written, for example because the storage is full.
    Unwritable(Error),
}

/// Renews a lock object, and deletes it on drop.
pub(super) struct Lock {
    objects: Objects,
    /// The Unix time of the storage when the lock was taken.
    pub(super) taken_at: i64,
    /// The start of the last renewal. Unlike a monotonic clock, this one runs while the host is suspended.
    renewed_at: Arc<Mutex<SystemTime>>,
    release: Shutdown,
    task: Option<JoinHandle<()>>,
}

impl Lock {
    /// Takes a shared lock.
    pub(super) fn shared(objects: &Objects) -> Result<Self> {
        Self::try_take(objects, Mode::Shared)?.ok_or_else(|| {
            let message = "another process is pruning the repository; try again. The lock of a process that has \
                           crashed expires after 10 minutes";
            Error::Repository(message.to_owned())
        })
    }

    /// Returns `None` if another process has a conflicting lock.
    pub(super) fn try_take(objects: &Objects, mode: Mode) -> Result<Option<Self>> {
        match Self::attempt(objects, mode)? {
            Attempt::Taken(lock) => Ok(Some(lock)),
            Attempt::Conflict => Ok(None),
            Attempt::Unwritable(error) => Err(error),
        }
    }

    pub(super) fn attempt(objects: &Objects, mode: Mode) -> Result<Attempt> {
        objects.initialize()?;
        let name = mode.new_lock_name();
        let path = format!("{LOCKS}/{name}");
        let renewed_at = Arc::new(Mutex::new(SystemTime::now()));
        let release = Shutdown::new();
        let task =
            objects.runtime.spawn(hold(objects.clone(), mode, name.clone(), renewed_at.clone(), release.clone()));
        let mut lock = Self { objects: objects.clone(), taken_at: 0, renewed_at, release, task: Some(task) };
        if let Err(error) = objects.wait(put_lock(objects, mode, &path)) {
            return Ok(Attempt::Unwritable(error));
        }

        let (own, mut others): (Vec<_>, Vec<_>) =
            objects.wait(objects.list(LOCKS))?.into_iter().partition(|object| object.name == name);
        let not_listed = || Error::Repository("the storage does not list an object that was just written".to_owned());
        lock.taken_at = own.first().ok_or_else(not_listed)?.written_at;
        others.retain(|other| parse_name(&other.name).is_some());
        others.sort_by_key(|other| other.written_at);
        let expired_count = others.partition_point(|other| lock.taken_at - other.written_at >= EXPIRY_SECONDS);
        let (expired, live) = others.split_at(expired_count);
        for object in expired {
            // A retention lock that protects this object also protects the later ones.
            if objects.wait(objects.delete(&format!("{LOCKS}/{}", object.name))).is_err() {
                break;
            }
        }
        Ok(if has_conflict(mode, live) { Attempt::Conflict } else { Attempt::Taken(lock) })
    }

    /// Fails if other processes may soon ignore the lock.
    pub(super) fn check(&self) -> Result<()> {
        if has_lapsed(&self.renewed_at) {
            return Err(Error::Repository("the lock of the repository could not be renewed in time".to_owned()));
        }
        Ok(())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.release.trigger();
        // The task fails only if the runtime is stopping. The lock then expires.
        let _ = self.task.take().map(|task| self.objects.runtime.block_on(task));
    }
}

/// Only pruning can succeed in a full storage, so only its lock falls back to an empty object.
async fn put_lock(objects: &Objects, mode: Mode, path: &str) -> Result<()> {
    let result = objects.put_marker(path).await;
    if result.is_err() && mode == Mode::Exclusive {
        return objects.put_empty_marker(path).await;
    }
    result
}

fn has_lapsed(renewed_at: &Mutex<SystemTime>) -> bool {
    renewed_at.lock().elapsed().is_ok_and(|age| age >= RENEW_DEADLINE)
}

async fn hold(objects: Objects, mode: Mode, name: String, renewed_at: Arc<Mutex<SystemTime>>, release: Shutdown) {
    let mut names = vec![name];
    let renew = async {
        loop {
            tokio::time::sleep(RENEW_INTERVAL).await;
            let started = SystemTime::now();
            let mut result = put_lock(&objects, mode, &format!("{LOCKS}/{}", names[0])).await;
            if result.is_err() {
                let name = mode.new_lock_name();
                let path = format!("{LOCKS}/{name}");
                names.insert(0, name);
                names.truncate(MAX_LIVE_NAMES);
                result = put_lock(&objects, mode, &path).await;
            }
            match result {
                // Another process may have pruned since a lock lapsed, so it stays lapsed.
                _ if has_lapsed(&renewed_at) => break,
                Ok(()) => *renewed_at.lock() = started,
                Err(error) => tracing::warn!(%error, "cannot renew the lock of the backup repository"),
            }
        }
    };
    release.unless_triggered(renew).await;
    // A lock that cannot be released expires.
    let _ = tokio::time::timeout(RELEASE_TIMEOUT, join_all(names.iter().map(|name| unlock(&objects, name)))).await;
}

async fn unlock(objects: &Objects, name: &str) -> Result<()> {
    let Err(error) = objects.delete(&format!("{LOCKS}/{name}")).await else { return Ok(()) };
    let (random, _) = parse_name(name).ok_or(error)?;
    objects.put_marker(&format!("{LOCKS}/{RELEASED}.{random}")).await
}
