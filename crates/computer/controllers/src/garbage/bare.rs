//! An object of a kind that nobody else in this process watches: nothing but its metadata is read.

use controller_runtime::ApiResource;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{Metadata, Resource};
use serde::{Deserialize, Serialize};
use std::marker::PhantomData;

/// An object of kind `K` without its contents.
#[derive(Clone, Deserialize, Serialize)]
#[serde(bound = "")]
pub(super) struct Bare<K> {
    metadata: ObjectMeta,
    #[serde(skip)]
    kind: PhantomData<fn() -> K>,
}

impl<K> Bare<K> {
    /// Leaves out of the metadata what the collector does not ask for.
    pub(super) fn trim(&mut self) {
        self.metadata.annotations = None;
        self.metadata.labels = None;
    }
}

impl<K: ApiResource> Resource for Bare<K> {
    const API_VERSION: &'static str = K::API_VERSION;
    const GROUP: &'static str = K::GROUP;
    const KIND: &'static str = K::KIND;
    const VERSION: &'static str = K::VERSION;
    const URL_PATH_SEGMENT: &'static str = K::URL_PATH_SEGMENT;
    type Scope = K::Scope;
}

impl<K: ApiResource> Metadata for Bare<K> {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
