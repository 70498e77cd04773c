//! Tests for scheduling Pods that use PersistentVolumeClaims.
//!
//! Every snapshot has the nodes `n1` and `n2`. `placement` returns the selected node's name or the scheduling error. A
//! "disk" is a volume from the built-in provisioner, which attaches to one node at a time.

use super::super::tests::{node, placement, pod, pod_with_app_label};
use super::*;
use serde_json::{Value, json};

fn claim(name: &str, size: &str, overrides: Value) -> Arc<PersistentVolumeClaim> {
    let mut claim = json!({
        "metadata": {"name": name, "namespace": "default", "uid": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "delayed",
            "resources": {"requests": {"storage": size}}},
        "status": {"phase": "Pending"},
    });
    for (section, fields) in overrides.as_object().unwrap() {
        for (field, value) in fields.as_object().unwrap() {
            claim[section][field] = value.clone();
        }
    }
    Arc::new(test_support::from_value(claim).unwrap())
}

fn bound_claim(name: &str, volume: &str) -> Arc<PersistentVolumeClaim> {
    let metadata = json!({"annotations": {"pv.kubernetes.io/bind-completed": "yes"}});
    claim(name, "1Gi", json!({"metadata": metadata, "spec": {"volumeName": volume}, "status": {"phase": "Bound"}}))
}

/// A volume with affinity to `node`, or without affinity if `node` is empty.
fn volume(name: &str, size: &str, node: &str) -> Arc<PersistentVolume> {
    let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [
        {"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]}]}});
    Arc::new(
        test_support::from_value(json!({
            "metadata": {"name": name},
            "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "delayed", "capacity": {"storage": size},
                "nodeAffinity": if node.is_empty() { Value::Null } else { affinity }},
            "status": {"phase": "Available"},
        }))
        .unwrap(),
    )
}

fn class(name: &str, provisioner: &str) -> Arc<StorageClass> {
    let class = json!({"metadata": {"name": name}, "provisioner": provisioner,
        "volumeBindingMode": if name == "immediate" { "Immediate" } else { "WaitForFirstConsumer" }});
    Arc::new(test_support::from_value(class).unwrap())
}

fn pod_with_claims(name: &str, claims: &[&str]) -> Arc<Pod> {
    let volumes: Vec<Value> =
        claims.iter().map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}})).collect();
    pod(name, json!({"spec": {"volumes": volumes}}))
}

fn snapshot(claims: &[Arc<PersistentVolumeClaim>], volumes: &[Arc<PersistentVolume>], provisioner: &str) -> Snapshot {
    let mut snapshot = Snapshot::new([node("n1", json!({})), node("n2", json!({}))]);
    let classes = [class("delayed", provisioner), class("immediate", provisioner)];
    snapshot.storage = Storage::new(claims.to_vec(), volumes.to_vec(), classes);
    snapshot
}

const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

#[test]
fn claims_restrict_feasible_nodes() {
    let unschedulable = |reason: &str| format!("0/2 nodes are available: {reason}.");
    let deleted = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
    let lost = json!({"status": {"phase": "Lost"}, "spec": {"volumeName": "v"}});
    let immediate = json!({"spec": {"storageClassName": "immediate"}});
    let volume_on = |node: &str| vec![volume("v", "1Gi", node)];
    for (claims, volumes, expected) in [
        (vec![bound_claim("a", "v")], volume_on("n2"), "n2".to_owned()),
        (vec![bound_claim("a", "v")], volume_on(""), "n1".to_owned()),
        (
            vec![bound_claim("a", "v")],
            volume_on("n3"),
            unschedulable("2 node(s) didn't match PersistentVolume's node affinity"),
        ),
        (
            vec![bound_claim("a", "w")],
            volume_on(""),
            unschedulable("2 node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)"),
        ),
        (vec![claim("a", "1Gi", json!({}))], volume_on("n2"), "n2".to_owned()),
        (
            vec![claim("a", "2Gi", json!({}))],
            volume_on("n2"),
            unschedulable("2 node(s) didn't find available persistent volumes to bind"),
        ),
        (
            vec![claim("a", "1Gi", immediate)],
            volume_on(""),
            unschedulable("pod has unbound immediate PersistentVolumeClaims"),
        ),
        (vec![], volume_on(""), unschedulable("persistentvolumeclaim \"a\" not found")),
        (
            vec![claim("a", "1Gi", deleted)],
            volume_on(""),
            unschedulable("persistentvolumeclaim \"a\" is being deleted"),
        ),
        (
            vec![claim("a", "1Gi", lost)],
            vec![],
            unschedulable("persistentvolumeclaim \"a\" bound to non-existent persistentvolume \"v\""),
        ),
    ] {
        assert_eq!(placement(&snapshot(&claims, &volumes, NO_PROVISIONER), &pod_with_claims("p", &["a"])), expected);
    }
    assert_eq!(
        placement(&snapshot(&[], &[], NO_PROVISIONER), &pod_with_app_label("p", "web")),
        "n1",
        "Pods without claims are unaffected"
    );
}

#[test]
fn all_claims_bind_on_the_same_node() {
    let claims = [claim("large", "5Gi", json!({})), claim("small", "1Gi", json!({}))];
    let volumes = [volume("a", "5Gi", "n1"), volume("b", "5Gi", "n2"), volume("c", "1Gi", "n2")];
    let snapshot = snapshot(&claims, &volumes, NO_PROVISIONER);
    let pod = pod_with_claims("p", &["large", "small"]);
    assert_eq!(placement(&snapshot, &pod), "n2");
    let pod_claims = Claims::of(&snapshot.storage, &pod).unwrap();
    let preparations = pod_claims.preparations(&snapshot.storage, &snapshot.node("n2").unwrap().node).unwrap();
    let expected = [(&claims[1], &volumes[2]), (&claims[0], &volumes[1])];
    assert_eq!(preparations, expected.map(|(claim, volume)| Preparation::Bind(claim.clone(), volume.clone())));
}

