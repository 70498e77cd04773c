//! Writes to API objects that take effect only if the object is still as the caller has read it.

use crate::objects::{FINALIZER, name};
use controller_runtime::{ApiResource, BoxError, Client, ClientError, Patch};
use serde_json::{Value, json};

/// Applies a merge patch. Returns false if the object has changed since it was read.
pub(crate) async fn merge<K: ApiResource>(client: &Client, object: &K, mut patch: Value) -> Result<bool, BoxError> {
    let metadata = object.metadata();
    patch["metadata"]["resourceVersion"] = json!(metadata.resource_version);
    let namespace = metadata.namespace.as_deref().unwrap_or_default();
    ignore_conflict(client.patch::<K>(namespace, name(metadata), &Patch::Merge(patch)).await)
}

/// Like [`merge`], for the status.
pub(crate) async fn merge_status<K: ApiResource>(client: &Client, object: &K, status: Value) -> Result<bool, BoxError> {
    let metadata = object.metadata();
    let patch = Patch::Merge(json!({"metadata": {"resourceVersion": metadata.resource_version}, "status": status}));
    let namespace = metadata.namespace.as_deref().unwrap_or_default();
    ignore_conflict(client.patch_status::<K>(namespace, name(metadata), &patch).await)
}

/// The patch that adds this driver's finalizer.
pub(crate) fn add_finalizer<K: ApiResource>(object: &K) -> Value {
    let mut finalizers = object.metadata().finalizers.clone().unwrap_or_default();
    if !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
        finalizers.push(FINALIZER.to_owned());
    }
    json!({"metadata": {"finalizers": finalizers}})
}

/// The patch that removes these finalizers.
pub(crate) fn remove_finalizers<K: ApiResource>(object: &K, removed: &[&str]) -> Value {
    let finalizers = object.metadata().finalizers.iter().flatten();
    let finalizers: Vec<_> = finalizers.filter(|finalizer| !removed.contains(&finalizer.as_str())).collect();
    json!({"metadata": {"finalizers": finalizers}})
}

/// Whether an object is still as the caller has read it. The caller checks this before it deletes the object's data.
pub(crate) async fn is_unchanged<K: ApiResource>(client: &Client, object: &K) -> Result<bool, BoxError> {
    let metadata = object.metadata();
    let live = client.get::<K>(metadata.namespace.as_deref().unwrap_or_default(), name(metadata)).await?;
    Ok(live.is_some_and(|live| live.metadata().resource_version == metadata.resource_version))
}

/// Returns whether a write was applied. A conflict or a missing object is not an error, because the change that caused
/// it triggers another reconcile.
pub(crate) fn ignore_conflict<T>(result: Result<T, ClientError>) -> Result<bool, BoxError> {
    match result {
        Ok(_) => Ok(true),
        Err(error) if error.is_conflict() || error.is_not_found() => Ok(false),
        Err(error) => Err(error.into()),
    }
}
