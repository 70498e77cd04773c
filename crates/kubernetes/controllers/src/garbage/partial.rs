//! Metadata-only objects, for kinds that only the garbage collector watches.

use controller_runtime::ApiResource;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{Metadata, Resource};
use serde::{Deserialize, Serialize};
use std::marker::PhantomData;

/// An object of kind `K`, decoded as metadata only.
#[derive(Clone, Deserialize, Serialize)]
#[serde(bound = "")]
pub(super) struct PartialObjectMetadata<K> {
    metadata: ObjectMeta,
    #[serde(skip)]
    kind: PhantomData<fn() -> K>,
}

impl<K> PartialObjectMetadata<K> {
    /// Drops the metadata that the collector does not need.
    pub(super) fn trim(&mut self) {
        self.metadata.annotations = None;
        self.metadata.labels = None;
    }
}

impl<K: ApiResource> Resource for PartialObjectMetadata<K> {
    const API_VERSION: &'static str = K::API_VERSION;
    const GROUP: &'static str = K::GROUP;
    const KIND: &'static str = K::KIND;
    const VERSION: &'static str = K::VERSION;
    const URL_PATH_SEGMENT: &'static str = K::URL_PATH_SEGMENT;
    type Scope = K::Scope;
}

impl<K: ApiResource> Metadata for PartialObjectMetadata<K> {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
