//! A full disk postpones migration and rotation, but the store still opens. Needs root to mount a tmpfs.
//!
//! Migration (the first encryption of a plaintext store) and key rotation both write a new copy of the store.
//! `open_and_verify` attempts any pending rewrite and checks the content. `store_key` is the ID of the encryption key
//! in use, or `None` for plaintext.

use crate::fixture::{Fixture, SECRET};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::process::Command;
use tempfile::TempDir;

/// A small file system that is unmounted on drop.
struct Tmpfs(TempDir);

impl Tmpfs {
    fn mount() -> Option<Self> {
        let directory = tempfile::tempdir().unwrap();
        let mount =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=12m", "tmpfs"]).arg(directory.path()).output();
        mount.unwrap().status.success().then(|| Self(directory))
    }

    /// Uses all but `free_bytes` of the free space until the returned file is dropped.
    fn fill(&self, free_bytes: u64) -> File {
        let mut file = tempfile::tempfile_in(&self.0).unwrap();
        assert_eq!(io::copy(&mut io::repeat(0), &mut file).unwrap_err().kind(), ErrorKind::StorageFull);
        file.set_len(file.metadata().unwrap().len() - free_bytes).unwrap();
        file
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0.path()).status();
    }
}

#[tokio::test]
async fn the_store_opens_and_is_rewritten_when_space_is_available() {
    let Some(disk) = Tmpfs::mount() else { test_support::skip!("mounting a file system needs root") };
    // The space runs out at the key file, at the header of the copy, and at its content.
    for free_bytes in [0, 4096, 512 << 10] {
        let fixture = Fixture::in_directory(tempfile::tempdir_in(&disk.0).unwrap()).await;
        // Reopening truncates the store's write-ahead log, which would otherwise free enough space for the rewrite.
        drop(store::Embedded::open(&fixture.encryption.directory, fixture.encryption.store_options).unwrap());
        let filler = disk.fill(free_bytes);
        fixture.open_and_verify().await;
        assert_eq!(fixture.store_key(), None);
        filler.set_len(0).unwrap();
        fixture.open_and_verify().await;
        assert!(!fixture.files_contain(SECRET));

        let old = fixture.store_key();
        let filler = disk.fill(free_bytes);
        assert!(fixture.encryption.rotate().unwrap_err().is_out_of_space());
        fixture.open_and_verify().await;
        assert_eq!(fixture.store_key(), old);
        filler.set_len(0).unwrap();
        fixture.encryption.rotate().unwrap();
        assert_ne!(fixture.store_key(), old);
        fixture.open_and_verify().await;
    }
}
