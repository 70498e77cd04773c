//! The objects and watch history of `FakeApi`, the in-memory API server for controller tests. It holds several
//! clusters, and the cluster name `*` selects all of them.

use crate::CLUSTER_ANNOTATION;
use api_values::status::ApiError;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Identifies a stored object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StorageKey {
    pub(super) kind: String,
    pub(super) cluster: String,
    pub(super) namespace: String,
    pub(super) name: String,
}

struct Event {
    version: u64,
    type_: &'static str,
    key: StorageKey,
    object: Value,
}

#[derive(Default)]
pub(super) struct FakeStore {
    objects: BTreeMap<StorageKey, Value>,
    events: Vec<Event>,
    version: u64,
    oldest_version: u64,
}

const NAMESPACES: &str = "v1/namespaces";

fn has_finalizers(object: &Value) -> bool {
    let non_empty = |list: &Value| list.as_array().is_some_and(|list| !list.is_empty());
    non_empty(&object["metadata"]["finalizers"]) || non_empty(&object["spec"]["finalizers"])
}

fn with_cluster_annotation(mut object: Value, key: &StorageKey) -> Value {
    object["metadata"]["annotations"][CLUSTER_ANNOTATION] = key.cluster.clone().into();
    object
}

impl FakeStore {
    pub(super) fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn expire(&mut self) {
        self.version += 1;
        self.oldest_version = self.version;
        self.events.clear();
    }

    fn not_found(key: &StorageKey) -> ApiError {
        ApiError::not_found("", &key.kind, &key.name)
    }

    fn put(&mut self, type_: &'static str, key: StorageKey, mut object: Value) -> Value {
        self.version += 1;
        object["metadata"]["resourceVersion"] = self.version.to_string().into();
        if type_ == "DELETED" {
            self.objects.remove(&key);
        } else {
            self.objects.insert(key.clone(), object.clone());
        }
        self.events.push(Event { version: self.version, type_, key, object: object.clone() });
        object
    }

    pub(super) fn keys_in(&self, kind: &str, cluster: &str, namespace: &str) -> Vec<StorageKey> {
        let is_in_scope = |key: &&StorageKey| {
            key.kind == kind
                && (cluster == "*" || key.cluster == cluster)
                && (namespace.is_empty() || key.namespace == namespace)
        };
        self.objects.keys().filter(is_in_scope).cloned().collect()
    }

    pub(super) fn list(&self, kind: &str, cluster: &str, namespace: &str) -> Value {
        let item = |key: &StorageKey| {
            let object = self.objects.get(key).cloned().unwrap_or_default();
            if cluster == "*" { with_cluster_annotation(object, key) } else { object }
        };
        let items: Vec<Value> = self.keys_in(kind, cluster, namespace).iter().map(item).collect();
        json!({"metadata": {"resourceVersion": self.version.to_string()}, "items": items})
    }

    pub(super) fn get(&self, key: &StorageKey) -> Result<Value, ApiError> {
        self.objects.get(key).cloned().ok_or_else(|| Self::not_found(key))
    }

    pub(super) fn create(
        &mut self,
        mut key: StorageKey,
        api_version: &str,
        mut object: Value,
    ) -> Result<Value, ApiError> {
        let namespace = StorageKey {
            kind: NAMESPACES.to_owned(),
            cluster: key.cluster.clone(),
            namespace: String::new(),
            name: key.namespace.clone(),
        };
        if self.objects.get(&namespace).is_some_and(|namespace| !namespace["metadata"]["deletionTimestamp"].is_null()) {
            let cause = json!({"causes": [{"reason": "NamespaceTerminating"}]});
            return Err(ApiError::forbidden("", &key.kind, &key.name, "being terminated").with_details(cause));
        }
        let next_version = self.version + 1;
        if object["metadata"]["name"].is_null() {
            let prefix = object["metadata"]["generateName"].as_str().unwrap_or_default();
            object["metadata"]["name"] = format!("{prefix}{next_version}").into();
        }
        object["metadata"]["name"].as_str().unwrap_or_default().clone_into(&mut key.name);
        if self.objects.contains_key(&key) {
            return Err(ApiError::already_exists("", &key.kind, &key.name));
        }
        if !key.namespace.is_empty() {
            object["metadata"]["namespace"] = key.namespace.clone().into();
        }
        object["apiVersion"] = api_version.into();
        object["metadata"]["uid"] = format!("uid-{next_version}").into();
        object["metadata"]["generation"] = 1.into();
        object["metadata"]["creationTimestamp"] = jiff::Timestamp::now().to_string().into();
        if key.kind == NAMESPACES {
            object["spec"]["finalizers"] = json!(["kubernetes"]);
        }
        Ok(self.put("ADDED", key, object))
    }

