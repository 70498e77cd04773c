//! The vaults of clusters: limits, concurrent writers, isolation, untrusted imports and an unavailable driver.

use async_trait::async_trait;
use futures_util::future::join_all;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use vault::clusters::{
    Allowance, ClusterVaults, Data, Error, MAX_KEYS, MAX_SECRET_BYTES, MAX_SECRETS, Quota, VersionState,
};
use vault::{Embedded, Expected, Vault, Versioned};

/// A driver that can be sealed. It yields before each operation, so that concurrent calls interleave.
struct Driver {
    inner: Embedded,
    sealed: AtomicBool,
}

impl Driver {
    async fn enter(&self) -> Result<&Embedded, vault::Error> {
        tokio::task::yield_now().await;
        if self.sealed.load(Ordering::SeqCst) { Err(vault::Error::Failed("sealed".into())) } else { Ok(&self.inner) }
    }
}

#[async_trait]
impl Vault for Driver {
    async fn get(&self, path: &str) -> Result<Option<Versioned>, vault::Error> {
        self.enter().await?.get(path).await
    }

    async fn put(&self, path: &str, value: &[u8], expected: Expected) -> Result<u64, vault::Error> {
        self.enter().await?.put(path, value, expected).await
    }

    async fn delete(&self, path: &str, expected: Expected) -> Result<bool, vault::Error> {
        self.enter().await?.delete(path, expected).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<String>, vault::Error> {
        self.enter().await?.list(prefix).await
    }
}

fn open() -> (ClusterVaults, Arc<Driver>) {
    let driver = Arc::new(Driver { inner: Embedded::new(Arc::new(store::Memory::default())), sealed: false.into() });
    (ClusterVaults::new(driver.clone()), driver)
}

fn data(value: impl Into<Vec<u8>>) -> Data {
    Data::from([("k".to_owned(), value.into().into())])
}

async fn versions(vaults: &ClusterVaults, path: &str) -> Vec<u64> {
    vaults.history("a", path).await.unwrap().iter().map(|info| info.version).collect()
}

#[tokio::test]
async fn ten_versions_are_retained_and_three_of_the_largest() {
    let (vaults, _) = open();
    let value_bytes = MAX_SECRET_BYTES / MAX_KEYS - 3;
    let largest: Data = (0..MAX_KEYS).map(|key| (format!("{key:03}"), vec![0xff; value_bytes].into())).collect();
    for number in 1..=12 {
        vaults.put("a", "small", data(number.to_string()), None).await.unwrap();
        vaults.put("a", "large", largest.clone(), None).await.unwrap();
    }
    assert_eq!(versions(&vaults, "small").await, Vec::from_iter(3..=12));
    assert_eq!(versions(&vaults, "large").await, [10, 11, 12]);
    assert_eq!(vaults.require("a", "small", Some(3)).await.unwrap().data["k"].expose(), b"3");
    assert!(vaults.get("a", "small", Some(2)).await.unwrap().is_none());
    for invalid in [data(vec![0; MAX_SECRET_BYTES]), Data::new(), Data::from([("a/b".to_owned(), vec![].into())])] {
        assert!(matches!(vaults.put("a", "small", invalid, None).await, Err(Error::Invalid(_))));
    }
}

#[tokio::test]
async fn destroy_erases_the_value_and_a_failed_change_alters_nothing() {
    let (vaults, driver) = open();
    for value in ["first-value", "second-value"] {
        vaults.put("a", "s", data(value), None).await.unwrap();
    }
    let mut changes = vaults.subscribe();
    assert!(matches!(vaults.destroy("a", "s", &[2, 3]).await, Err(Error::NotFound(_))));
    assert!(matches!(vaults.delete("a", "missing", &[]).await, Err(Error::NotFound(_))));
    assert!(changes.is_empty());
    vaults.destroy("a", "s", &[1]).await.unwrap();
    let change = changes.try_recv().unwrap();
    assert_eq!((change.cluster.as_str(), change.path.as_str()), ("a", "s"));
    let stored = driver.get("clusters/a/s").await.unwrap().unwrap().value;
    let stored = String::from_utf8_lossy(stored.expose());
    assert!(!stored.contains("first-value") && stored.contains("second-value"));
    vaults.delete("a", "s", &[1, 2]).await.unwrap();
    let states: Vec<_> = vaults.history("a", "s").await.unwrap().iter().map(|info| info.state).collect();
    assert_eq!(states, [VersionState::Destroyed, VersionState::Deleted]);
}

#[tokio::test]
async fn concurrent_writers_lose_no_version_and_cannot_exceed_the_limit() {
    let (vaults, _) = open();
    let puts = join_all((0..8).map(|_| vaults.put("a", "s", data("x"), None))).await;
    assert!(puts.iter().all(Result::is_ok));
    assert_eq!(versions(&vaults, "s").await, Vec::from_iter(1..=8));
    let checked = join_all((0..8).map(|_| vaults.put("a", "s", data("y"), Some(8)))).await;
    assert_eq!(checked.iter().filter(|put| put.is_ok()).count(), 1);

    let paths: Vec<String> = (0..MAX_SECRETS + 8).map(|number| format!("many/{number}")).collect();
    let created = join_all(paths.iter().map(|path| vaults.put("a", path, data("x"), None))).await;
    assert_eq!(created.iter().filter(|put| **put == Err(Error::TooManySecrets)).count(), 9);
    assert_eq!(vaults.list("a", "").await.unwrap().len(), MAX_SECRETS);
    vaults.put("a", "s", data("z"), None).await.unwrap();
    vaults.put("b", "s", data("z"), None).await.unwrap();
}

#[tokio::test]
async fn no_path_leaves_the_cluster() {
    let (vaults, driver) = open();
    driver.put("replicas/secret", b"server", Expected::Any).await.unwrap();
    vaults.put("ab", "dir/s", data("other"), None).await.unwrap();
    vaults.put("a", "own", data("own"), None).await.unwrap();
    let escapes = ["../ab/dir/s", "../../replicas/secret", "/own", "own/", "", "%2e%2e/ab", "a\\b", "own?version=1"];
    for (cluster, path) in escapes.map(|path| ("a", path)).into_iter().chain([("ab/dir", "s"), ("..", "s"), ("", "s")])
    {
        assert!(matches!(vaults.get(cluster, path, None).await, Err(Error::Invalid(_))), "{cluster} {path}");
        assert!(matches!(vaults.purge(cluster, path).await, Err(Error::Invalid(_))), "{cluster} {path}");
    }
    assert!(vaults.list("a", "../").await.unwrap().is_empty());
    assert!(vaults.delete_all("").await.is_err());
    vaults.delete_all("a").await.unwrap();
    assert_eq!(driver.list("").await.unwrap(), ["clusters/ab/dir/s", "replicas/secret"]);
}

#[tokio::test]
async fn an_import_is_validated_and_a_newer_format_is_left_untouched() {
    let (vaults, driver) = open();
    vaults.put("a", "s", data("value"), None).await.unwrap();
    let good = String::from_utf8(vaults.export("a").await.unwrap()[0].1.expose().to_vec()).unwrap();
    let newer = good.replace("\"format\":1", "\"format\":2");
    for bad in [
        newer.clone(),
        format!("{good}x"),
        good[..good.len() - 1].to_owned(),
        good.replace("\"k\"", "\"../k\""),
        good.replace("\"version\":1", "\"version\":0"),
        good.replace("\"version\":1", &format!("\"version\":{}", u64::MAX)),
        good.replace("active", "destroyed"),
        "{\"format\":1,\"versions\":[]}\n".to_owned(),
    ] {
        assert!(matches!(vaults.import("b", "s", bad.as_bytes()).await, Err(Error::Unreadable(_))), "{bad}");
    }
    vaults.import("b", "s", good.as_bytes()).await.unwrap();
    assert_eq!(vaults.history("b", "s").await, vaults.history("a", "s").await);

    driver.put("clusters/a/s", newer.as_bytes(), Expected::Any).await.unwrap();
    assert!(matches!(vaults.put("a", "s", data("x"), None).await, Err(Error::Unreadable(_))));
    assert_eq!(driver.get("clusters/a/s").await.unwrap().unwrap().value.expose(), newer.as_bytes());
}

#[tokio::test]
async fn a_sealed_driver_is_an_error_and_never_an_empty_result() {
    let (vaults, driver) = open();
    vaults.put("a", "s", data("value"), None).await.unwrap();
    driver.sealed.store(true, Ordering::SeqCst);
    for error in [
        vaults.get("a", "s", None).await.err(),
        vaults.history("a", "s").await.err(),
        vaults.list("a", "").await.err(),
        vaults.put("a", "s", data("x"), None).await.err(),
        vaults.copy_all("a", "b").await.err(),
        vaults.delete_all("a").await.err(),
    ] {
        assert!(matches!(error, Some(Error::Vault(_))), "{error:?}");
    }
    driver.sealed.store(false, Ordering::SeqCst);
    assert_eq!(versions(&vaults, "s").await, [1]);
}

/// Lets the clusters `a` and `b` hold 50,000 bytes together.
struct SharedQuota;

#[async_trait]
impl Quota for SharedQuota {
    async fn allowance(&self, cluster: &str) -> Result<Option<Allowance>, Error> {
        Ok((cluster != "unlimited").then(|| Allowance::new("owner".into(), vec!["a".into(), "b".into()], 50_000)))
    }
}

#[tokio::test]
async fn an_owners_vaults_share_a_quota() {
    let (unmetered, driver) = open();
    let value = || data(vec![b'x'; 15_000]);
    unmetered.put("b", "old", value(), None).await.unwrap();
    let vaults = ClusterVaults::with_quota(driver, Arc::new(SharedQuota));
    let paths: Vec<String> = (0..8).map(|number| format!("s{number}")).collect();
    let results = join_all(paths.iter().map(|path| vaults.put("a", path, value(), None))).await;
    let refused = results.iter().filter(|result| matches!(result, Err(Error::QuotaExceeded { .. }))).count();
    assert_eq!((vaults.list("a", "").await.unwrap().len(), refused), (2, 6));
    assert!(matches!(vaults.copy_all("b", "staged").await, Err(Error::QuotaExceeded { .. })));
    vaults.put("unlimited", "s", value(), None).await.unwrap();

    vaults.delete("b", "old", &[]).await.unwrap();
    vaults.purge("b", "old").await.unwrap();
    vaults.put("a", "new", value(), None).await.unwrap();
}
