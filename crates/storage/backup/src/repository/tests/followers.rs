//! Restores and deletions of clusters while the continuous backup runs.

use super::*;
use crate::volumes::Attachments;
use async_trait::async_trait;
use compute_api::changes::{ChangeRequest, Changes};
use std::io;
use tokio::time::{sleep, timeout};

const SERVER: &str = "0000000a";
const TIMEOUT: Duration = Duration::from_secs(60);

async fn commit(server: &Server, op: Op) {
    server.source.store.commit(Txn { conditions: Vec::new(), ops: vec![op] }).await.unwrap();
}

async fn put(server: &Server, key: &'static str) {
    commit(server, Op::Put { key: key.into(), value: "{}".into() }).await;
}

async fn round(follower: &mut Follower) -> Progress {
    follower.advance(Timestamp::now(), vec!["a".to_owned()]).await.unwrap()
}

/// Returns the number of volumes that a restore of the moment gets, and the paths that it omits.
async fn volumes_in(server: &Server, moment: &str) -> (u64, Vec<String>) {
    let reader = server.repository.read(moment, |_| false).await.unwrap();
    let info = reader.info();
    (info.summary.volumes, info.omissions.iter().map(|omission| omission.path.clone()).collect())
}

#[tokio::test]
async fn no_moment_has_restored_objects_and_a_replaced_volume() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::new(SERVER, directory.path()).await;
    server.write(0, b"BAD!").await;
    let mut follower = server.follow().await;
    let before = advance(&mut follower).await.moment;

    put(&server, "replacing/a").await;
    put(&server, "tenancy/lc/a/restored").await;
    let during = round(&mut follower).await.moment;
    assert_eq!(volumes_in(&server, &during).await, (0, vec![VOLUME.to_owned()]));

    // The restore ends while no follower runs, and the next one cannot read the volume in its first round.
    drop(follower);
    server.write(0, b"good").await;
    commit(&server, Op::Delete { key: "replacing/a".into() }).await;
    let lock = server.source.volumes.lock_changes("a").await;
    let continued = server.repository.continue_timeline(server.source.clone(), SERVER, BTreeSet::new());
    let mut follower = continued.await.unwrap().unwrap();
    let delayed = round(&mut follower).await.moment;
    assert_eq!(volumes_in(&server, &delayed).await, (0, vec![VOLUME.to_owned()]));

    drop(lock);
    let after = advance(&mut follower).await.moment;
    assert_eq!(server.restore(&after).await, b"good");
    assert_eq!(server.restore(&before).await, b"BAD!");
}

#[tokio::test]
async fn the_failing_upload_of_a_deleted_cluster_ends() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::new(SERVER, directory.path()).await;
    server.write(0, b"old rows").await;
    let mut follower = server.follow().await;
    advance(&mut follower).await;

    // With a file in the place of the directory, no pack can be written.
    let changes = directory.path().join("changes");
    durable_files::ignore_not_found(fs::remove_dir_all(&changes)).unwrap();
    fs::write(&changes, "").unwrap();
    server.write(0, b"new rows").await;
    let upload_error = follower.upload_error();
    let delete = async {
        while upload_error.get().is_none() {
            sleep(Duration::from_millis(10)).await;
        }
        commit(&server, Op::Delete { key: "lc/a".into() }).await;
    };
    timeout(TIMEOUT, async { tokio::join!(round(&mut follower), delete) }).await.unwrap();
    let catch_up = async { while !round(&mut follower).await.delays.is_empty() {} };
    timeout(TIMEOUT, catch_up).await.unwrap();

    let moment = round(&mut follower).await.moment;
    assert_eq!(upload_error.get(), None);
    assert_eq!(volumes_in(&server, &moment).await, (0, Vec::new()));
}

/// A node whose disk has no space for a copy, and whose changes another replica takes.
struct SharedNode;

#[async_trait]
impl Attachments for SharedNode {
    async fn track_writes(&self, _: &str, _: &[PathBuf]) -> io::Result<()> {
        Err(io::ErrorKind::StorageFull.into())
    }

    async fn copy_writes(&self, _: &str, _: &[(PathBuf, Arc<File>)]) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    async fn take_changes(&self, _: &str, requests: &[ChangeRequest], _: u64) -> io::Result<Vec<(PathBuf, Changes)>> {
        Ok(requests.iter().map(|request| (request.file.clone(), Changes::Unknown)).collect())
    }

    async fn clusters_with_nodes(&self) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }
}

#[tokio::test]
async fn a_backup_is_incomplete_if_another_follower_takes_the_changes_of_its_volume() {
    let directory = tempfile::tempdir().unwrap();
    let server =
        Server::with_volumes(SERVER, directory.path(), |state, _| Volumes::new(disk(state), Arc::new(SharedNode)))
            .await;
    server.write(0, b"rows").await;
    let attached = File::open(server.volume()).unwrap();
    attached.lock().unwrap();

    let id = server.back_up().await.id;
    assert_eq!(volumes_in(&server, &id).await, (0, vec![VOLUME.to_owned()]));
}
