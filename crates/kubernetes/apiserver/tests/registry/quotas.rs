//! ResourceQuota enforcement and usage tracking.
//!
//! Unlike in Kubernetes, usage is updated in the transaction of each write. A namespace with quotas has a *ledger*, a
//! store key that serializes those writes.

use crate::support::*;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use store::{KeyRange, RangeOptions, Store as _};

const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";

/// Creates a quota with a false `status.used`, which the server should ignore.
async fn create_quota(harness: &Harness, name: &str, hard: Value) -> Value {
    let quota = json!({"metadata": {"name": name}, "spec": {"hard": hard}, "status": {"used": {"pods": "77"}}});
    harness.call("a", &format!("create {QUOTAS}"), quota).await.expect(201)
}

async fn quota_usage(harness: &Harness, name: &str) -> Value {
    harness.call("a", &format!("get {QUOTAS}/{name}"), Value::Null).await.expect(200)["status"]["used"].clone()
}

fn pod_requesting(name: &str, cpu: &str) -> Value {
    let mut pod = pod(name);
    pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": cpu}});
    pod
}

#[tokio::test]
async fn usage_is_updated_with_every_write() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {PODS}"), pod_requesting("before", "100m")).await.expect(201);
    let hard =
        json!({"pods": "3", "requests.cpu": "1", "count/pods": "9", "count/configmaps": "9", "resourcequotas": "2"});
    let quota = create_quota(&harness, "q", hard.clone()).await;
    assert_eq!(quota["status"]["hard"], hard);
    // The namespace already contains the ConfigMap `kube-root-ca.crt`.
    let initial =
        json!({"pods": "1", "requests.cpu": "100m", "count/pods": "1", "count/configmaps": "1", "resourcequotas": "1"});
    assert_eq!(quota["status"]["used"], initial);

    harness.call("a", &format!("create {PODS}"), pod_requesting("x", "500m")).await.expect(201);
    harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("m")).await.expect(201);
    assert_eq!(quota_usage(&harness, "q").await["requests.cpu"], "600m");
    assert_eq!(quota_usage(&harness, "q").await["count/configmaps"], "2");
    let rejected =
        harness.call("a", &format!("create {PODS}"), pod_requesting("y", "500m")).await.expect_error(403, "Forbidden");
    assert_eq!(
        rejected,
        "pods \"y\" is forbidden: exceeded quota: q, requested: requests.cpu=500m, used: requests.cpu=600m, \
         limited: requests.cpu=1"
    );
    let unspecified = harness.call("a", &format!("create {PODS}"), pod("y")).await.expect_error(403, "Forbidden");
    assert!(unspecified.ends_with("failed quota: q: must specify requests.cpu for: c"), "{unspecified}");
    harness
        .call("a", &format!("create {PODS}?dryRun=All"), pod_requesting("y", "500m"))
        .await
        .expect_error(403, "Forbidden");
    harness.call("a", &format!("create {PODS}?dryRun=All"), pod_requesting("y", "100m")).await.expect(201);

    // A finished Pod counts only toward `count/pods`.
    let succeeded = json!({"status": {"phase": "Succeeded"}});
    harness.patch("a", &format!("{PODS}/x/status"), "merge", succeeded).await.expect(200);
    let expected =
        json!({"pods": "1", "requests.cpu": "100m", "count/pods": "2", "count/configmaps": "2", "resourcequotas": "1"});
    assert_eq!(quota_usage(&harness, "q").await, expected);
    for name in ["x", "before"] {
        harness.call("a", &format!("delete {PODS}/{name}"), Value::Null).await.expect(200);
    }
    harness.call("a", &format!("delete {CONFIG_MAPS}/m"), Value::Null).await.expect(200);
    let usage_after_deletes =
        json!({"pods": "0", "requests.cpu": "0", "count/pods": "0", "count/configmaps": "1", "resourcequotas": "1"});
    assert_eq!(quota_usage(&harness, "q").await, usage_after_deletes);
}

