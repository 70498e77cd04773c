//! Tests of the size limits and eviction of the host's image cache.
//!
//! The first argument of `host.pull` and `host.attach` names the calling cluster. `attach` gives a cached image to a
//! node as a disk, which protects it from eviction, and returns `None` if the image is gone. `restart` reopens the same
//! directory with edited options and limits. An error that starts with `direct:` tells the node to pull by itself.

use crate::fixtures::{Mount, docker_archive, layer};
use crate::host::{TestHost, assert_fails};
use crate::registry::Registry;

const MIB: usize = 1 << 20;

#[tokio::test]
async fn eviction_keeps_the_limit_and_spares_attached_and_imported_images() {
    let registry = Registry::start().await;
    let host = TestHost::new(&[&registry]).restart(|_, limits| limits.max_bytes = 6 << 20);
    host.import(&docker_archive(&["localhost/imported:1"], &[&layer("a", 8 * MIB)])).unwrap();
    let names = ["a", "b", "c", "d", "e", "f"].map(|name| registry.push(name, &[&layer(name, MIB)]));
    host.pull("a", &names[0], &[]).await.unwrap();
    let attached = host.attach("a", &names[0]).await.unwrap();
    for name in &names[1..] {
        host.pull("a", name, &[]).await.unwrap();
        assert!(host.files("cache", "").iter().map(|file| file.metadata().unwrap().len()).sum::<u64>() <= 6 << 20);
    }
    assert_eq!(host.attach("a", &names[1]).await, None);
    assert!(host.attach("a", &names[5]).await.is_some());
    let large = registry.push("large", &[&layer("large", 7 * MIB)]);
    assert_fails(host.pull("a", &large, &[]).await, "direct: the image does not fit in the host's cache of 6 MiB");
    assert_eq!(host.attach("a", &names[0]).await, Some(attached));
    assert!(host.attach("a", "localhost/imported:1").await.is_some());
}

#[tokio::test]
async fn a_full_disk_fails_the_pull_and_keeps_cached_images() {
    let registry = Registry::start().await;
    let host = TestHost::new(&[&registry]);
    let [old, new] = ["old", "new"].map(|name| registry.push(name, &[&layer(name, MIB)]));
    host.pull("a", &old, &[]).await.unwrap();
    let host = host.restart(|_, limits| limits.min_free_bytes = u64::MAX);
    assert_fails(host.pull("a", &new, &[]).await, "the host's disk is full");
    host.pull("b", &old, &[]).await.unwrap();
    let host = host.restart(|_, _| {});
    host.pull("a", &new, &[]).await.unwrap();
    assert_eq!(host.image_names(), [new, old]);
}

#[test]
fn a_full_disk_fails_an_import_and_keeps_the_previous_image() {
    let host = TestHost::new(&[]);
    let Some(_disk) = Mount::new("tmpfs", "size=2m", "tmpfs".as_ref(), &host.path("images")) else { return };
    let before = host.import(&docker_archive(&["app"], &[&layer("a", 1)])).unwrap();
    assert_fails(host.import(&docker_archive(&["app"], &[&layer("a", 3 * MIB)])), "No space left on device");
    assert_eq!(host.store.list().unwrap()[0].id, before[0].id);
    // Only the index and the first image's file system remain.
    assert_eq!(host.files("imported", "").len(), 2);
}

#[tokio::test]
async fn removal_keeps_shared_layers_and_a_restart_deletes_temporary_files() {
    let (registry, base) = (Registry::start().await, layer("base", 1));
    let host = TestHost::new(&[&registry]);
    let [one, two] = ["one", "two"].map(|name| registry.push(name, &[&base, &layer(name, 1)]));
    tokio::try_join!(host.pull("a", &one, &[]), host.pull("a", &two, &[])).unwrap();
    std::fs::write(host.path("images/v1/cache/tmp-killed"), "x").unwrap();
    let host = host.restart(|_, _| {});
    host.store.remove(&one).unwrap();
    assert_eq!([".layer", ".erofs", "tmp-"].map(|text| host.files("cache", text).len()), [2, 1, 0]);
    assert_eq!((host.attach("a", &one).await, host.image_names()), (None, vec![two]));
}

#[tokio::test]
async fn the_size_limit_covers_all_layers_together() {
    let (registry, layer) = (Registry::start().await, layer("a", MIB));
    let host = TestHost::new(&[&registry]).restart(|options, _| options.registries.max_unpacked_bytes = 3 << 20);
    assert_fails(host.pull("a", &registry.push("app", &[&layer[..]; 4]), &[]).await, "unpacked image is larger");
    let padding = vec![0; MIB];
    assert_fails(host.pull("a", &registry.push("app", &[&padding[..]; 8]), &[]).await, "unpacked image is larger");
}
