//! Tests of the imported images that go when nothing needs them, and of their return from a backup.

use std::fs;
use std::time::SystemTime;

use images::SharedPulls;
use oci::protocol::Request;
use serde_json::{Value, json};

use crate::fixtures::{docker_archive, layer};
use crate::host::TestHost;

/// Stores an image as the local `deploy` of earlier releases did.
fn import_temporary(host: &TestHost, name: &str, file: &str) {
    host.import(&docker_archive(&[name], &[&layer(file, 1)])).unwrap();
    let path = host.files("imported", "index").remove(0);
    let mut index: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let mut temporary = index["temporary"].as_array().cloned().unwrap_or_default();
    temporary
        .extend(index["images"].as_object().unwrap().keys().filter(|key| key.starts_with(name)).map(|key| json!(key)));
    index["temporary"] = temporary.into();
    fs::write(path, index.to_string()).unwrap();
}

fn remove_all_unpinned(host: &TestHost) -> Vec<String> {
    host.store.remove_unpinned(&host.store.unpinned_temporary().unwrap()).unwrap()
}

#[tokio::test]
async fn a_temporary_image_goes_unless_it_is_attached_or_the_operator_has_imported_it() {
    let host = TestHost::new(&[]);
    for name in ["attached", "imported", "unused"] {
        import_temporary(&host, &format!("localhost/{name}:1"), name);
    }
    host.import(&docker_archive(&["localhost/imported:1"], &[&layer("imported", 1)])).unwrap();
    let attached = host.attach("web", "localhost/attached:1").await.unwrap();
    assert_eq!(remove_all_unpinned(&host), ["localhost/unused:1"]);
    host.call::<()>("web", &Request::Detach(attached.rootfs)).await.unwrap();
    assert_eq!(remove_all_unpinned(&host), ["localhost/attached:1"]);
    assert_eq!(host.image_names(), ["localhost/imported:1"]);
    assert_eq!(host.files("imported", ".erofs").len(), 1);
}

#[test]
fn an_image_that_a_restore_needs_during_the_search_stays() {
    let host = TestHost::new(&[]);
    import_temporary(&host, "localhost/app:1", "a");
    fs::File::open(&host.files("imported", ".erofs")[0]).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    let candidates = host.store.unpinned_temporary().unwrap();
    assert_eq!(candidates.len(), 1);
    assert_eq!(host.store.not_imported(&["localhost/app:1".to_owned()]).unwrap(), [""; 0]);
    assert_eq!(host.store.remove_unpinned(&candidates).unwrap(), [""; 0]);
}

#[tokio::test]
async fn a_removed_image_returns_only_with_its_file_and_is_temporary_again() {
    let host = TestHost::new(&[]);
    import_temporary(&host, "localhost/app:1", "a");
    let index = fs::read(&host.files("imported", "index")[0]).unwrap();
    let content = fs::read(&host.files("imported", ".erofs")[0]).unwrap();
    let references = ["localhost/app:1".to_owned(), "nginx".to_owned()];
    assert_eq!(host.store.not_imported(&references).unwrap(), ["nginx"]);
    remove_all_unpinned(&host);
    assert_eq!(host.store.not_imported(&references).unwrap(), references);

    let without_file = host.store.recover(&index, &references).unwrap().finish();
    assert!(matches!(without_file, Err(images::Error::NotFound { .. })));
    let mut recovery = host.store.recover(&index, &references).unwrap();
    assert!(recovery.start_file("index.json", 1).is_err());
    recovery.start_file(recovery.files().first().unwrap(), content.len() as u64).unwrap();
    recovery.write(0, &content).unwrap();
    assert_eq!(recovery.finish().unwrap(), 1);
    assert_eq!(fs::read(&host.files("imported", ".erofs")[0]).unwrap(), content);
    assert_eq!(host.store.unpinned_temporary().unwrap().len(), 1);
    assert!(host.attach("a", "localhost/app:1").await.is_some());
}

#[tokio::test]
async fn an_account_gets_a_deployed_image_only_after_the_operator_has_imported_it() {
    let accounts = SharedPulls::new(|cluster| cluster.split_once('-').map(|(_, account)| account));
    let host = TestHost::new(&[]).with_shared_pulls(accounts);
    import_temporary(&host, "localhost/app:1", "a");
    let id = host.attach("web", "localhost/app:1").await.unwrap().id;
    for name in ["localhost/app:1", id.as_str()] {
        assert_eq!(host.attach("web-alice", name).await, None, "{name}");
    }
    host.import(&docker_archive(&["localhost/app:1"], &[&layer("a", 1)])).unwrap();
    assert!(host.attach("web-alice", "localhost/app:1").await.is_some());
}

#[tokio::test]
async fn a_test_cluster_gets_an_image_of_an_earlier_deploy_only_within_its_scope() {
    const DEPLOYED: &str = "localhost/shop:0123456789ab";
    const IN_SCOPE: &str = "localhost/loaded/shop:0123456789ab";
    const SHARED: &str = "localhost/tool:1";
    let host = TestHost::new(&[]);
    for (name, file) in [(DEPLOYED, "a"), (IN_SCOPE, "b"), (SHARED, "c")] {
        host.import(&docker_archive(&[name], &[&layer(file, 1)])).unwrap();
    }
    let id = host.attach("web", DEPLOYED).await.unwrap().id;
    let host = host.with_pods(&[DEPLOYED, IN_SCOPE, SHARED, id.as_str()]);
    for (name, is_allowed) in [(DEPLOYED, false), (id.as_str(), false), (IN_SCOPE, true), (SHARED, true)] {
        assert!(host.attach("web", name).await.is_some(), "{name}");
        assert_eq!(host.attach("ci-1", name).await.is_some(), is_allowed, "{name}");
    }
    assert!(host.pull("ci-1", DEPLOYED, &[]).await.unwrap_err().contains("may not pull the image"));
}
