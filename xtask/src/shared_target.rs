//! Keeps the cached target directory from serving one checkout with the crates of another.
//!
//! Cargo identifies a crate of the workspace by its relative path, and rebuilds it only if a source file is newer than
//! the last build. The tests of an older checkout would otherwise run the code of the one that has built last.

use crate::step::{cache_directory, target_directory, workspace_root};
use crate::workspace;
use anyhow::{Context, Result};
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The file in the target directory with the path of the checkout that has used it last.
const CHECKOUT_FILE: &str = "checkout";

/// Makes cargo rebuild the workspace's crates if another checkout has used the cached target directory last.
pub(crate) fn claim() -> Result<()> {
    let directory = target_directory();
    if !directory.starts_with(cache_directory()) || !directory.is_dir() {
        return Ok(());
    }
    let targets = workspace::packages()?.into_iter().flat_map(|package| package.targets);
    let crate_roots: Vec<_> = targets.map(|target| target.src_path).collect();
    claim_for(&directory, &workspace_root(), &crate_roots)
}

fn claim_for(directory: &Path, checkout: &Path, crate_roots: &[PathBuf]) -> Result<()> {
    let record = directory.join(CHECKOUT_FILE);
    let checkout = checkout.as_os_str().as_bytes();
    if fs::read(&record).is_ok_and(|last_checkout| last_checkout == checkout) {
        return Ok(());
    }
    for path in crate_roots {
        File::open(path)
            .and_then(|file| file.set_modified(SystemTime::now()))
            .with_context(|| format!("cannot touch {}; set CARGO_TARGET_DIR to another directory", path.display()))?;
    }
    fs::write(&record, checkout).with_context(|| format!("cannot write {}", record.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crates_are_touched_only_after_another_checkout() {
        let directory = tempfile::tempdir().unwrap();
        let crate_roots = [directory.path().join("lib.rs")];
        let source = File::create(&crate_roots[0]).unwrap();
        for (checkout, is_touched) in [("/a", true), ("/a", false), ("/b", true), ("/a", true)] {
            source.set_modified(SystemTime::UNIX_EPOCH).unwrap();
            claim_for(directory.path(), Path::new(checkout), &crate_roots).unwrap();
            assert_eq!(source.metadata().unwrap().modified().unwrap() > SystemTime::UNIX_EPOCH, is_touched);
        }
    }
}
