//! Counts the temporary files of an export or an import toward its account's storage limit.
//!
//! Those files have no name, so the transfer keeps a sparse file of their total length at `transfers/<account>` in the
//! state directory. It counts only while it is locked, so a crash ends the charge. The functions block.

use durable_files::{ignore_not_found, parent_directory};
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The charge for one transfer, which ends when this value is dropped. An account has at most one at a time.
#[derive(Debug)]
pub struct TransferCharge {
    path: PathBuf,
    file: Option<File>,
}

impl TransferCharge {
    /// Creates a charge of no bytes, without I/O.
    pub fn new(state_dir: &Path, account: &str) -> Self {
        Self { path: path(state_dir, account), file: None }
    }

    /// Changes the charge to `bytes`, even if they exceed the limit, because an account at its limit must be able to
    /// export its data.
    pub fn set(&mut self, bytes: u64) -> io::Result<()> {
        if self.file.is_none() && bytes > 0 {
            DirBuilder::new().recursive(true).mode(0o700).create(parent_directory(&self.path))?;
            durable_files::remove_if_exists(&self.path)?;
            let file = File::create_new(&self.path)?;
            file.lock()?;
            self.file = Some(file);
        }
        self.file.as_ref().map_or(Ok(()), |file| file.set_len(bytes))
    }
}

impl Drop for TransferCharge {
    fn drop(&mut self) {
        if self.file.is_some() {
            // A record that remains is not locked.
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn path(state_dir: &Path, account: &str) -> PathBuf {
    state_dir.join("transfers").join(account)
}

pub(crate) fn charged_bytes(state_dir: &Path, account: &str) -> io::Result<u64> {
    let Some(file) = ignore_not_found(File::open(path(state_dir, account)))? else { return Ok(0) };
    match file.try_lock_shared() {
        Ok(()) => Ok(0),
        Err(TryLockError::WouldBlock) => Ok(file.metadata()?.len()),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_charge_ends_with_its_transfer_or_its_process() -> io::Result<()> {
        let state = tempfile::tempdir()?;
        let mut charge = TransferCharge::new(state.path(), "a");
        charge.set(100)?;
        assert_eq!((charged_bytes(state.path(), "a")?, charged_bytes(state.path(), "b")?), (100, 0));
        drop(charge);
        assert_eq!(charged_bytes(state.path(), "a")?, 0);

        fs::write(path(state.path(), "a"), "left by a crash")?;
        assert_eq!(charged_bytes(state.path(), "a")?, 0);
        let mut charge = TransferCharge::new(state.path(), "a");
        charge.set(7)?;
        assert_eq!(charged_bytes(state.path(), "a")?, 7);
        Ok(())
    }
}
