//! Tests that the host shares, retries and resumes layer downloads.
//!
//! `host.pull(cluster, image, tokens)` pulls into the host's cache for a cluster, and `host.attach` returns the image
//! that the cluster's nodes get for a name. Each `inject_fault` affects one request: the next that contains the given
//! text. The test host attempts a download three times, so three faults fail a pull.

use std::time::{Duration, Instant};

use oci::Digest;
use oci::protocol::{PullStatus, Request};

use crate::fixtures::layer;
use crate::host::{TestHost, assert_fails, pull_parameters};
use crate::registry::{Fault, Registry};

#[tokio::test]
async fn concurrent_pulls_download_a_shared_layer_once() {
    let (registry, base) = (Registry::start().await, layer("base", 3 << 20));
    let host = TestHost::new(&[&registry]);
    let [one, two] = ["one", "two"].map(|name| registry.push(name, &[&base, &layer(name, 1)]));
    let pulls =
        [("a", &one), ("a", &one), ("b", &one), ("c", &two)].map(|(cluster, name)| host.pull(cluster, name, &[]));
    futures_util::future::try_join_all(pulls).await.unwrap();
    assert_eq!(registry.request_count(&["GET", Digest::of(&base).hex()]), 1);
    assert_eq!(registry.request_count(&["GET", "/manifests/"]), 2);
}

#[tokio::test]
async fn a_moved_tag_changes_only_for_the_cluster_that_pulls_again() {
    let registry = Registry::start().await;
    let (host, name) = (TestHost::new(&[&registry]), registry.push("app", &[&layer("old", 1)]));
    let (old, _) = tokio::try_join!(host.pull("a", &name, &[]), host.pull("b", &name, &[])).unwrap();
    registry.push("app", &[&layer("new", 1)]);
    registry.inject_fault("HEAD", Fault::Status("405 Method Not Allowed".into()));
    let new = host.pull("a", &name, &[]).await.unwrap();
    assert_ne!(old, new);
    assert_eq!(host.attach("a", &name).await.unwrap().repo_digest, Some(new));
    assert_eq!(host.attach("b", &name).await.unwrap().repo_digest, Some(old));
}

#[tokio::test]
async fn retry_after_is_honoured_and_reported() {
    let registry = Registry::start().await;
    let (host, name) = (TestHost::new(&[&registry]), registry.push("app", &[&layer("a", 1)]));
    registry.inject_fault("HEAD", Fault::Status("429 Slow\r\nretry-after: 3600".into()));
    assert_fails(host.pull("a", &name, &[]).await, "429 Too Many Requests");
    registry.inject_fault("HEAD", Fault::Status("429 Slow\r\nretry-after: 1".into()));
    registry.inject_fault("/blobs/", Fault::Status("503 Busy".into()));
    let start = Instant::now();
    host.pull("a", &name, &[]).await.unwrap();
    assert!(start.elapsed() >= Duration::from_secs(1));
    assert!(host.warnings.lock()[0].ends_with("429 Too Many Requests; retrying in 1.0s"));
}

#[tokio::test]
async fn a_lost_connection_is_retried_at_every_step() {
    let base = layer("a", 1);
    let base_path = format!("/blobs/{}", Digest::of(&base));
    let faults = |truncates: bool| [Fault::Disconnect, if truncates { Fault::Truncate(3) } else { Fault::Disconnect }];
    for step in ["HEAD /v2/app/manifests/1", "GET /token", "GET /v2/app/manifests/", "GET /v2/app/blobs/", &base_path] {
        let registry = Registry::start().await;
        let (host, name) = (TestHost::new(&[&registry]), registry.push("app", &[&base]));
        registry.require_token("token", "repository:");
        for fault in faults(step.starts_with("GET")) {
            registry.inject_fault(step, fault);
        }
        host.pull("a", &name, &[]).await.unwrap_or_else(|error| panic!("{step}: {error}"));
        assert!(registry.request_count(&[step]) >= 3, "{step}");

        // The file system is cached, so this pull only checks the access to the layer.
        registry.inject_fault("HEAD /v2/copy/blobs/", Fault::Disconnect);
        host.pull("a", &registry.push("copy", &[&base]), &[]).await.unwrap();
        assert_eq!(registry.request_count(&["HEAD /v2/copy/blobs/"]), 2);
    }
}

