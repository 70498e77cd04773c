//! ResourceQuotas: never exceeded, and always up to date.

use crate::support::*;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use store::{KeyRange, RangeOptions, Store as _};

const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";

async fn bound(h: &Harness, name: &str, hard: Value) -> Value {
    let quota = json!({"metadata": {"name": name}, "spec": {"hard": hard}, "status": {"used": {"pods": "77"}}});
    h.call("a", &format!("create {QUOTAS}"), quota).await.expect(201)
}

async fn used(h: &Harness, name: &str) -> Value {
    h.call("a", &format!("get {QUOTAS}/{name}"), Value::Null).await.expect(200)["status"]["used"].clone()
}

fn asking(name: &str, cpu: &str) -> Value {
    let mut pod = pod(name);
    pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": cpu}});
    pod
}

#[tokio::test]
async fn usage_follows_every_write_at_once() {
    let h = Harness::new().await;
    h.call("a", &format!("create {PODS}"), asking("before", "100m")).await.expect(201);
    let hard =
        json!({"pods": "3", "requests.cpu": "1", "count/pods": "9", "count/configmaps": "9", "resourcequotas": "2"});
    let quota = bound(&h, "q", hard.clone()).await;
    assert_eq!(quota["status"]["hard"], hard);
    // One ConfigMap is there from birth.
    let at_first =
        json!({"pods": "1", "requests.cpu": "100m", "count/pods": "1", "count/configmaps": "1", "resourcequotas": "1"});
    assert_eq!(quota["status"]["used"], at_first);

    h.call("a", &format!("create {PODS}"), asking("x", "500m")).await.expect(201);
    h.call("a", &format!("create {MAPS}"), config_map("m")).await.expect(201);
    assert_eq!(used(&h, "q").await["requests.cpu"], "600m");
    assert_eq!(used(&h, "q").await["count/configmaps"], "2");
    let refused = h.call("a", &format!("create {PODS}"), asking("y", "500m")).await.refused(403, "Forbidden");
    assert_eq!(
        refused,
        "pods \"y\" is forbidden: exceeded quota: q, requested: requests.cpu=500m, used: requests.cpu=600m, \
         limited: requests.cpu=1"
    );
    let silent = h.call("a", &format!("create {PODS}"), pod("y")).await.refused(403, "Forbidden");
    assert!(silent.ends_with("failed quota: q: must specify requests.cpu for: c"), "{silent}");
    h.call("a", &format!("create {PODS}?dryRun=All"), asking("y", "500m")).await.refused(403, "Forbidden");
    h.call("a", &format!("create {PODS}?dryRun=All"), asking("y", "100m")).await.expect(201);

    // A Pod that has ended takes its place in storage only.
    let ended = json!({"status": {"phase": "Succeeded"}});
    h.patch("a", &format!("{PODS}/x/status"), "merge", ended).await.expect(200);
    let expected =
        json!({"pods": "1", "requests.cpu": "100m", "count/pods": "2", "count/configmaps": "2", "resourcequotas": "1"});
    assert_eq!(used(&h, "q").await, expected);
    for name in ["x", "before"] {
        h.call("a", &format!("delete {PODS}/{name}"), Value::Null).await.expect(200);
    }
    h.call("a", &format!("delete {MAPS}/m"), Value::Null).await.expect(200);
    let nothing =
        json!({"pods": "0", "requests.cpu": "0", "count/pods": "0", "count/configmaps": "1", "resourcequotas": "1"});
    assert_eq!(used(&h, "q").await, nothing);
}

#[tokio::test]
async fn nobody_says_what_is_used_but_the_server() {
    let h = Harness::new().await;
    h.call("a", &format!("create {PODS}"), pod("x")).await.expect(201);
    bound(&h, "q", json!({"pods": "3"})).await;
    let lie = json!({"status": {"hard": {"pods": "99"}, "used": {"pods": "0"}}});
    h.patch("a", &format!("{QUOTAS}/q/status"), "merge", lie).await.expect(200);
    assert_eq!(used(&h, "q").await, json!({"pods": "1"}));
    let other = json!({"spec": {"hard": {"pods": null, "count/pods": "5", "secrets": "1"}}});
    let changed = h.patch("a", &format!("{QUOTAS}/q"), "merge", other).await.expect(200);
    assert_eq!(
        changed["status"],
        json!({"hard": changed["spec"]["hard"], "used": {"count/pods": "1", "secrets": "0"}})
    );
}