#[test]
fn assumed_volume_is_not_reused() {
    let claims = [claim("a", "1Gi", json!({})), claim("b", "1Gi", json!({}))];
    let mut snapshot = snapshot(&claims, &[volume("v", "1Gi", "n1")], NO_PROVISIONER);
    let (first, second, n1) =
        (pod_with_claims("p", &["a"]), pod_with_claims("q", &["b"]), snapshot.nodes[0].node.clone());
    assert_eq!(snapshot.storage.progress(&first, &n1), BindingState::Failed);
    let preparations = Claims::of(&snapshot.storage, &first).unwrap().preparations(&snapshot.storage, &n1).unwrap();
    snapshot.storage.assume("n1", &preparations);
    assert_eq!(placement(&snapshot, &first), "n1", "the volume is reserved for this Pod");
    assert_eq!(snapshot.storage.progress(&first, &n1), BindingState::InProgress);
    assert!(placement(&snapshot, &second).contains("didn't find available persistent volumes to bind"));
}

#[test]
fn provisioning_pins_pod_to_selected_node() {
    let mut snapshot = snapshot(&[claim("a", "1Gi", json!({}))], &[], "example.com/disk");
    let (pod, n1) = (pod_with_claims("p", &["a"]), snapshot.nodes[0].node.clone());
    let preparations = Claims::of(&snapshot.storage, &pod).unwrap().preparations(&snapshot.storage, &n1).unwrap();
    assert!(matches!(&preparations[..], [Preparation::Provision(_)]));
    snapshot.storage.assume("n2", &preparations);
    assert_eq!(placement(&snapshot, &pod), "n2", "the volume is being provisioned on n2");
    assert_eq!(snapshot.storage.progress(&pod, &n1), BindingState::Failed);
    let ready = Storage::new([bound_claim("a", "v")], [volume("v", "1Gi", "n1")], []);
    assert_eq!(ready.progress(&pod, &n1), BindingState::Ready);
}

#[test]
fn read_write_once_pod_is_exclusive() {
    let exclusive = json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
        "spec": {"accessModes": ["ReadWriteOncePod"], "volumeName": "v"}});
    let mut snapshot = snapshot(&[claim("a", "1Gi", exclusive)], &[volume("v", "1Gi", "")], NO_PROVISIONER);
    assert_eq!(placement(&snapshot, &pod_with_claims("p", &["a"])), "n1");
    snapshot.place(pod_with_claims("q", &["a"]), "n1");
    assert_eq!(
        placement(&snapshot, &pod_with_claims("p", &["a"])),
        "0/2 nodes are available: 2 node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod \
         access mode."
    );
}

#[test]
fn a_disk_is_used_on_one_node_at_a_time() {
    let disk = |name: &str| -> Arc<PersistentVolume> {
        let spec = json!({"csi": {"driver": DISK_DRIVER, "volumeHandle": name}});
        Arc::new(test_support::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap())
    };
    let mut snapshot =
        snapshot(&[bound_claim("a", "va"), bound_claim("b", "vb")], &[disk("va"), disk("vb")], NO_PROVISIONER);
    let mut finished = pod_with_claims("finished", &["a"]);
    Arc::make_mut(&mut finished).status.get_or_insert_default().phase = Some("Succeeded".to_owned());
    snapshot.place(finished, "n2");
    assert_eq!(placement(&snapshot, &pod_with_claims("p", &["a"])), "n1");
    snapshot.place(pod_with_claims("first", &["a"]), "n2");
    assert_eq!(placement(&snapshot, &pod_with_claims("p", &["a"])), "n2");
    assert!(crate::has_claim_conflict(&snapshot, &pod_with_claims("p", &["a"]), "n1"));
    assert!(!crate::has_claim_conflict(&snapshot, &pod_with_claims("p", &["a"]), "n2"));
    assert!(!crate::has_claim_conflict(&snapshot, &pod_with_claims("p", &["b"]), "n1"));
    snapshot.place(pod_with_claims("second", &["b"]), "n1");
    assert!(
        placement(&snapshot, &pod_with_claims("p", &["a", "b"]))
            .contains("2 node(s) couldn't attach a volume that a pod on another node uses (pods that share a claim")
    );
}

#[test]
fn disks_avoid_nodes_whose_kernel_cannot_attach_them() {
    let node_with_nbd = |name, has_nbd| {
        let mut node = node(name, json!({}));
        let condition = json!({"type": LACKS_DISK_DRIVER, "status": if has_nbd { "False" } else { "True" }});
        let status = Arc::make_mut(&mut node).status.get_or_insert_default();
        status.conditions.get_or_insert_default().push(test_support::from_value(condition).unwrap());
        node
    };
    let place = |nodes: Vec<_>, provisioner, claims: &[&str]| {
        let mut cluster = Snapshot::new(nodes);
        cluster.storage = snapshot(&[claim("data", "1Gi", json!({}))], &[], provisioner).storage;
        placement(&cluster, &pod_with_claims("web", claims))
    };
    assert_eq!(place(vec![node_with_nbd("n1", false), node_with_nbd("n2", true)], DISK_DRIVER, &["data"]), "n2");
    assert!(place(vec![node_with_nbd("n1", false)], DISK_DRIVER, &["data"]).contains("cannot attach volumes"));
    assert_eq!(place(vec![node_with_nbd("n1", false)], DISK_DRIVER, &[]), "n1");
    assert_eq!(place(vec![node_with_nbd("n1", false)], "example.com/nfs", &["data"]), "n1");
}
