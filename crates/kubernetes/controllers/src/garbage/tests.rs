//! Tests of the garbage collector's decisions and ownership graph. An owner is `Waiting` during its foreground
//! deletion. The tests call `apply` and `remove` on the informer caches to simulate watch events.

use super::*;
use controller_runtime::{ControllerOptions, InformerOptions, Informers};
use serde_json::{Value, json};

fn meta(value: Value) -> ObjectMeta {
    test_support::from_value(value).unwrap()
}

fn owners(owner_states: &[(&str, OwnerState)]) -> Vec<(String, OwnerState)> {
    owner_states.iter().map(|(uid, owner)| ((*uid).to_owned(), *owner)).collect()
}

#[test]
fn object_is_deleted_with_its_last_owner() {
    let plain = meta(json!({"name": "x"}));
    let orphaning = meta(json!({"name": "x", "finalizers": [ORPHAN]}));
    let foreground = meta(json!({"name": "x", "finalizers": [FOREGROUND]}));
    let remove_owner = |uid: &str| Verdict::RemoveOwners(vec![uid.to_owned()]);
    for (object, owner_states, has_dependents, expected) in [
        (&plain, &[("a", OwnerState::Exists)][..], false, Verdict::Keep),
        (&plain, &[("a", OwnerState::Gone)], false, Verdict::Delete(Propagation::Background)),
        (&plain, &[("a", OwnerState::Gone), ("b", OwnerState::Exists)], false, remove_owner("a")),
        (&plain, &[("a", OwnerState::Waiting), ("b", OwnerState::Exists)], true, remove_owner("a")),
        (&plain, &[("a", OwnerState::Waiting)], true, Verdict::Delete(Propagation::Foreground)),
        (&plain, &[("a", OwnerState::Waiting)], false, Verdict::Delete(Propagation::Background)),
        (&plain, &[("a", OwnerState::Gone), ("b", OwnerState::Gone)], true, Verdict::Delete(Propagation::Background)),
        (&orphaning, &[("a", OwnerState::Waiting)], true, Verdict::Delete(Propagation::Orphan)),
        (&foreground, &[("a", OwnerState::Gone)], true, Verdict::Delete(Propagation::Foreground)),
    ] {
        assert_eq!(verdict(object, &owners(owner_states), has_dependents), expected, "{owner_states:?}");
    }
}

#[test]
fn an_owner_waits_only_while_it_is_being_deleted_in_the_foreground() {
    let time = "2026-01-01T00:00:00Z";
    assert_eq!(OwnerState::of(&meta(json!({"finalizers": [FOREGROUND]}))), OwnerState::Exists);
    assert_eq!(OwnerState::of(&meta(json!({"deletionTimestamp": time}))), OwnerState::Exists);
    assert_eq!(
        OwnerState::of(&meta(json!({"deletionTimestamp": time, "finalizers": [FOREGROUND]}))),
        OwnerState::Waiting
    );
}

struct OfflineTransport;

#[async_trait]
impl controller_runtime::Transport for OfflineTransport {
    async fn send(&self, _: http::Request<bytes::Bytes>) -> Result<http::Response<controller_runtime::Body>, BoxError> {
        Err("offline".into())
    }
}

#[test]
fn graph_covers_all_deletable_kinds() {
    let informers = Informers::new(&Client::new(Arc::new(OfflineTransport), "root"), InformerOptions::default());
    let controller = Controller::<GraphNode>::new("garbage", ControllerOptions::default());
    let graph = Graph::new(&informers, controller.queue().clone(), &|_| true);
    let deletable = apimachinery::builtin::all().iter().filter(|kind| kind.verbs.iter().any(|verb| verb == "delete"));
    let untracked = deletable.filter(|kind| graph.kind_index(&kind.gvk.group, &kind.gvk.kind).is_none());
    // The API server adds no garbage collection finalizers to kinds that are not collected.
    let untracked: Vec<String> =
        untracked.filter(|kind| kind.is_collected()).map(|kind| kind.group_resource().to_string()).collect();
    assert_eq!(untracked, [""; 0]);
}

