//! Deprecated aliases of renamed items.

use crate::{File, Lock, LockError};
use std::io;
use std::path::PathBuf;

impl File {
    #[deprecated(note = "renamed to `related_paths`")]
    pub fn parts(&self) -> io::Result<Vec<PathBuf>> {
        self.related_paths()
    }

    #[deprecated(note = "renamed to `lock_directory`")]
    pub fn claim(&self) -> Result<Lock, LockError> {
        self.lock_directory()
    }
}
