//! A sleeping cluster keeps the images that its Pods ran. `restart` also detaches all images, as a sleep does.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use compute_api::Architecture;
use compute_api::image_keeper::{KeepError, RunningImage};
use images::{OtherHosts, Overflow, SharedPulls, StorageQuota};
use oci::Digest;
use oci::protocol::{KeptRequest, Request};

use crate::fixtures::{docker_archive, layer};
use crate::host::{TestHost, assert_fails};
use crate::registry::{Registry, TOKEN};

const REVISION: &str = "web-1";
const IMPORTED: &str = "localhost/app:1";

fn running(name: &str, id: &str) -> RunningImage {
    RunningImage {
        pod: "default/web".to_owned(),
        revision: REVISION.to_owned(),
        name: name.to_owned(),
        id: Some(id.to_owned()),
        architecture: Architecture::NATIVE,
        missing_secret: None,
        may_pull_on_wake: false,
    }
}

fn accepting_a_pull(name: &str, id: &str) -> RunningImage {
    RunningImage { may_pull_on_wake: true, ..running(name, id) }
}

async fn find_kept(host: &TestHost, cluster: &str, revision: &str, name: &str) -> Option<String> {
    host.call(cluster, &KeptRequest { kept_image: name.to_owned(), revision: revision.to_owned() }).await.unwrap()
}

fn count_kept_files(host: &TestHost, cluster: &str) -> usize {
    host.path(&format!("clusters/{cluster}/kept-images")).read_dir().into_iter().flatten().count()
}

#[tokio::test]
async fn a_wake_needs_neither_the_tag_nor_the_registry_nor_the_cache() {
    let registry = Registry::start().await;
    let name = registry.push("private", &[&layer("first", 1)]);
    let host = TestHost::new(&[&registry]).with_pods(&[&name]);
    let digest = host.pull("a", &name, &[TOKEN]).await.unwrap();
    let image = host.attach("a", &digest).await.unwrap();
    // The tag moves, and another Pod of the cluster pulls it.
    registry.push("private", &[&layer("second", 1)]);
    assert_ne!(host.pull("a", &name, &[TOKEN]).await.unwrap(), digest);
    let without_secret = RunningImage { missing_secret: Some("login".to_owned()), ..running(&name, &digest) };
    host.keeper().keep("a", vec![without_secret]).await.unwrap();

    let host = host.restart(|_, _| {}).with_pods(&[&name]);
    host.store.remove(&name).unwrap();
    assert!(host.files("cache", "erofs").is_empty());
    // A sleep during a wake finds no running Pod.
    host.keeper().keep("a", Vec::new()).await.unwrap();
    let requests = registry.request_count(&[]);
    assert_eq!(find_kept(&host, "a", REVISION, &name).await.as_ref(), Some(&digest));
    assert_eq!(host.attach("a", &digest).await.as_ref(), Some(&image));
    assert_eq!(registry.request_count(&[]), requests);
    assert_eq!(find_kept(&host, "a", "web-2", &name).await, None, "a rollout resolves the tag");
    let revisions = BTreeSet::from([REVISION.to_owned(), "web-2".to_owned()]);
    assert_eq!(Vec::from_iter(host.keeper().find_on_host("a", revisions).await.unwrap()), [REVISION]);

    assert!(host.keeper().release("a", BTreeSet::from([REVISION.to_owned()])).await.unwrap());
    assert!(!host.keeper().release("a", BTreeSet::new()).await.unwrap());
    assert_eq!(find_kept(&host, "a", REVISION, &name).await, None, "the wake is over");

    // The attached file remains for the next sleep.
    host.keeper().keep("a", vec![running(&name, &digest)]).await.unwrap();
    assert_eq!(host.attach("a", &digest).await.as_ref(), Some(&image));
    host.call::<()>("a", &Request::Detach(image.rootfs)).await.unwrap();
    host.keeper().release("a", BTreeSet::new()).await.unwrap();
    assert_eq!(count_kept_files(&host, "a"), 0);
}

#[tokio::test]
async fn an_imported_image_can_be_removed_while_it_is_attached() {
    let host = TestHost::new(&[]).with_pods(&[IMPORTED]);
    host.import(&docker_archive(&[IMPORTED], &[&layer("a", 1)])).unwrap();
    let image = host.attach("a", IMPORTED).await.unwrap();
    host.attach("b", IMPORTED).await.unwrap();
    let id = image.id.to_string();
    host.store.remove(IMPORTED).unwrap();
    host.keeper().keep("a", vec![running(IMPORTED, &id)]).await.unwrap();

    let host = host.restart(|_, _| {}).with_pods(&[IMPORTED]);
    host.store.clean().unwrap();
    assert!(host.files("imported", "erofs").is_empty());
    assert_eq!(find_kept(&host, "a", REVISION, IMPORTED).await.as_ref(), Some(&id));
    assert_eq!(host.attach("a", &id).await, Some(image));
    let refusal = host.keeper().keep("b", vec![running(IMPORTED, &id)]).await;
    assert!(matches!(refusal, Err(KeepError::Removed { .. })), "{refusal:?}");
}

