//! Volumes that are damaged on the host.

use super::*;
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