    pub(super) fn update(&mut self, key: &StorageKey, subresource: &str, new: Value) -> Result<Value, ApiError> {
        let old = self.get(key)?;
        let version = &new["metadata"]["resourceVersion"];
        if !version.is_null() && *version != old["metadata"]["resourceVersion"] {
            return Err(ApiError::modified("", &key.kind, &key.name));
        }
        let uid = &new["metadata"]["uid"];
        if !uid.is_null() && *uid != old["metadata"]["uid"] {
            return Err(ApiError::conflict("", &key.kind, &key.name, "uid mismatch"));
        }
        let mut object = old.clone();
        match subresource {
            "status" => object["status"] = new["status"].clone(),
            "finalize" => object["spec"]["finalizers"] = new["spec"]["finalizers"].clone(),
            _ => {
                object = new;
                for field in ["uid", "creationTimestamp", "deletionTimestamp", "generation", "resourceVersion"] {
                    object["metadata"][field] = old["metadata"][field].clone();
                }
                // Status changes only through the subresource, where tests set it in place of a node.
                object["status"] = old["status"].clone();
                if object["spec"] != old["spec"] {
                    object["metadata"]["generation"] = (old["metadata"]["generation"].as_i64().unwrap_or(0) + 1).into();
                }
            }
        }
        strip_nulls(&mut object);
        if object == old {
            return Ok(old);
        }
        if !object["metadata"]["deletionTimestamp"].is_null() && !has_finalizers(&object) {
            return Ok(self.put("DELETED", key.clone(), object));
        }
        Ok(self.put("MODIFIED", key.clone(), object))
    }

    pub(super) fn delete(&mut self, key: &StorageKey, options: &Value) -> Result<Value, ApiError> {
        let mut object = self.get(key)?;
        for field in ["uid", "resourceVersion"] {
            let value = &options["preconditions"][field];
            if !value.is_null() && *value != object["metadata"][field] {
                return Err(ApiError::conflict("", &key.kind, &key.name, "a precondition failed"));
            }
        }
        let finalizer = match options["propagationPolicy"].as_str() {
            Some("Foreground") => Some("foregroundDeletion"),
            Some("Orphan") => Some("orphan"),
            _ => None,
        };
        if object["metadata"]["deletionTimestamp"].is_null()
            && let Some(finalizer) = finalizer
        {
            match object["metadata"]["finalizers"].as_array_mut() {
                Some(list) => list.push(finalizer.into()),
                None => object["metadata"]["finalizers"] = json!([finalizer]),
            }
        }
        if !has_finalizers(&object) {
            return Ok(self.put("DELETED", key.clone(), object));
        }
        if object["metadata"]["deletionTimestamp"].is_null() {
            object["metadata"]["deletionTimestamp"] = jiff::Timestamp::now().to_string().into();
            return Ok(self.put("MODIFIED", key.clone(), object));
        }
        Ok(object)
    }

    /// Returns the current resource version, and the watch events of a kind that are newer than `after_version`.
    pub(super) fn events_since(
        &self,
        kind: &str,
        cluster: &str,
        after_version: u64,
    ) -> Result<(u64, Vec<Value>), ApiError> {
        if after_version < self.oldest_version {
            return Err(ApiError::expired("too old resource version"));
        }
        let matches = |event: &&Event| {
            event.version > after_version && event.key.kind == kind && (cluster == "*" || event.key.cluster == cluster)
        };
        let line = |event: &Event| json!({"type": event.type_, "object": with_cluster_annotation(event.object.clone(), &event.key)});
        Ok((self.version, self.events.iter().filter(matches).map(line).collect()))
    }
}

fn strip_nulls(value: &mut Value) {
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|_, field| !field.is_null());
        fields.values_mut().for_each(strip_nulls);
    }
}
