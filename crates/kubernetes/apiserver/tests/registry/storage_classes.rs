//! The built-in StorageClass, and the warning about volumes that live on a node.

use crate::support::Harness;
use serde_json::{Value, json};

const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";

async fn class_of_new_claim(harness: &Harness, name: &str) -> Value {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let claim = json!({"metadata": {"name": name}, "spec": spec});
    harness.call("a", &format!("create {CLAIMS}"), claim).await.expect(201)["spec"]["storageClassName"].take()
}

#[tokio::test]
async fn claims_default_to_the_built_in_class_and_can_grow() {
    let harness = Harness::new().await;
    assert_eq!(class_of_new_claim(&harness, "c").await, "standard");
    harness.patch("a", &format!("{CLAIMS}/c/status"), "merge", json!({"status": {"phase": "Bound"}})).await.expect(200);
    let larger = json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}});
    harness.patch("a", &format!("{CLAIMS}/c"), "merge", larger).await.expect(200);
    harness.call("a", &format!("delete {CLASSES}/standard"), Value::Null).await.expect(200);
    assert_eq!(class_of_new_claim(&harness, "d").await, Value::Null);
}

#[tokio::test]
async fn user_defined_default_class_takes_precedence() {
    let harness = Harness::new().await;
    // This class may be created in the same second as the built-in one. Its name sorts later, so a tie-break by name
    // would not select it.
    let class = json!({
        "metadata": {"name": "zonal", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "example.com/disk",
    });
    harness.call("a", &format!("create {CLASSES}"), class).await.expect(201);
    assert_eq!(class_of_new_claim(&harness, "c").await, "zonal");
}

#[tokio::test]
async fn volumes_on_a_node_get_a_warning() {
    let harness = Harness::new().await;
    let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]});
    for (source, fields, warning_count) in [
        ("hostPath", json!({"path": "/data"}), 1),
        ("local", json!({"path": "/data"}), 1),
        ("nfs", json!({"path": "/data", "server": "nfs.example.com"}), 0),
    ] {
        let volume = json!({"metadata": {"name": source.to_lowercase()}, "spec": {
            "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], source: fields,
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        }});
        let created = harness.call("a", "create /api/v1/persistentvolumes", volume).await;
        assert_eq!((created.code, created.warnings.len()), (201, warning_count), "{source}: {}", created.body);
        assert!(created.warnings.iter().all(|warning| warning.contains("lost when its node is released")));
    }
}
