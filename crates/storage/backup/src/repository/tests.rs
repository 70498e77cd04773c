//! Tests of whole operations on a repository in a directory.

mod buckets;
mod container_images;
mod followers;
mod lineages;
mod lost_objects;
mod plans;
mod private_keys;
mod volume_files;

use super::*;
use crate::volumes::Volumes;
use crate::volumes::tests::volumes;
use jiff::Timestamp;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use store::{Memory, Op, Store, Txn};
use tempfile::TempDir;

const VOLUME: &str = "clusters/a/volumes/v.img";

/// A server with the logical cluster `a`.
struct Server {
    id: &'static str,
    state: TempDir,
    repository: Repository,
    source: Source,
}

impl Server {
    async fn new(id: &'static str, repository: &Path) -> Self {
        Self::with_volumes(id, repository, |state, _| volumes(state, 0)).await
    }

    async fn with_volumes(
        id: &'static str,
        repository: &Path,
        volumes: impl FnOnce(&Path, Arc<dyn Store>) -> Volumes,
    ) -> Self {
        let state = tempfile::tempdir().unwrap();
        let store = Arc::new(Memory::default());
        let ops = vec![Op::Put { key: "lc/a".into(), value: "{}".into() }];
        store.commit(Txn { conditions: Vec::new(), ops }).await.unwrap();
        let source = Source::new(store.clone(), None, Arc::new(volumes(state.path(), store)));
        Self { id, repository: open(repository, state.path(), &[1]), state, source }
    }

    fn volume(&self) -> PathBuf {
        self.state.path().join(VOLUME)
    }

    async fn write(&self, offset: u64, bytes: &[u8]) {
        // File times advance in steps of a few milliseconds.
        tokio::time::sleep(Duration::from_millis(20)).await;
        fs::create_dir_all(self.volume().parent().unwrap()).unwrap();
        let file = File::options().write(true).create(true).truncate(false).open(self.volume()).unwrap();
        file.write_all_at(bytes, offset).unwrap();
    }

    async fn back_up(&self) -> BackupInfo {
        self.repository.create(self.source.clone(), self.id).await.unwrap()
    }

    async fn follow(&self) -> Follower {
        self.repository.start_timeline(self.source.clone(), self.id).await.unwrap()
    }

    /// Returns the content of the volume in a backup or a moment.
    async fn restore(&self, id: &str) -> Vec<u8> {
        let mut reader = self.repository.read(id, |_| true).await.unwrap();
        let target = tempfile::tempdir().unwrap();
        let disk = disk(target.path());
        blocking(move || crate::server::restore(&mut reader, &Memory::default(), &disk, &[])).await.unwrap();
        fs::read(target.path().join(VOLUME)).unwrap()
    }
}

fn disk(state_dir: &Path) -> Disk {
    Disk { state_dir: state_dir.to_owned(), min_free_bytes: 0, shutdown: Shutdown::new() }
}

/// Each of `keys` stands for a key with only that byte.
fn open(repository: &Path, scratch: &Path, keys: &[u8]) -> Repository {
    let location = Location::parse(repository.to_str().unwrap(), &S3Options::default()).unwrap();
    Repository::open(&location, keys.iter().map(|byte| Key::new(&[*byte; 32])).collect(), disk(scratch)).unwrap()
}

/// Runs rounds until none of the follower's tasks is still running.
async fn advance(follower: &mut Follower) -> Progress {
    // A round does not wait for the tasks of earlier rounds, so no number of rounds is enough.
    let deadline = std::time::Instant::now() + Duration::from_secs(60);
    loop {
        let progress = follower.advance(Timestamp::now(), vec!["a".to_owned()]).await.unwrap();
        // A moment's time is rounded up.
        tokio::time::sleep(Duration::from_millis(3)).await;
        if progress.delays.iter().all(|delay| delay.reason.is_some()) {
            return progress;
        }
        assert!(std::time::Instant::now() < deadline, "the follower does not catch up");
    }
}

fn keep_only_last() -> Retention {
    Retention { last: 1, daily: 0, weekly: 0, grace_period: Duration::ZERO, ..Retention::default() }
}

fn ids(backups: &[BackupInfo]) -> Vec<&str> {
    backups.iter().map(|info| info.id.as_str()).collect()
}

#[track_caller]
fn assert_error<T: fmt::Debug>(result: Result<T>, expected: &str) {
    let message = result.unwrap_err().to_string();
    assert!(message.contains(expected), "expected {expected:?}, got: {message}");
}
