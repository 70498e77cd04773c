//! The record of a private cluster, which earlier releases must not decode, and the settings of a new copy.

use crate::support::*;
use api::access::{AccessMode, MODE_ANNOTATION, RULES_ANNOTATION};
use apiserver::registry::LogicalClusterKind;
use serde::Deserialize;
use serde_json::{Value, json};

const CLUSTERS: &str = "/apis/socialweb.computer/v1alpha1/clusters";
const CRON_JOBS: &str = "/apis/batch/v1/namespaces/default/cronjobs";

/// The values of a record's `kind` that the releases up to 0.1.4 know.
#[derive(Deserialize)]
enum ReleasedKind {
    Workspace,
    Cluster,
}

async fn opens_in_earlier_release(harness: &Harness, cluster: &Value) -> bool {
    let name = cluster["status"]["logicalCluster"].as_str().unwrap();
    assert_eq!(harness.registry.logical_cluster(name).await.unwrap().unwrap().kind, LogicalClusterKind::Cluster);
    let record: Value = serde_json::from_slice(&harness.store_content().await[&format!("lc/{name}")]).unwrap();
    ReleasedKind::deserialize(&record["kind"]).is_ok()
}

#[tokio::test]
async fn an_earlier_release_cannot_open_a_cluster_while_it_is_private() {
    let harness = Harness::new().await;
    let path = format!("{CLUSTERS}/shop");
    let private = json!({"metadata": {"name": "shop", "annotations": {MODE_ANNOTATION: "private"}}, "spec": {}});
    let checked = harness.call("root", &format!("create {CLUSTERS}?dryRun=All"), private.clone()).await.expect(201);
    assert_eq!(checked["metadata"]["annotations"][RULES_ANNOTATION], "{}");
    let created = harness.call("root", &format!("create {CLUSTERS}"), private).await.expect(201);
    assert!(!opens_in_earlier_release(&harness, &created).await);
    for (annotations, opens) in
        [(Value::Null, false), (json!({MODE_ANNOTATION: "public"}), true), (json!({MODE_ANNOTATION: "private"}), false)]
    {
        let patch = json!({"metadata": {"annotations": annotations}});
        let updated = harness.patch("root", &path, "merge", patch).await.expect(200);
        assert_eq!(AccessMode::of_object(&updated) == AccessMode::Public, opens);
        assert_eq!(opens_in_earlier_release(&harness, &updated).await, opens);
    }
}

#[tokio::test]
async fn the_record_repeats_the_outbound_setting_whatever_the_access() {
    let harness = Harness::new().await;
    let path = format!("{CLUSTERS}/shop");
    let annotations = json!({api::outbound::ANNOTATION: "block"});
    let blocked = json!({"metadata": {"name": "shop", "annotations": annotations}, "spec": {}});
    let created = harness.call("root", &format!("create {CLUSTERS}"), blocked).await.expect(201);
    let name = created["status"]["logicalCluster"].as_str().unwrap();
    for (annotations, is_blocked) in [
        (Value::Null, true),
        (json!({MODE_ANNOTATION: "private"}), true),
        (json!({MODE_ANNOTATION: "public"}), true),
        (json!({api::outbound::ANNOTATION: "allow"}), false),
    ] {
        let patch = json!({"metadata": {"annotations": annotations}});
        let updated = harness.patch("root", &path, "merge", patch).await.expect(200);
        assert_eq!(harness.registry.logical_cluster(name).await.unwrap().unwrap().blocks_outbound, is_blocked);
        assert_eq!(opens_in_earlier_release(&harness, &updated).await, !is_blocked);
    }
}

#[tokio::test]
async fn a_copy_is_private_and_has_suspended_cron_jobs_from_its_first_moment() {
    let harness = Harness::new().await;
    let template = json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "a", "image": "a"}]}});
    let spec = json!({"schedule": "* * * * *", "jobTemplate": {"spec": {"template": template}}});
    let cron_job = json!({"metadata": {"name": "mail"}, "spec": spec});
    harness.call("a", &format!("create {CRON_JOBS}"), cron_job).await.expect(201);
    let source = harness.registry.read_cluster("a").await.unwrap();
    let mut copy = harness.registry.new_cluster("root", "copy", json!({}), source.base_uid()).await.unwrap();
    let name = copy.logical_cluster().to_owned();
    copy.set_access_mode(AccessMode::Private);
    copy.suspend_cron_jobs();
    copy.set_content(source);
    let published = copy.stage().await.unwrap().publish().await.unwrap();
    assert_eq!(AccessMode::of_object(&published), AccessMode::Private);
    assert!(!opens_in_earlier_release(&harness, &published).await);
    let source = harness.registry.read_cluster(&name).await.unwrap();
    let mut second = harness.registry.new_cluster("root", "second", json!({}), source.base_uid()).await.unwrap();
    let second_name = second.logical_cluster().to_owned();
    second.resume_cron_jobs();
    second.set_content(source);
    second.stage().await.unwrap().publish().await.unwrap();
    for (cluster, is_suspended) in [("a", false), (name.as_str(), true), (second_name.as_str(), false)] {
        let cron_job = harness.call(cluster, &format!("get {CRON_JOBS}/mail"), Value::Null).await.expect(200);
        assert_eq!(cron_job["spec"]["suspend"] == true, is_suspended, "{cluster}");
    }
}
