//! Ends a step that takes too much of the disk.

use super::Place;
use crate::binding::Runner;
use crate::command::Cancel;
use crate::disk::{LOW, is_low};
use std::io;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// Between two looks at the disk. What the step has is counted as often, but after a count that took long only when so many
/// times as long has passed.
const PAUSE: Duration = Duration::from_secs(1);
const REST: u32 = 20;

/// Who changes its tree so fast that it cannot be counted so many times in a row is taken to have too much.
const TRIES: u32 = 10;

/// Does some work, which is cancelled when it takes too much, and says why if it did.
pub(super) fn within<T>(
    runner: &Runner,
    place: Place<'_>,
    cancel: &Cancel,
    work: impl FnOnce(&Cancel) -> T,
) -> (T, Option<String>) {
    let part = cancel.part();
    let (watched, (over, wait)) = (part.clone(), channel::<()>());
    std::thread::scope(|scope| {
        let watch = scope.spawn(move || {
            let (mut next, mut failed) = (Instant::now(), 0);
            loop {
                let last = wait.recv_timeout(PAUSE) != Err(RecvTimeoutError::Timeout);
                let begin = Instant::now();
                let mut excess = is_low(place.workspace).unwrap_or_default().then(|| LOW.to_owned());
                if excess.is_none() && (last || begin >= next) {
                    let counted = count(runner, place);
                    failed = if counted.is_ok() { 0 } else { failed + 1 };
                    let why = || "what it takes of the disk cannot be counted while it changes so fast".to_owned();
                    excess = counted.unwrap_or_else(|_| (failed >= TRIES).then(why));
                    next = begin + begin.elapsed() * REST;
                }
                if excess.is_some() {
                    watched.cancel();
                }
                if last || excess.is_some() {
                    return excess;
                }
            }
        });
        let result = work(&part);
        drop(over);
        (result, watch.join().unwrap_or_default())
    })
}

/// Counts what a step has of the disk, and says if that is more than it may.
fn count(runner: &Runner, place: Place<'_>) -> io::Result<Option<String>> {
    let most = runner.disk_mebibytes;
    let cache = if place.cache.exists() { os_linux::tree::size(place.cache)? } else { 0 };
    let taken = os_linux::tree::size(place.workspace)? + cache;
    let why = || {
        let taken = taken >> 20;
        format!("its tree and its cache take {taken} MiB of disk, more than the {most} that `disk_mebibytes` allows")
    };
    Ok((taken > u64::from(most) << 20).then(why))
}