#[tokio::test]
async fn claims_take_storage_when_they_grow() {
    let h = Harness::new().await;
    let class = json!({
        "metadata": {"name": "fast", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "example.com/disk", "allowVolumeExpansion": true,
    });
    h.call("a", "create /apis/storage.k8s.io/v1/storageclasses", class).await.expect(201);
    let by_class = "fast.storageclass.storage.k8s.io/requests.storage";
    bound(&h, "q", json!({"requests.storage": "3Gi", by_class: "3Gi"})).await;
    let claim = json!({
        "metadata": {"name": "c"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    });
    let claim = h.call("a", &format!("create {CLAIMS}"), claim).await.expect(201);
    assert_eq!(claim["spec"]["storageClassName"], "fast");
    let size = |size: &str| json!({"spec": {"resources": {"requests": {"storage": size}}}});
    let early = h.patch("a", &format!("{CLAIMS}/c"), "merge", size("2Gi")).await;
    assert_eq!(early.code, 422, "it is not bound: {}", early.body);
    h.patch("a", &format!("{CLAIMS}/c/status"), "merge", json!({"status": {"phase": "Bound"}})).await.expect(200);
    h.patch("a", &format!("{CLAIMS}/c"), "merge", size("2Gi")).await.expect(200);
    assert_eq!(used(&h, "q").await, json!({"requests.storage": "2Gi", by_class: "2Gi"}));
    let why = h.patch("a", &format!("{CLAIMS}/c"), "merge", size("4Gi")).await.refused(403, "Forbidden");
    assert!(why.contains("exceeded quota: q, requested: fast.storageclass"), "{why}");
}

async fn ledgers(h: &Harness) -> usize {
    h.disk.range(&KeyRange::prefix("quota/"), RangeOptions::default()).await.unwrap().entries.len()
}

#[tokio::test]
async fn without_quotas_nothing_is_kept() {
    let h = Harness::new().await;
    h.call("a", &format!("create {PODS}"), pod("x")).await.expect(201);
    assert_eq!(ledgers(&h).await, 0);
    bound(&h, "q", json!({"pods": "1", "resourcequotas": "2"})).await;
    bound(&h, "r", json!({"pods": "1"})).await;
    assert_eq!(used(&h, "q").await, json!({"pods": "1", "resourcequotas": "2"}));
    assert_eq!(ledgers(&h).await, 1);
    for name in ["r", "q"] {
        h.call("a", &format!("delete {QUOTAS}/{name}"), Value::Null).await.expect(200);
    }
    assert_eq!(ledgers(&h).await, 0);
    h.call("a", &format!("create {PODS}"), pod("y")).await.expect(201);
    bound(&h, "q", json!({"pods": "1"})).await;
    h.registry.purge_logical_cluster("a").await.unwrap();
    assert_eq!(ledgers(&h).await, 0);
}

/// How many of many creates at once are let in, and that all others are told why.
async fn crowd(h: &Arc<Harness>, pods: usize) -> usize {
    let creates = (0..pods).map(|number| {
        let h = Arc::clone(h);
        tokio::spawn(async move { h.call("a", &format!("create {PODS}"), pod(&format!("p{number}"))).await })
    });
    let mut created = 0;
    for create in creates.collect::<Vec<_>>() {
        let answer = create.await.unwrap();
        if answer.code == 201 {
            created += 1;
        } else {
            let why = answer.refused(403, "Forbidden");
            assert!(why.contains("exceeded quota: q, requested: pods=1, used: pods="), "{why}");
        }
    }
    created
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn many_at_once_never_exceed_a_quota() {
    let h = Arc::new(Harness::new().await);
    bound(&h, "q", json!({"pods": "25"})).await;
    assert_eq!(crowd(&h, 200).await, 25);
    assert_eq!(used(&h, "q").await, json!({"pods": "25"}));
    let all = h.call("a", &format!("list {PODS}"), Value::Null).await.expect(200);
    let deletes = names(&all).into_iter().map(|name| {
        let h = Arc::clone(&h);
        tokio::spawn(async move { h.call("a", &format!("delete {PODS}/{name}"), Value::Null).await.expect(200) })
    });
    for delete in deletes.collect::<Vec<_>>() {
        delete.await.unwrap();
    }
    assert_eq!(used(&h, "q").await, json!({"pods": "0"}));
}

/// Creates Pods at a steady pace, some at a time, until told that it is enough; returns how many.
async fn stream(h: &Arc<Harness>, prefix: &str, enough: &Arc<AtomicBool>) -> usize {
    let writers = (0..16).map(|writer| {
        let (h, enough, prefix) = (Arc::clone(h), Arc::clone(enough), prefix.to_owned());
        tokio::spawn(async move {
            let mut created = 0;
            while !enough.load(Ordering::SeqCst) {
                let pod = pod(&format!("{prefix}-{writer}-{created}"));
                h.call("a", &format!("create {PODS}"), pod).await.expect(201);
                created += 1;
            }
            created
        })
    });
    let mut created = 0;
    for writer in writers.collect::<Vec<_>>() {
        created += writer.await.unwrap();
    }
    created
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_quota_changes_and_goes_while_others_write() {
    let h = Arc::new(Harness::new().await);
    h.disk.set_slow(true);
    bound(&h, "q", json!({"pods": "1000000"})).await;
    let changes = async |enough: Arc<AtomicBool>| {
        for number in 0..5 {
            let label = json!({"metadata": {"labels": {"n": number.to_string()}}});
            h.patch("a", &format!("{QUOTAS}/q"), "merge", label).await.expect(200);
            let hard = json!({"spec": {"hard": {"pods": format!("{}", 900_000 + number)}}});
            h.patch("a", &format!("{QUOTAS}/q"), "merge", hard).await.expect(200);
        }
        enough.store(true, Ordering::SeqCst);
    };
    let enough = Arc::default();
    let (created, ()) = tokio::join!(stream(&h, "a", &enough), changes(Arc::clone(&enough)));
    assert_eq!(used(&h, "q").await, json!({"pods": created.to_string()}));
    let end = async |enough: Arc<AtomicBool>| {
        h.call("a", &format!("delete {QUOTAS}/q"), Value::Null).await.expect(200);
        enough.store(true, Ordering::SeqCst);
    };
    let enough = Arc::default();
    tokio::join!(stream(&h, "b", &enough), end(Arc::clone(&enough)));
    assert_eq!(ledgers(&h).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_quota_that_comes_in_between_counts_right() {
    for round in 0..20 {
        let h = Arc::new(Harness::new().await);
        let quota = {
            let h = Arc::clone(&h);
            tokio::spawn(async move {
                for _ in 0..round {
                    tokio::task::yield_now().await;
                }
                bound(&h, "q", json!({"pods": "1000"})).await;
            })
        };
        assert_eq!(crowd(&h, 50).await, 50);
        quota.await.unwrap();
        assert_eq!(used(&h, "q").await, json!({"pods": "50"}), "round {round}");
    }
}
