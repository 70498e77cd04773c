//! Stores serializable values as API objects, so that an operator can inspect them with kubectl.

mod release_requests;

pub use release_requests::ReleaseRequest;

use crate::{ErrorKind, Kind, Result, unavailable};
use controller_runtime::{Client, DeleteOptions, ListOptions, Patch, ResourceClient};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::marker::PhantomData;

/// The namespace argument for cluster-scoped objects.
const NO_NAMESPACE: &str = "";

/// A named value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object<T> {
    /// The name, which must be a DNS subdomain.
    pub name: String,
    /// The object's annotations.
    pub annotations: BTreeMap<String, String>,
    /// The value, which is stored as `status`. It must not contain secrets.
    pub state: T,
}

impl<T> Object<T> {
    /// Creates an object without annotations.
    pub fn new(name: impl Into<String>, state: T) -> Self {
        Self { name: name.into(), annotations: BTreeMap::new(), state }
    }
}

/// The objects of one kind. Writes are unconditional, so each object must have a single writer.
#[derive(Debug)]
pub struct Table<T> {
    client: Client,
    kind: Kind,
    state_type: PhantomData<fn() -> T>,
}

impl<T> Clone for Table<T> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), ..*self }
    }
}

impl<T> Table<T> {
    fn api(&self) -> ResourceClient<'_, Value> {
        self.client.dynamic(self.kind.api_kind())
    }
}

impl<T: Serialize + DeserializeOwned> Table<T> {
    /// Creates a table whose objects are stored through `client`.
    pub fn new(client: Client, kind: Kind) -> Self {
        Self { client, kind, state_type: PhantomData }
    }

    /// Returns all objects. Fails if one cannot be decoded, because ignoring it could leak a VM.
    pub async fn list(&self) -> Result<Vec<Object<T>>> {
        let objects = self.api().list(NO_NAMESPACE, &ListOptions::default()).await.map_err(unavailable)?;
        objects.iter().map(|object| self.decode(object)).collect()
    }

    /// Returns an object, if it exists.
    pub async fn get(&self, name: &str) -> Result<Option<Object<T>>> {
        let object = self.api().get(NO_NAMESPACE, name).await.map_err(unavailable)?;
        object.map(|object| self.decode(&object)).transpose()
    }

    /// Creates or replaces an object. It is durable when the call returns.
    pub async fn put(&self, object: &Object<T>) -> Result<()> {
        let api = self.api();
        // Unlike an update, a JSON patch needs no resource version. Unlike a merge patch, it keeps null values.
        let patch = Patch::Json(json!([
            {"op": "add", "path": "/metadata/annotations", "value": object.annotations},
            {"op": "add", "path": "/status", "value": object.state},
        ]));
        let result = match api.patch(NO_NAMESPACE, &object.name, &patch).await {
            Err(error) if error.is_not_found() => {
                let finalizers = Vec::from_iter(self.kind.is_releasable().then_some(release_requests::FINALIZER));
                let body = json!({
                    "apiVersion": api.kind().api_version(),
                    "kind": api.kind().kind,
                    "metadata": {"name": object.name, "annotations": object.annotations, "finalizers": finalizers},
                    "status": object.state,
                });
                api.create(NO_NAMESPACE, &body).await
            }
            result => result,
        };
        result.map(drop).map_err(unavailable)
    }

    /// Sets an annotation unless the object has it. Unlike other writes, this is safe for any number of writers.
    pub(crate) async fn annotate_if_absent(&self, name: &str, key: &str, value: &str) -> Result<()> {
        let Some(object) = self.api().get(NO_NAMESPACE, name).await.map_err(unavailable)? else { return Ok(()) };
        let metadata = &object["metadata"];
        if metadata["annotations"].get(key).is_some() {
            return Ok(());
        }
        let patch = json!({"metadata": {"resourceVersion": metadata["resourceVersion"], "annotations": {key: value}}});
        match self.api().patch(NO_NAMESPACE, name, &Patch::Merge(patch)).await {
            // The caller of a failed write retries, and then finds the annotation of the other writer.
            Err(error) if !error.is_not_found() => Err(unavailable(error)),
            _ => Ok(()),
        }
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, name: &str) -> Result<()> {
        let mut result = self.api().delete(NO_NAMESPACE, name, &DeleteOptions::default()).await;
        if result.is_ok() && self.kind.is_releasable() {
            result = self.remove_finalizer(name).await;
        }
        match result {
            Err(error) if !error.is_not_found() => Err(unavailable(error)),
            _ => Ok(()),
        }
    }

    fn decode(&self, object: &Value) -> Result<Object<T>> {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        let state = T::deserialize(&object["status"]).map_err(|error| {
            let kind = self.kind.api_kind().kind;
            ErrorKind::InvalidRequest.error(format!("{kind} {name} was edited or written by a newer version: {error}"))
        })?;
        let annotations = BTreeMap::deserialize(&object["metadata"]["annotations"]).unwrap_or_default();
        Ok(Object { name: name.into(), annotations, state })
    }
}