#[tokio::test]
async fn clients_cannot_set_usage() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {PODS}"), pod("x")).await.expect(201);
    create_quota(&harness, "q", json!({"pods": "3"})).await;
    let forged = json!({"status": {"hard": {"pods": "99"}, "used": {"pods": "0"}}});
    harness.patch("a", &format!("{QUOTAS}/q/status"), "merge", forged).await.expect(200);
    assert_eq!(quota_usage(&harness, "q").await, json!({"pods": "1"}));
    let new_limits = json!({"spec": {"hard": {"pods": null, "count/pods": "5", "secrets": "1"}}});
    let changed = harness.patch("a", &format!("{QUOTAS}/q"), "merge", new_limits).await.expect(200);
    assert_eq!(
        changed["status"],
        json!({"hard": changed["spec"]["hard"], "used": {"count/pods": "1", "secrets": "0"}})
    );
}

#[tokio::test]
async fn claim_expansion_is_charged() {
    let harness = Harness::new().await;
    let class = json!({
        "metadata": {"name": "fast", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "example.com/disk", "allowVolumeExpansion": true,
    });
    harness.call("a", "create /apis/storage.k8s.io/v1/storageclasses", class).await.expect(201);
    let class_storage_key = "fast.storageclass.storage.k8s.io/requests.storage";
    create_quota(&harness, "q", json!({"requests.storage": "3Gi", class_storage_key: "3Gi"})).await;
    let claim = json!({
        "metadata": {"name": "c"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    });
    let claim = harness.call("a", &format!("create {CLAIMS}"), claim).await.expect(201);
    assert_eq!(claim["spec"]["storageClassName"], "fast");
    let size = |size: &str| json!({"spec": {"resources": {"requests": {"storage": size}}}});
    let before_binding = harness.patch("a", &format!("{CLAIMS}/c"), "merge", size("2Gi")).await;
    assert_eq!(before_binding.code, 422, "it is not bound: {}", before_binding.body);
    harness.patch("a", &format!("{CLAIMS}/c/status"), "merge", json!({"status": {"phase": "Bound"}})).await.expect(200);
    harness.patch("a", &format!("{CLAIMS}/c"), "merge", size("2Gi")).await.expect(200);
    assert_eq!(quota_usage(&harness, "q").await, json!({"requests.storage": "2Gi", class_storage_key: "2Gi"}));
    let error_text =
        harness.patch("a", &format!("{CLAIMS}/c"), "merge", size("4Gi")).await.expect_error(403, "Forbidden");
    assert!(error_text.contains("exceeded quota: q, requested: fast.storageclass"), "{error_text}");
}

async fn count_ledgers(harness: &Harness) -> usize {
    harness.store.range(&KeyRange::prefix("quota/"), RangeOptions::default()).await.unwrap().entries.len()
}

#[tokio::test]
async fn no_ledger_is_stored_without_quotas() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {PODS}"), pod("x")).await.expect(201);
    assert_eq!(count_ledgers(&harness).await, 0);
    create_quota(&harness, "q", json!({"pods": "1", "resourcequotas": "2"})).await;
    create_quota(&harness, "r", json!({"pods": "1"})).await;
    assert_eq!(quota_usage(&harness, "q").await, json!({"pods": "1", "resourcequotas": "2"}));
    assert_eq!(count_ledgers(&harness).await, 1);
    for name in ["r", "q"] {
        harness.call("a", &format!("delete {QUOTAS}/{name}"), Value::Null).await.expect(200);
    }
    assert_eq!(count_ledgers(&harness).await, 0);
    harness.call("a", &format!("create {PODS}"), pod("y")).await.expect(201);
    create_quota(&harness, "q", json!({"pods": "1"})).await;
    harness.registry.purge_logical_cluster("a").await.unwrap();
    assert_eq!(count_ledgers(&harness).await, 0);
}

/// Creates Pods concurrently and returns the number admitted. The others must fail with a quota error.
async fn create_concurrently(harness: &Arc<Harness>, pods: usize) -> usize {
    let creates = (0..pods).map(|number| {
        let harness = Arc::clone(harness);
        tokio::spawn(async move { harness.call("a", &format!("create {PODS}"), pod(&format!("p{number}"))).await })
    });
    let mut created = 0;
    for create in creates.collect::<Vec<_>>() {
        let response = create.await.unwrap();
        if response.code == 201 {
            created += 1;
        } else {
            let error_text = response.expect_error(403, "Forbidden");
            assert!(error_text.contains("exceeded quota: q, requested: pods=1, used: pods="), "{error_text}");
        }
    }
    created
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_creates_never_exceed_a_quota() {
    let harness = Arc::new(Harness::new().await);
    create_quota(&harness, "q", json!({"pods": "25"})).await;
    assert_eq!(create_concurrently(&harness, 200).await, 25);
    assert_eq!(quota_usage(&harness, "q").await, json!({"pods": "25"}));
    let all = harness.call("a", &format!("list {PODS}"), Value::Null).await.expect(200);
    let deletes = names(&all).into_iter().map(|name| {
        let harness = Arc::clone(&harness);
        tokio::spawn(async move { harness.call("a", &format!("delete {PODS}/{name}"), Value::Null).await.expect(200) })
    });
    for delete in deletes.collect::<Vec<_>>() {
        delete.await.unwrap();
    }
    assert_eq!(quota_usage(&harness, "q").await, json!({"pods": "0"}));
}

/// Creates Pods from several tasks until `stop` is set. Returns the number created.
async fn create_until(harness: &Arc<Harness>, prefix: &str, stop: &Arc<AtomicBool>) -> usize {
    let writers = (0..16).map(|writer| {
        let (harness, stop, prefix) = (Arc::clone(harness), Arc::clone(stop), prefix.to_owned());
        tokio::spawn(async move {
            let mut created = 0;
            while !stop.load(Ordering::SeqCst) {
                let pod = pod(&format!("{prefix}-{writer}-{created}"));
                harness.call("a", &format!("create {PODS}"), pod).await.expect(201);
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
async fn quota_is_updated_and_deleted_during_writes() {
    let harness = Arc::new(Harness::new().await);
    harness.store.set_slow(true);
    create_quota(&harness, "q", json!({"pods": "1000000"})).await;
    let changes = async |stop: Arc<AtomicBool>| {
        for number in 0..5 {
            let label = json!({"metadata": {"labels": {"n": number.to_string()}}});
            harness.patch("a", &format!("{QUOTAS}/q"), "merge", label).await.expect(200);
            let hard = json!({"spec": {"hard": {"pods": format!("{}", 900_000 + number)}}});
            harness.patch("a", &format!("{QUOTAS}/q"), "merge", hard).await.expect(200);
        }
        stop.store(true, Ordering::SeqCst);
    };
    let stop = Arc::default();
    let (created, ()) = tokio::join!(create_until(&harness, "a", &stop), changes(Arc::clone(&stop)));
    assert_eq!(quota_usage(&harness, "q").await, json!({"pods": created.to_string()}));
    let delete_quota = async |stop: Arc<AtomicBool>| {
        harness.call("a", &format!("delete {QUOTAS}/q"), Value::Null).await.expect(200);
        stop.store(true, Ordering::SeqCst);
    };
    let stop = Arc::default();
    tokio::join!(create_until(&harness, "b", &stop), delete_quota(Arc::clone(&stop)));
    assert_eq!(count_ledgers(&harness).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn quota_created_during_writes_counts_correctly() {
    for round in 0..20 {
        let harness = Arc::new(Harness::new().await);
        let quota = {
            let harness = Arc::clone(&harness);
            tokio::spawn(async move {
                for _ in 0..round {
                    tokio::task::yield_now().await;
                }
                create_quota(&harness, "q", json!({"pods": "1000"})).await;
            })
        };
        assert_eq!(create_concurrently(&harness, 50).await, 50);
        quota.await.unwrap();
        assert_eq!(quota_usage(&harness, "q").await, json!({"pods": "50"}), "round {round}");
    }
}
