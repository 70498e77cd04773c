//! Decodes the objects of lists and watches one by one, so that a malformed object affects no other.

use super::super::objects::Object;
use super::Reflector;
use crate::{CLUSTER_ANNOTATION, ObjectKey};
use runtime::error_chain;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::sync::Arc;

/// An object for the cache.
pub(in crate::informer) struct Decoded {
    pub(in crate::informer) cluster: Arc<str>,
    pub(in crate::informer) object: Object,
    pub(in crate::informer) json_bytes: usize,
}

/// The fields that identify an object. The parser skips the others, however deeply they are nested.
#[derive(Default, Deserialize, Serialize)]
pub(super) struct Identity {
    pub(super) metadata: IdentityMetadata,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct IdentityMetadata {
    name: Option<String>,
    namespace: Option<String>,
    uid: Option<String>,
    pub(super) resource_version: Option<String>,
    annotations: Option<ClusterAnnotation>,
}

#[derive(Debug, Deserialize, Serialize)]
struct ClusterAnnotation {
    #[serde(rename = "kcp.io/cluster", skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
}

impl Identity {
    /// Has no fields if even these are malformed.
    pub(super) fn of(raw_json: &RawValue) -> Self {
        serde_json::from_str(raw_json.get()).unwrap_or_default()
    }
}

impl Reflector {
    /// Decodes an object and its logical cluster. Skips and logs an object that does not fit the kind's type or is
    /// nested too deeply.
    pub(super) fn decode_object(&self, raw_json: &RawValue) -> Option<Decoded> {
        let mut object = match (self.decode)(raw_json) {
            Ok(object) => object,
            Err(error) => {
                tracing::error!(
                    resource = self.kind.qualified(),
                    object = self.key_of(&Identity::of(raw_json)).map(|key| key.to_string()),
                    error = error_chain(&error),
                    "skipping an object that cannot be decoded; its owner must correct or delete it"
                );
                return None;
            }
        };
        // The server adds this annotation to wildcard responses. Remove it so that updates do not persist it.
        let metadata = Arc::get_mut(&mut object).expect("a new Arc is not shared").meta_mut();
        let cluster = metadata.annotations.as_mut().and_then(|annotations| annotations.remove(CLUSTER_ANNOTATION));
        if metadata.annotations.as_ref().is_some_and(BTreeMap::is_empty) {
            metadata.annotations = None;
        }
        let Some(cluster) = self.cluster_of(cluster.as_deref()) else {
            tracing::error!(resource = self.kind.qualified(), "skipping an object without a cluster annotation");
            return None;
        };
        let is_accepted = self.filter.as_ref().is_none_or(|filter| filter(&cluster, &*object))
            && self.gate.contains_object(&cluster, &*object);
        is_accepted.then(|| Decoded { cluster, object: self.objects.compact(object), json_bytes: raw_json.get().len() })
    }

    /// Decodes the object of a `DELETED` event. If it is malformed, returns its last cached version, or else an object
    /// that has only its identity, so that the deletion is still reported.
    pub(super) fn decode_deleted_object(&self, raw_json: &RawValue) -> Option<(Arc<str>, Object)> {
        if let Some(Decoded { cluster, object, .. }) = self.decode_object(raw_json) {
            return Some((cluster, object));
        }
        let identity = Identity::of(raw_json);
        let key = self.key_of(&identity)?;
        if let Some(cached) = self.objects.get(&key).filter(|cached| cached.meta().uid == identity.metadata.uid) {
            return Some((key.cluster, cached));
        }
        // A well-formed object was skipped by the filter.
        if (self.decode)(raw_json).is_ok() {
            return None;
        }
        let Decoded { cluster, object, .. } = self.decode_object(&serde_json::value::to_raw_value(&identity).ok()?)?;
        Some((cluster, object))
    }

    fn cluster_of(&self, annotation: Option<&str>) -> Option<Arc<str>> {
        let watched = self.client.cluster_name();
        if &**watched == "*" { annotation.map(Arc::from) } else { Some(watched.clone()) }
    }

    fn key_of(&self, Identity { metadata }: &Identity) -> Option<ObjectKey> {
        let annotation = metadata.annotations.as_ref().and_then(|annotations| annotations.cluster.as_deref());
        let namespace = metadata.namespace.as_deref().unwrap_or_default();
        Some(ObjectKey::new(self.cluster_of(annotation)?, namespace, metadata.name.as_deref()?))
    }
}
