//! A moment has the container images that its workloads name.

use super::*;
use stored_files::{INDEX_FILE, Kind};

const SERVER: &str = "0000000a";
const ACCOUNT: &str = "0123456789abcdef";

async fn put(server: &Server, key: String) {
    let ops = vec![Op::Put { key: key.into(), value: "{}".into() }];
    server.source.store.commit(Txn { conditions: Vec::new(), ops }).await.unwrap();
}

/// Writes an index and a layer, and returns the path of the layer.
fn add_image(server: &Server, kind: Kind, owner: &str) -> String {
    let directory = kind.path(server.state.path(), owner);
    fs::create_dir_all(directory.join("blobs")).unwrap();
    fs::write(directory.join("blobs/layer"), "layer").unwrap();
    fs::write(directory.join(INDEX_FILE), "{}").unwrap();
    format!("{}/blobs/layer", kind.relative_path(owner))
}

/// Runs one round, and checks that its moment has the file.
async fn assert_next_moment_has(server: &Server, follower: &mut Follower, path: &str) {
    let progress = follower.advance(Timestamp::now(), Vec::new()).await.unwrap();
    let mut reader = server.repository.read(&progress.moment, |_| true).await.unwrap();
    let target = tempfile::tempdir().unwrap();
    let disk = disk(target.path());
    blocking(move || crate::server::restore(&mut reader, &Memory::default(), &disk, &[])).await.unwrap();
    assert_eq!(fs::read(target.path().join(path)).unwrap(), b"layer");
}

#[tokio::test]
async fn the_first_moment_with_a_deployment_has_its_pushed_image() {
    for (account, cluster) in [(ACCOUNT, format!("shop-{ACCOUNT}")), (api::account::ROOT, "shop-0123abcd".to_owned())] {
        let directory = tempfile::tempdir().unwrap();
        let server = Server::new(SERVER, directory.path()).await;
        put(&server, format!("lc/{account}")).await;
        let mut follower = server.follow().await;
        advance(&mut follower).await;

        let layer = add_image(&server, Kind::Registry, account);
        put(&server, format!("r/apps/deployments/{cluster}/default/web")).await;
        assert_next_moment_has(&server, &mut follower, &layer).await;
    }
}

#[tokio::test]
async fn a_moment_waits_for_the_slow_upload_of_an_imported_image() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::new(SERVER, directory.path()).await;
    let mut follower = server.follow().await;
    advance(&mut follower).await;

    let layer = add_image(&server, Kind::ImportedImages, "v1");
    put(&server, "r/core/pods/a/default/web".to_owned()).await;
    // The task waits for this lock for longer than a round waits for a volume.
    let lock = File::open(Kind::ImportedImages.path(server.state.path(), "v1")).unwrap();
    lock.lock().unwrap();
    let unlock = async {
        tokio::time::sleep(Duration::from_secs(4)).await;
        lock.unlock().unwrap();
    };
    tokio::join!(assert_next_moment_has(&server, &mut follower, &layer), unlock);
}
