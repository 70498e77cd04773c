//! Volumes that are damaged on the host, or for whose copies it has no space.

use super::*;
use crate::volumes::Attachments;
use async_trait::async_trait;
use compute_api::changes::{ALIGNMENT_BYTES, ChangeRequest, Changes};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use stored_files::Inventory;

const SERVER: &str = "0000000a";

#[tokio::test]
async fn a_truncated_volume_displaces_no_good_copy() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::with_volumes(SERVER, directory.path(), |state, store| {
        volumes(state, 0).with_inventory(Inventory::new(store, state, |_, _| Ok(Vec::new())))
    });
    let server = server.await;
    server.write(0, b"all rows").await;
    server.source.volumes.inventory().record_images("a", &["v"]).await.unwrap();
    let good = server.back_up().await;
    let mut follower = server.follow().await;
    advance(&mut follower).await;

    File::options().write(true).open(server.volume()).unwrap().set_len(3).unwrap();
    for _ in 0..3 {
        let omissions = server.back_up().await.omissions;
        assert!(matches!(&omissions[..], [omission] if omission.path == VOLUME && omission.is_missing_on_host()));
        server.repository.prune(SERVER, keep_only_last(), BTreeSet::new()).await.unwrap();
    }
    assert_eq!(server.repository.plan_restore().await.unwrap().complete_backup.as_ref(), Some(&good.id));
    assert_eq!(server.restore(&good.id).await, b"all rows");
    let progress = advance(&mut follower).await;
    assert!(matches!(&progress.delays[..], [delay] if delay.path == VOLUME && delay.is_missing_on_host()));
    assert_eq!(server.restore(&progress.moment).await, b"all rows");
    assert!(matches!(server.source.volumes.snapshot("a").await, Err(Error::TruncatedImage(handle)) if handle == "v"));
}

#[tokio::test]
async fn a_restored_volume_that_is_cut_before_the_first_start_is_truncated() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::with_volumes(SERVER, directory.path(), |state, store| {
        volumes(state, 0).with_inventory(Inventory::new(store, state, |_, _| Ok(Vec::new())))
    });
    let server = server.await;
    server.write(0, b"all rows").await;
    server.source.volumes.inventory().record_images("a", &["v"]).await.unwrap();
    let id = server.back_up().await.id;

    let mut reader = server.repository.read(&id, |_| true).await.unwrap();
    let target = tempfile::tempdir().unwrap();
    let target_disk = disk(target.path());
    let restored = Arc::new(Memory::default());
    let store = restored.clone();
    blocking(move || crate::server::restore(&mut reader, &*store, &target_disk, &[])).await.unwrap();
    let inventory = Inventory::new(restored, target.path(), |_, _| Ok(Vec::new()));
    fs::write(target.path().join(VOLUME), "all").unwrap();
    assert_eq!(inventory.truncated_images("a").await.unwrap(), ["v.img"]);
    fs::write(target.path().join(VOLUME), "all rows").unwrap();
    assert!(inventory.truncated_images("a").await.unwrap().is_empty());
}

/// A node on a disk that fills up during each copy. While its volume is read, it overwrites the first block, zeroes the
/// second and fills the hole at the end. It loses its mark once.
#[derive(Default)]
struct BusyNode {
    reports: AtomicUsize,
}

#[async_trait]
impl Attachments for BusyNode {
    async fn track_writes(&self, _: &str, _: &[PathBuf]) -> io::Result<()> {
        Err(io::ErrorKind::StorageFull.into())
    }

    async fn copy_writes(&self, _: &str, _: &[(PathBuf, Arc<File>)]) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    async fn take_changes(&self, _: &str, requests: &[ChangeRequest], _: u64) -> io::Result<Vec<(PathBuf, Changes)>> {
        let [request] = requests else { panic!("only one volume is attached") };
        if request.since.is_none() || self.reports.fetch_add(1, Ordering::Relaxed) == 0 {
            return Ok(vec![(request.file.clone(), Changes::Unknown)]);
        }
        request.copy.write_all_at(b"new", 0)?;
        request.copy.write_all_at(b"end", 400 * ALIGNMENT_BYTES)?;
        let ranges = vec![0..2 * ALIGNMENT_BYTES, 400 * ALIGNMENT_BYTES..400 * ALIGNMENT_BYTES + 3];
        Ok(vec![(request.file.clone(), Changes::Copied(ranges))])
    }

    async fn clusters_with_nodes(&self) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }
}

#[tokio::test]
async fn without_space_for_a_copy_a_backup_has_the_volumes_as_of_one_instant() {
    const BLOCK: usize = ALIGNMENT_BYTES as usize;
    let directory = tempfile::tempdir().unwrap();
    let node = Arc::new(BusyNode::default());
    let server =
        Server::with_volumes(SERVER, directory.path(), |state, _| Volumes::new(disk(state), node.clone())).await;
    server.write(0, &[7; 3 * BLOCK]).await;
    server.write(400 * ALIGNMENT_BYTES, &[0; 3]).await;
    fs::write(server.volume().with_file_name("detached.img"), "idle").unwrap();
    let attached = File::open(server.volume()).unwrap();
    attached.lock().unwrap();

    let info = server.back_up().await;
    assert_eq!((&info.omissions[..], info.summary.volumes), (&[][..], 2));
    assert_eq!(info.file_bytes as usize, 2 * BLOCK + "end".len() + "idle".len());
    assert_eq!(node.reports.load(Ordering::Relaxed), 2);
    let mut expected = vec![0; 400 * BLOCK];
    expected[..3].copy_from_slice(b"new");
    expected[2 * BLOCK..3 * BLOCK].fill(7);
    expected.extend(b"end");
    assert!(server.restore(&info.id).await == expected, "the volume differs");
}