#[test]
fn changes_enqueue_affected_objects() {
    use k8s_openapi::api::apps::v1::ReplicaSet;
    use k8s_openapi::api::core::v1::Pod;
    let informers = Informers::new(&Client::new(Arc::new(OfflineTransport), "root"), InformerOptions::default());
    let controller = Controller::<GraphNode>::new("garbage", ControllerOptions::default());
    let queue = controller.queue().clone();
    let graph = Graph::new(&informers, queue.clone(), &|_| true);
    let _controller = graph.watch(&informers, controller);
    let (sets, pods) = (informers.of::<ReplicaSet>().store().clone(), informers.of::<Pod>().store().clone());
    let cluster: Arc<str> = "c".into();
    let drain = || {
        let mut names = Vec::new();
        while let Some(Some(node)) = futures_util::FutureExt::now_or_never(queue.next()) {
            names.push(node.key.name.to_string());
            queue.done(node, controller_runtime::Outcome::Done);
        }
        names
    };
    let set = |resource_version: &str, extra: Value| -> ReplicaSet {
        let mut value =
            json!({"metadata": {"name": "set", "namespace": "n", "uid": "s", "resourceVersion": resource_version}});
        value["metadata"].as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        test_support::from_value(value).unwrap()
    };
    let pod = |resource_version: &str, phase: &str| -> Pod {
        test_support::from_value(json!({
            "metadata": {"name": "pod", "namespace": "n", "uid": "p", "resourceVersion": resource_version, "ownerReferences": [
                {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "set", "uid": "s", "blockOwnerDeletion": true}]},
            "status": {"phase": phase},
        }))
        .unwrap()
    };
    sets.apply(&cluster, set("1", json!({})));
    assert!(drain().is_empty(), "it has no owner");
    pods.apply(&cluster, pod("2", "Pending"));
    assert_eq!(drain(), ["pod"]);
    pods.apply(&cluster, pod("3", "Running"));
    assert!(drain().is_empty(), "its owners are the same");
    let terminating = json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": [FOREGROUND]});
    sets.apply(&cluster, set("4", terminating.clone()));
    assert_eq!(drain(), ["set", "pod"]);
    pods.remove(&cluster, &pod("5", "Running"));
    assert_eq!(drain(), ["set"], "the owner lost a dependent");
    pods.apply(&cluster, pod("6", "Running"));
    drain();
    sets.remove(&cluster, &set("7", terminating));
    assert_eq!(drain(), ["pod"], "its owner is gone");
}

#[test]
fn foreground_deletion_cycles_are_detected() {
    use k8s_openapi::api::core::v1::ConfigMap;
    let informers = Informers::new(&Client::new(Arc::new(OfflineTransport), "root"), InformerOptions::default());
    let controller = Controller::<GraphNode>::new("garbage", ControllerOptions::default());
    let graph = Graph::new(&informers, controller.queue().clone(), &|_| true);
    let config_maps = informers.of::<ConfigMap>().store().clone();
    let cluster: Arc<str> = "c".into();
    let config_map = |name: &str, owner: &str, terminating: bool| -> ConfigMap {
        let mut value = json!({"metadata": {"name": name, "namespace": "n", "uid": name, "resourceVersion": "1",
            "ownerReferences": [{"apiVersion": "v1", "kind": "ConfigMap", "name": owner, "uid": owner}]}});
        if terminating {
            value["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
            value["metadata"]["finalizers"] = json!([FOREGROUND]);
        }
        test_support::from_value(value).unwrap()
    };
    // a owns b, b owns c, c owns a; d owns e.
    for (name, owner, terminating) in
        [("a", "c", true), ("b", "a", true), ("c", "b", true), ("d", "x", true), ("e", "d", false)]
    {
        config_maps.apply(&cluster, config_map(name, owner, terminating));
    }
    assert_eq!(graph.cycle_members(&cluster, "a"), ["a", "b", "c"].map(str::to_owned).into());
    assert!(graph.cycle_members(&cluster, "d").is_empty());
}

/// Responds with an object whose metadata and content cannot be decoded.
struct MalformedOwner;

#[async_trait]
impl controller_runtime::Transport for MalformedOwner {
    async fn send(&self, _: http::Request<bytes::Bytes>) -> Result<http::Response<controller_runtime::Body>, BoxError> {
        use http_body_util::BodyExt as _;
        let nested = (0..200).fold(json!({}), |inner, _| json!([inner]));
        let object = json!({"metadata": {"name": "owner", "uid": "u", "labels": 1}, "data": nested});
        let body = http_body_util::Full::new(bytes::Bytes::from(object.to_string())).map_err(|never| match never {});
        Ok(http::Response::new(controller_runtime::Body::new(body)))
    }
}

#[tokio::test]
async fn an_owner_that_cannot_be_decoded_still_exists() {
    let client = Client::new(Arc::new(MalformedOwner), "c");
    let informers = Informers::new(&client, InformerOptions::default());
    let queue = controller_runtime::Queue::new(controller_runtime::QueueOptions::default());
    let collector = GarbageCollector {
        client: client.clone(),
        graph: Graph::new(&informers, queue, &|_| true),
        built_in_kinds: owner_kinds(apimachinery::builtin::all()),
        custom_kinds: CustomKinds::new(&informers),
        bound_kinds: BoundKinds::new(&[]),
    };
    for (uid, expected) in [("u", OwnerState::Exists), ("earlier", OwnerState::Gone)] {
        let reference = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": uid});
        let reference = test_support::from_value(reference).unwrap();
        assert_eq!(collector.owner_state(&client, "n", &reference, &mut None).await.unwrap(), expected);
    }
}
