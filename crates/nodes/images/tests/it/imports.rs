//! Tests of importing image archives into the host's store, and of removing the imported images. The store keeps each
//! image as an `.erofs` file. `host.attach(cluster, image)` simulates a node that uses that file as a disk.

use std::os::unix::fs::MetadataExt;
use std::process::Command;

use images::{CacheLimits, Store};
use oci::protocol::Request;

use crate::fixtures::{docker_archive, layer, run};
use crate::host::{TestHost, assert_fails};
use crate::registry::Registry;

#[test]
fn compressed_archives_are_imported_and_unchanged_ones_are_skipped() {
    let host = TestHost::new(&[]);
    let file = host.path("app.tar");
    std::fs::write(&file, docker_archive(&["app"], &[&layer("a", 1)])).unwrap();
    for tool in ["gzip", "zstd"] {
        let images = host.import(&run(Command::new(tool).arg("-c").arg(&file))).unwrap();
        assert_eq!(images[0].name, "docker.io/library/app:latest");
    }
    // Returns the index file's inode number, which changes whenever an import rewrites the index.
    let import = || {
        host.store.import(&file, None).map(|_| host.files("imported", "index")[0].metadata().unwrap().ino()).unwrap()
    };
    // The second import of an unchanged archive should leave the index alone.
    assert_eq!(import(), import());
    host.store.remove("app").unwrap();
    import();
    host.store.import(&file, Some("localhost/renamed:2")).unwrap();
    assert_eq!(host.image_names(), ["docker.io/library/app:latest", "localhost/renamed:2"]);
}

#[test]
fn hosts_that_share_a_directory_have_the_same_imported_images() {
    let (first, second) = (TestHost::new(&[]), TestHost::new(&[]));
    let import = |host: &TestHost, name, file| host.import(&docker_archive(&[name], &[&layer(file, 1)])).unwrap();
    let kept = import(&first, "both", "a");
    import(&second, "both", "b");
    import(&second, "second", "c");
    for host in [&first, &second, &second] {
        host.store.share_imported(&first.path("shared/.images")).unwrap();
    }
    import(&first, "later", "d");
    first.store.remove("second").unwrap();
    for host in [&first, &second] {
        assert_eq!(host.image_names(), ["docker.io/library/both:latest", "docker.io/library/later:latest"]);
        assert_eq!(host.store.list().unwrap()[0].id, kept[0].id);
        assert_eq!(host.files("imported", "erofs").len(), 2);
    }
}

#[test]
fn invalid_archives_are_refused_and_leave_nothing() {
    let host = TestHost::new(&[]);
    let valid = docker_archive(&["app"], &[&layer("a", 10_000)]);
    let mut corrupted = valid.clone();
    // Byte 8000 is inside the content of the layer's only file.
    corrupted[8000] ^= 1;
    assert_fails(host.import(&corrupted), "corrupt content");
    assert_fails(host.import(&valid[..8000]), "corrupt layer");
    assert_fails(host.import(b"some text"), "not a complete tar archive");
    assert_fails(host.import(&layer("a", 1)), "neither index.json nor manifest.json");
    assert!(host.files("imported", "").is_empty());
}

#[tokio::test]
async fn a_removed_image_is_deleted_when_its_last_node_detaches_it() {
    let host = TestHost::new(&[]);
    let id = host.import(&docker_archive(&[], &[&layer("a", 1)])).unwrap().remove(0).id;
    let image = host.attach("a", id.as_str()).await.unwrap();
    assert!(host.store.list().unwrap()[0].in_use);
    host.store.remove(&id.hex()[..12]).unwrap();
    assert_eq!((host.attach("b", id.as_str()).await, host.files("imported", ".erofs").len()), (None, 1));
    host.call::<()>("a", &Request::Detach(image.rootfs)).await.unwrap();
    assert!(host.files("imported", ".erofs").is_empty());
    assert!(matches!(host.store.remove(id.as_str()), Err(images::Error::NotFound { .. })));
}

#[tokio::test]
async fn a_failed_pull_of_an_imported_name_reports_the_pull_policy() {
    const HINT: &str = "to use that image, set `imagePullPolicy: IfNotPresent`";
    let (allowed, refused) = (Registry::start().await, Registry::start().await);
    let host = TestHost::new(&[&allowed]);
    let names = [&allowed, &refused].map(|registry| format!("{}/app:latest", registry.address));
    assert_fails(host.pull("a", &names[1], &[]).await, "--allow-registry");
    for name in &names {
        assert!(!host.pull("a", name, &[]).await.unwrap_err().contains(HINT));
        host.import(&docker_archive(&[name], &[&layer("a", 1)])).unwrap();
        let message = host.pull("a", name, &[]).await.unwrap_err();
        assert!(message.contains(HINT) && !message.contains("--allow-registry"), "{message}");
    }
    let host = host.restart(|options, _| options.direct = true);
    assert_fails(host.pull("a", &names[0], &[]).await, HINT);
}

#[test]
fn a_newer_format_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir(directory.path().join("v2")).unwrap();
    let store = Store::open(directory.path(), CacheLimits::default());
    assert_fails(store.map_err(|error| runtime::error_chain(&error)), "requires a newer release");
}
