//! Shortens the ten minutes for which the lock of a crashed process blocks the backup repository.

use crate::journal::Journal;
use anyhow::{Context, Result};
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// A holder renews its lock every minute, and the soak's operations are much shorter.
const ABANDONED_AGE: Duration = Duration::from_secs(100);
/// The servers ignore and delete a lock of this age.
const EXPIRED_AGE: Duration = Duration::from_secs(610);

/// Makes each abandoned lock as old as if it had expired.
pub(crate) fn expire_abandoned(repository: &Path, journal: &Journal) -> Result<()> {
    let entries = match fs::read_dir(repository.join("locks")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        result => result?,
    };
    for entry in entries {
        let path = entry?.path();
        match expire_if_abandoned(&path, journal) {
            // Its holder has released it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result.with_context(|| format!("cannot expire {}", path.display()))?,
        }
    }
    Ok(())
}

fn expire_if_abandoned(path: &Path, journal: &Journal) -> io::Result<()> {
    let lock = File::open(path)?;
    let age = lock.metadata()?.modified()?.elapsed().unwrap_or_default();
    if (ABANDONED_AGE..EXPIRED_AGE).contains(&age) {
        journal.record("locks", format!("{} expires early", path.display()));
        lock.set_modified(SystemTime::now() - EXPIRED_AGE)?;
    }
    Ok(())
}