#[tokio::test]
async fn a_digest_in_a_status_does_not_break_the_isolation_of_images() {
    let registry = Registry::start().await;
    let private = registry.push("private", &[&layer("secret", 1)]);
    let public = registry.push("public", &[&layer("a", 1)]);
    let host = TestHost::new(&[&registry]).with_pods(&[&private, &public]);
    let digest = host.pull("owner", &private, &[TOKEN]).await.unwrap();
    host.attach("owner", &digest).await.unwrap();

    // Another cluster still has to pass the registry's check.
    host.keeper().keep("other", vec![accepting_a_pull(&private, &digest)]).await.unwrap();
    assert_eq!(find_kept(&host, "other", REVISION, &private).await.as_ref(), Some(&digest));
    assert_eq!(host.attach("other", &digest).await, None);
    assert_fails(host.pull("other", &digest, &[]).await, "access denied");

    // A node does not get the image of another Pod of its cluster.
    host.keeper().keep("owner", vec![running(&public, &digest)]).await.unwrap();
    assert_eq!(find_kept(&host, "owner", REVISION, &public).await, None);
}

#[tokio::test]
async fn an_image_that_only_a_node_has_prevents_the_sleep_unless_its_pod_accepts_a_pull() {
    let name = "registry.invalid/web:1";
    let digest = format!("registry.invalid/web@{}", Digest::of(b"manifest"));
    let host = TestHost::new(&[]).restart(|options, _| options.direct = true).with_pods(&[name]);
    let refusal = host.keeper().keep("a", vec![running(name, &digest)]).await.unwrap_err().to_string();
    assert!(refusal.contains(name) && refusal.contains("socialweb.computer/pull-on-wake"), "{refusal}");
    assert_eq!(find_kept(&host, "a", REVISION, name).await, None);

    let without_secret = RunningImage { missing_secret: Some("login".to_owned()), ..accepting_a_pull(name, &digest) };
    let refusal = host.keeper().keep("a", vec![without_secret]).await.unwrap_err().to_string();
    assert!(refusal.contains(name) && refusal.contains("pull secret login is missing"), "{refusal}");

    host.keeper().keep("a", vec![accepting_a_pull(name, &digest)]).await.unwrap();
    assert_eq!(find_kept(&host, "a", REVISION, name).await.as_ref(), Some(&digest));
    assert_fails(host.pull("a", &digest, &[]).await, "direct: ");
}

struct OtherHost(TestHost);

#[async_trait]
impl OtherHosts for OtherHost {
    async fn stage(&self, cluster: &str, file_systems: BTreeSet<Digest>, max_bytes: u64) -> Result<(), KeepError> {
        self.0.service().stage_for_owner(cluster, file_systems, max_bytes).await.map(drop)
    }
}

#[tokio::test]
async fn the_owner_keeps_an_image_that_only_another_host_has() {
    let registry = Registry::start().await;
    let name = registry.push("private", &[&layer("first", 1)]);
    let other = TestHost::new(&[&registry]).with_pods(&[&name]);
    let digest = other.pull("a", &name, &[TOKEN]).await.unwrap();
    let image = other.attach("a", &digest).await.unwrap();
    let refusal = other.service().stage_for_owner("a", BTreeSet::from([image.rootfs.clone()]), 0).await;
    assert!(matches!(refusal, Err(KeepError::StorageLimit { .. })), "{refusal:?}");
    assert_eq!(count_kept_files(&other, "a"), 0);

    let owner = TestHost::new(&[]).with_pods(&[&name]);
    std::os::unix::fs::symlink(other.path("clusters"), owner.path("clusters")).unwrap();
    let owner = owner.with_other_hosts(Arc::new(OtherHost(other)));
    assert_eq!(owner.attach("a", &digest).await, None);
    let without_secret = RunningImage { missing_secret: Some("login".to_owned()), ..running(&name, &digest) };
    owner.keeper().keep("a", vec![without_secret]).await.unwrap();
    assert_eq!(find_kept(&owner, "a", REVISION, &name).await.as_ref(), Some(&digest));
    assert_eq!(owner.attach("a", &digest).await, Some(image));
}

struct OneMebibyte;

#[async_trait]
impl StorageQuota for OneMebibyte {
    async fn available_bytes(&self, _account: &str) -> std::io::Result<u64> {
        Ok(1 << 20)
    }
}

#[tokio::test]
async fn images_beyond_the_storage_limit_prevent_the_sleep() {
    let host = TestHost::new(&[]).with_shared_pulls(SharedPulls::new(|_| Some("alice")));
    let overflow = Overflow::new(host.path("overflow"), 0, Arc::new(OneMebibyte));
    let host = host.with_overflow(overflow);
    host.import(&docker_archive(&[IMPORTED], &[&layer("a", 2 << 20)])).unwrap();
    let id = host.attach("a", IMPORTED).await.unwrap().id.to_string();
    let refusal = host.keeper().keep("a", vec![running(IMPORTED, &id)]).await;
    assert!(matches!(refusal, Err(KeepError::StorageLimit { .. })), "{refusal:?}");
    assert_eq!(count_kept_files(&host, "a"), 0);
}
