use super::*;
use std::fs;
use store::{Memory, Op, Txn};
use tempfile::TempDir;

const IMAGE: &str = "clusters/a/volumes/v.img";

/// A server with the logical cluster `a`. An index has one file name per line.
struct Server {
    state: TempDir,
    store: Arc<Memory>,
    inventory: Inventory,
}

impl Server {
    async fn new() -> Self {
        let state = tempfile::tempdir().unwrap();
        let store = Arc::new(Memory::default());
        let inventory = Inventory::new(store.clone(), state.path(), |_, directory| {
            let index = durable_files::ignore_not_found(fs::read_to_string(directory.join(INDEX_FILE)))?;
            Ok(index.unwrap_or_default().lines().map(str::to_owned).collect())
        });
        let server = Self { state, store, inventory };
        server.commit(Op::Put { key: "lc/a".into(), value: "{}".into() }).await;
        server
    }

    async fn with_image() -> Self {
        let server = Self::new().await;
        server.write(IMAGE, "data");
        server.inventory.record_images("a", &["v"]).await.unwrap();
        server
    }

    async fn commit(&self, op: Op) {
        self.store.commit(Txn { conditions: Vec::new(), ops: vec![op] }).await.unwrap();
    }

    fn path(&self, relative: &str) -> PathBuf {
        self.state.path().join(relative)
    }

    fn write(&self, relative: &str, content: &str) {
        fs::create_dir_all(self.path(relative).parent().unwrap()).unwrap();
        fs::write(self.path(relative), content).unwrap();
    }

    async fn missing(&self) -> Vec<String> {
        self.inventory.survey().await.unwrap().unwrap().missing
    }
}

#[tokio::test]
async fn a_file_is_missing_only_if_it_was_not_deleted_on_purpose() {
    let server = Server::with_image().await;
    let inventory = &server.inventory;
    let required = inventory.required(Kind::Volumes, "a").await.unwrap();
    fs::remove_file(server.path(IMAGE)).unwrap();
    assert_eq!(server.missing().await, [IMAGE]);
    assert!(inventory.is_mounted().await.unwrap());

    inventory.forget_image("a", "v").await.unwrap();
    assert!(inventory.confirm_missing(Kind::Volumes, "a", required).await.unwrap().is_empty());

    inventory.record_images("a", &["v"]).await.unwrap();
    server.commit(Op::Delete { key: "lc/a".into() }).await;
    assert!(server.missing().await.is_empty());
    inventory.forget_owner("a").await.unwrap();
    inventory.record_images("a", &["late"]).await.unwrap();
    assert!(inventory.owners().await.unwrap().is_empty());
}

#[tokio::test]
async fn an_image_is_truncated_if_it_was_ever_longer_until_that_is_accepted() {
    let server = Server::with_image().await;
    let inventory = &server.inventory;
    let is_truncated_to = async |content: &str| {
        server.write(IMAGE, content);
        inventory.survey().await.unwrap().unwrap().truncated == [IMAGE]
    };
    for (content, expected) in [("dat", true), ("data", false), ("grown", false), ("data", true), ("", true)] {
        assert_eq!(is_truncated_to(content).await, expected, "{content:?}");
    }
    assert_eq!(inventory.forget_missing().await.unwrap(), [IMAGE]);
    assert!(!is_truncated_to("").await && !is_truncated_to("grown").await);

    // A restore in place brings back a smaller image.
    server.write(IMAGE, "old");
    inventory.record_staged("a").await.unwrap();
    assert!(is_truncated_to("ol").await && !is_truncated_to("old").await);

    // The record of an earlier release has no length.
    let key = format!("files/{IMAGE}");
    server.commit(Op::Put { value: restored_value(key.as_bytes()).unwrap().into(), key: key.into() }).await;
    assert!(is_truncated_to("").await && !is_truncated_to("o").await);
    assert_eq!(restored_value(INITIALIZED_KEY.as_bytes()), None);
}

#[tokio::test]
async fn a_directory_is_adopted_only_with_all_files_or_on_purpose() {
    let server = Server::with_image().await;
    let inventory = &server.inventory;
    fs::rename(server.path("clusters"), server.path("unmounted")).unwrap();
    assert!(!inventory.is_mounted().await.unwrap());
    fs::create_dir(server.path("clusters")).unwrap();
    assert!(inventory.require_mounted().await.unwrap_err().to_string().contains("not mounted"));

    // The files were copied without the ID.
    fs::rename(server.path("unmounted/a"), server.path("clusters/a")).unwrap();
    assert!(inventory.is_mounted().await.unwrap());

    fs::remove_dir_all(server.path("clusters")).unwrap();
    assert!(!inventory.is_mounted().await.unwrap());
    assert_eq!(inventory.forget_missing().await.unwrap(), [IMAGE]);
    assert!(inventory.is_mounted().await.unwrap());
}

#[tokio::test]
async fn an_index_must_exist_once_it_was_seen_and_so_must_its_files() {
    let server = Server::new().await;
    server.write("clusters/a/registry/index.json", "blobs/1\nblobs/2");
    server.write("clusters/a/registry/blobs/1", "");
    server.write("images/v1/imported/index.json", "");
    assert_eq!(server.missing().await, ["clusters/a/registry/blobs/2"]);
    fs::remove_dir_all(server.path("clusters/a")).unwrap();
    fs::remove_dir_all(server.path("images")).unwrap();
    assert_eq!(server.missing().await, ["clusters/a/registry/index.json", "images/v1/imported/index.json"]);
}

#[tokio::test]
async fn the_first_start_after_an_upgrade_does_not_adopt_an_empty_mount_point() {
    let server = Server::new().await;
    server.write("clusters/.keep", "");
    let expected = vec![("a".to_owned(), "v".to_owned())];
    server.inventory.initialize(std::future::ready(Ok(expected))).await.unwrap();
    assert!(!server.inventory.is_mounted().await.unwrap());
    server.write(IMAGE, "data");
    assert!(server.inventory.is_mounted().await.unwrap());
}

#[tokio::test]
async fn the_files_of_an_earlier_release_are_recorded_once() {
    let server = Server::new().await;
    server.write("clusters/a/volumes/retained.img", "data");
    server.write("clusters/a/volumes/new.pending", "");
    let expected = |handles: &[&str]| {
        std::future::ready(Ok(handles.iter().map(|handle| ("a".to_owned(), (*handle).to_owned())).collect()))
    };
    server.inventory.initialize(expected(&["v", "../../b/volumes/v"])).await.unwrap();
    server.inventory.initialize(expected(&["later"])).await.unwrap();
    let required = server.inventory.required(Kind::Volumes, "a").await.unwrap();
    assert_eq!(Vec::from_iter(required), ["retained.img", "v.img"]);
    assert_eq!(server.missing().await, [IMAGE]);
}