#[tokio::test]
async fn a_registry_that_stays_unreachable_fails_the_pull() {
    let registry = Registry::start().await;
    let (host, name) = (TestHost::new(&[&registry]), registry.push("app", &[]));
    (0..4).for_each(|_| registry.inject_fault("HEAD", Fault::Disconnect));
    assert_fails(host.pull("a", &name, &[]).await, "temporary failure: cannot talk to");
    assert_eq!(registry.request_count(&[]), 3);
}

#[tokio::test]
async fn a_blob_that_a_cache_has_yet_to_fetch_is_requested_with_get() {
    let (registry, base) = (Registry::start().await, layer("a", 1));
    let host = TestHost::new(&[&registry]);
    host.pull("a", &registry.push("first", &[&base]), &[]).await.unwrap();
    registry.inject_fault("HEAD /v2/second/blobs/", Fault::Status("404 Not Found".into()));
    host.pull("a", &registry.push("second", &[&base]), &[]).await.unwrap();
    assert_eq!(registry.request_count(&["GET /v2/second/blobs/", &format!("bytes={}-", base.len() - 1)]), 1);
}

#[tokio::test]
async fn an_interrupted_download_resumes_even_after_a_restart() {
    let (registry, layer) = (Registry::start().await, layer("a", 100_000));
    let (host, name) = (TestHost::new(&[&registry]), registry.push("app", &[&layer]));
    (0..3).for_each(|_| registry.inject_fault(Digest::of(&layer).hex(), Fault::Truncate(1000)));
    assert_fails(host.pull("a", &name, &[]).await, "cannot talk to");
    host.restart(|_, _| {}).pull("a", &name, &[]).await.unwrap();
    assert_eq!(["=1000-", "=2000-", "=3000-"].map(|range| registry.request_count(&[range])), [1; 3]);
}

#[tokio::test]
async fn corrupt_layers_are_reported_and_downloaded_again() {
    let (registry, base) = (Registry::start().await, layer("a", 1));
    let (host, name) = (TestHost::new(&[&registry]), registry.push("app", &[&base]));
    (0..3).for_each(|_| registry.inject_fault(Digest::of(&base).hex(), Fault::Corrupt));
    assert_fails(host.pull("a", &name, &[]).await, &format!("instead of {}", Digest::of(&base)));
    assert!(host.image_names().is_empty());
    host.pull("a", &name, &[]).await.unwrap();
    std::fs::write(&host.files("cache", ".layer")[0], vec![1; base.len()]).unwrap();
    host.pull("a", &registry.push("derived", &[&base, &layer("b", 1)]), &[]).await.unwrap();
    assert_fails(host.pull("a", &registry.push("garbage", &[&[1; 2000]]), &[]).await, "corrupt layer");
    assert!(host.files("cache", "tmp-").is_empty());
}

#[tokio::test]
async fn an_abandoned_pull_frees_its_slot() {
    let (slow, fast) = (Registry::start().await, Registry::start().await);
    let host = TestHost::new(&[&slow, &fast]).restart(|options, _| {
        (options.poll_timeout, options.abandon_timeout) = (Duration::from_millis(50), Duration::from_secs(3));
        (options.pulls_per_cluster, options.registries.read_timeout) = (1, Duration::from_secs(3600));
    });
    slow.inject_fault("HEAD", Fault::Hang);
    host.call::<PullStatus>("a", &Request::Pull(pull_parameters(&slow.push("app", &[]), &[]))).await.unwrap();
    tokio::time::timeout(Duration::from_secs(60), host.pull("a", &fast.push("app", &[]), &[])).await.unwrap().unwrap();
}
