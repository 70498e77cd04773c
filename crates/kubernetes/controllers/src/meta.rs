//! Helpers for owner references, selectors and adoption.

use apimachinery::selector::LabelSelector;
use controller_runtime::{ApiResource, Change, ObjectKey, Store};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{self, ObjectMeta, OwnerReference};
pub(crate) use scheduling::meta::{annotation, controller_of, labels, name, uid};
use std::sync::Arc;

/// Whether the object's controller has this uid.
pub(crate) fn is_controlled_by(metadata: &ObjectMeta, uid: &str) -> bool {
    controller_of(metadata).is_some_and(|owner| owner.uid == uid)
}

/// The reference by which `owner` controls another object.
pub(crate) fn controller_reference<K: ApiResource>(owner: &K) -> OwnerReference {
    OwnerReference {
        api_version: K::API_VERSION.to_owned(),
        kind: K::KIND.to_owned(),
        name: owner.metadata().name.clone().unwrap_or_default(),
        uid: uid(owner.metadata()).to_owned(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    }
}

/// The keys of the controllers of that kind, before and after a change.
pub(crate) fn controller_keys<K: ApiResource>(change: &Change<K>, kind: &str) -> Vec<ObjectKey> {
    let mut keys = Vec::new();
    for object in [&change.before, &change.after].into_iter().flatten() {
        if let Some(owner) = controller_of(object.metadata()).filter(|owner| owner.kind == kind) {
            let key = change.key.sibling(&owner.name);
            if !keys.contains(&key) {
                keys.push(key);
            }
        }
    }
    keys
}

/// Returns a watch handler that enqueues an object's controller. For an orphan, it also enqueues the workloads in `owners`
/// whose selector matches, so that one of them adopts it. The controller must expand the wildcard keys of `owners`.
pub(crate) fn enqueue_owner_or_adopters<K: ApiResource, O: ApiResource>(
    owners: &Store<O>,
    selector_of: fn(&O) -> Option<&v1::LabelSelector>,
) -> impl Fn(&Change<K>) -> Vec<ObjectKey> + Send + Sync + use<K, O> {
    let owners = owners.clone();
    move |change| {
        let mut keys = controller_keys(change, O::KIND);
        let metadata = change.after.as_ref().map(|object| object.metadata());
        if let Some(orphan) = metadata.filter(|metadata| controller_of(metadata).is_none()) {
            let ObjectKey { cluster, namespace, .. } = &change.key;
            keys.extend(owners.select_keys(cluster, namespace, |owner| may_select(selector_of(owner), orphan)));
        }
        keys
    }
}

/// Whether a selector matches an object. It does not validate the selector, which makes it fast enough for watch
/// handlers.
pub(crate) fn may_select(selector: Option<&v1::LabelSelector>, object: &ObjectMeta) -> bool {
    scheduling::selects(selector, object.labels.as_ref())
}

/// The keys of all objects in a cluster, for a watch handler. The controller must expand the wildcard keys of `store`.
pub(crate) fn keys_in_cluster<K: ApiResource>(store: &Store<K>, cluster: &Arc<str>) -> Vec<ObjectKey> {
    store.select_keys(cluster, &Arc::default(), |_| true)
}

/// Compiles a workload's selector. An invalid or empty selector matches nothing, so that a workload cannot adopt every
/// Pod in its namespace.
pub(crate) fn selector(selector: &v1::LabelSelector) -> LabelSelector {
    serde_json::to_value(selector)
        .ok()
        .and_then(|value| LabelSelector::from_object(&value).ok())
        .filter(|selector| !selector.is_everything())
        .unwrap_or_else(LabelSelector::nothing)
}

/// Objects grouped by their relation to an owner.
#[derive(Debug)]
pub(crate) struct Ownership<T> {
    /// Objects that the owner controls and selects.
    pub(crate) owned: Vec<T>,
    /// Objects that the owner selects and that have no controller.
    pub(crate) to_adopt: Vec<T>,
    /// Objects that the owner controls but no longer selects.
    pub(crate) to_release: Vec<T>,
}

/// Classifies the objects in the owner's namespace. Nothing is adopted or released if the object or the owner is
/// terminating.
pub(crate) fn classify_ownership<T>(
    owner: &ObjectMeta,
    selector: &LabelSelector,
    objects: Vec<T>,
    metadata: impl Fn(&T) -> &ObjectMeta,
) -> Ownership<T> {
    let mut ownership = Ownership { owned: Vec::new(), to_adopt: Vec::new(), to_release: Vec::new() };
    for object in objects {
        let object_metadata = metadata(&object);
        let selected = selector.matches(labels(object_metadata));
        match controller_of(object_metadata) {
            Some(controller) if controller.uid == uid(owner) => {
                if selected {
                    ownership.owned.push(object);
                } else if object_metadata.deletion_timestamp.is_none() && owner.deletion_timestamp.is_none() {
                    ownership.to_release.push(object);
                }
            }
            Some(_) => {}
            None if selected && object_metadata.deletion_timestamp.is_none() && owner.deletion_timestamp.is_none() => {
                ownership.to_adopt.push(object);
            }
            None => {}
        }
    }
    ownership
}
