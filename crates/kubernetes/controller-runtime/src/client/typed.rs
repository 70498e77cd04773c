//! Shorthand methods on `Client` for typed objects.

use super::{Client, ClientError, DeleteOptions, ListOptions, Patch};
use crate::ApiResource;
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

/// Pass an empty `namespace` for cluster-scoped kinds.
impl Client {
    /// Gets an object, or `None` if it does not exist.
    pub async fn get<K: ApiResource>(&self, namespace: &str, name: &str) -> Result<Option<K>, ClientError> {
        self.resource().get(namespace, name).await
    }

    /// Lists objects. An empty `namespace` lists across all namespaces.
    pub async fn list<K: ApiResource>(&self, namespace: &str, options: &ListOptions) -> Result<Vec<K>, ClientError> {
        self.resource().list(namespace, options).await
    }

    /// Like [`list`](Self::list), but drops `metadata.managedFields`, as informers do. Controllers use this for the
    /// objects of accounts, which are not charged for those fields in decoded form.
    pub async fn list_without_managed_fields<K: ApiResource>(
        &self,
        namespace: &str,
        options: &ListOptions,
    ) -> Result<Vec<K>, ClientError> {
        let trim = |object: &mut K| object.metadata_mut().managed_fields = None;
        Ok(self.resource().list_trimmed(namespace, options, trim).await?.0)
    }

    /// Creates an object in its `metadata.namespace`.
    pub async fn create<K: ApiResource>(&self, object: &K) -> Result<K, ClientError> {
        self.resource().create(namespace_of(object), object).await
    }

    /// Replaces an object. Fails with a conflict if its `resourceVersion` is stale.
    pub async fn update<K: ApiResource>(&self, object: &K) -> Result<K, ClientError> {
        self.resource().update(namespace_of(object), name_of(object), object).await
    }

    /// Replaces an object's status. Fails with a conflict if its `resourceVersion` is stale.
    pub async fn update_status<K: ApiResource>(&self, object: &K) -> Result<K, ClientError> {
        self.resource().update_subresource(namespace_of(object), name_of(object), "status", object).await
    }

    /// Patches an object.
    pub async fn patch<K: ApiResource>(&self, namespace: &str, name: &str, patch: &Patch) -> Result<K, ClientError> {
        self.resource().patch(namespace, name, patch).await
    }

    /// Patches an object's status.
    pub async fn patch_status<K: ApiResource>(
        &self,
        namespace: &str,
        name: &str,
        patch: &Patch,
    ) -> Result<K, ClientError> {
        self.resource().patch_subresource(namespace, name, "status", patch).await
    }

    /// Deletes an object, or marks it for deletion when it has finalizers or a grace period.
    pub async fn delete<K: ApiResource>(
        &self,
        namespace: &str,
        name: &str,
        options: &DeleteOptions,
    ) -> Result<(), ClientError> {
        self.resource::<K>().delete(namespace, name, options).await
    }

    /// Deletes every object that `selectors` selects.
    pub async fn delete_collection<K: ApiResource>(
        &self,
        namespace: &str,
        selectors: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<(), ClientError> {
        self.resource::<K>().delete_collection(namespace, selectors, options).await
    }

    /// Binds a Pod to a node, with `uid` as a precondition.
    pub async fn bind_pod(&self, namespace: &str, name: &str, uid: &str, node: &str) -> Result<(), ClientError> {
        let binding = json!({
            "apiVersion": "v1", "kind": "Binding",
            "metadata": {"name": name, "namespace": namespace, "uid": uid},
            "target": {"apiVersion": "v1", "kind": "Node", "name": node},
        });
        self.resource::<Pod>().create_subresource(namespace, name, "binding", &binding).await.map(drop)
    }

    /// Evicts a Pod, which a disruption budget may refuse
    /// ([`is_too_many_requests`](ClientError::is_too_many_requests)).
    pub async fn evict(&self, namespace: &str, name: &str, options: &DeleteOptions) -> Result<(), ClientError> {
        let eviction = json!({
            "apiVersion": "policy/v1", "kind": "Eviction",
            "metadata": {"name": name, "namespace": namespace},
            "deleteOptions": serde_json::to_value(options).map_err(ClientError::Encode)?,
        });
        self.resource::<Pod>().create_subresource(namespace, name, "eviction", &eviction).await.map(drop)
    }
}

fn namespace_of<K: ApiResource>(object: &K) -> &str {
    object.metadata().namespace.as_deref().unwrap_or_default()
}

fn name_of<K: ApiResource>(object: &K) -> &str {
    object.metadata().name.as_deref().unwrap_or_default()
}
