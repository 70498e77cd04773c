//! A CRD's accepted names cannot move its objects to the keys of another cluster or kind.

use crate::support::*;
use bytes::Bytes;
use serde_json::{Value, json};
use store::{KeyRange, RangeOptions, Store as _};

const CRD: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/things.rbac.authorization.k8s.io";
const CRD_KEY: &str = "r/apiextensions.k8s.io/customresourcedefinitions/a/_/things.rbac.authorization.k8s.io";
const THINGS: &str = "/apis/rbac.authorization.k8s.io/v1/things";
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";

fn crd() -> Value {
    thing_crd("rbac.authorization.k8s.io")
}

fn thing(name: &str) -> Value {
    json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Thing", "metadata": {"name": name}})
}

async fn stored(harness: &Harness, key: &str) -> Option<Bytes> {
    harness.store.get(key.as_bytes(), None).await.unwrap().map(|entry| entry.value)
}

/// Changes the stored CRD as a status patch did in earlier releases.
async fn forge_stored_plural(harness: &Harness, plural: &str) {
    let value = stored(harness, CRD_KEY).await.unwrap();
    let json_offset = u32::from_be_bytes(value[5..9].try_into().unwrap()) as usize;
    let (mut header, json) = (value[..json_offset].to_vec(), std::str::from_utf8(&value[json_offset..]).unwrap());
    // The header ends in the CRD's digest, which depends on the accepted names.
    *header.last_mut().unwrap() = b'x';
    let (before, after) = json.rsplit_once(r#""plural":"things""#).unwrap();
    harness.put_raw(CRD_KEY, [header, format!(r#"{before}"plural":"{plural}"{after}"#).into_bytes()].concat()).await;
}

#[tokio::test]
async fn clients_cannot_write_the_accepted_names() {
    let harness = Harness::new().await;
    let created = harness.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    for (index, plural) in ["clusterrolebindings/root/_", "clusterrolebindings", "others", ""].iter().enumerate() {
        let patch = json!({"status": {"acceptedNames": {"plural": plural}, "conditions": []}});
        harness.patch("a", &format!("{CRD}/status"), "merge", patch).await;
        let current = harness.call("a", &format!("get {CRD}"), Value::Null).await.expect(200);
        assert_eq!(current["status"], created["status"], "{plural}");
        harness.call("a", &format!("create {THINGS}"), thing(&format!("x{index}"))).await.expect(201);
    }
    let range = KeyRange::prefix("r/rbac.authorization.k8s.io/");
    let entries = harness.store.range(&range, RangeOptions::default()).await.unwrap().entries;
    assert_eq!(entries.len(), 4);
    assert!(entries.iter().all(|entry| entry.key.starts_with(b"r/rbac.authorization.k8s.io/things/a/_/")));
    assert_eq!(harness.registry.find_forged_objects().await.unwrap(), [""; 0]);
}

#[tokio::test]
async fn what_an_earlier_release_accepted_is_reported_and_kept_but_not_served() {
    const FORGED_KEY: &str = "r/rbac.authorization.k8s.io/clusterrolebindings/root/_/a/_/forged";
    let harness = Harness::new().await;
    harness.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    harness.call("a", &format!("create {THINGS}"), thing("forged")).await.expect(201);
    forge_stored_plural(&harness, "clusterrolebindings/root/_").await;
    let object = stored(&harness, "r/rbac.authorization.k8s.io/things/a/_/forged").await.unwrap();
    harness.put_raw(FORGED_KEY, object).await;

    harness.call("a", &format!("create {THINGS}"), thing("more")).await.expect_error(404, "NotFound");
    for cluster in ["root", "*"] {
        let bindings = harness.call(cluster, &format!("list {BINDINGS}"), Value::Null).await.expect(200);
        assert!(!names(&bindings).contains(&"forged".to_owned()), "{cluster}");
    }
    for _ in 0..2 {
        let findings = harness.registry.find_forged_objects().await.unwrap();
        let [crd, object] = &findings[..] else { panic!("{findings:?}") };
        assert!(crd.contains(r#""things.rbac.authorization.k8s.io" in the logical cluster "a""#), "{crd}");
        assert!(object.contains(r#""a" stored an object in the logical cluster "root""#), "{object}");
        assert!(object.contains(FORGED_KEY), "{object}");
    }
    assert!(stored(&harness, FORGED_KEY).await.is_some());
    harness.call("a", &format!("delete {CRD}"), Value::Null).await.expect(200);
}

#[tokio::test]
async fn a_purge_ignores_a_recorded_prefix_of_another_cluster() {
    let harness = Harness::new().await;
    harness.call("b", &format!("create {CRDS}"), crd()).await.expect(201);
    harness.call("b", &format!("create {THINGS}"), thing("kept")).await.expect(201);
    let prefix = "r/rbac.authorization.k8s.io/things/b/";
    harness.put_raw(&format!("tenancy/lc/a/kinds/{prefix}"), json!(prefix).to_string()).await;
    harness.registry.purge_logical_cluster("a").await.unwrap();
    harness.call("b", &format!("get {THINGS}/kept"), Value::Null).await.expect(200);
}
