//! OpenAPI v2 and v3 documents, generated lazily from resource definitions.
//!
//! The layout matches upstream, because `kubectl explain`, `apply` and `--validate` depend on it: shared types are
//! named components, operations have `x-kubernetes-action` and `x-kubernetes-group-version-kind`, and lists have merge
//! extensions.

mod components;
mod custom;
mod gnostic;
mod meta;
mod operations;
mod paths;
mod v2;
mod v3;

#[cfg(test)]
mod tests;

use crate::definition::{GroupVersionKind, ResourceDefinition};
use crate::schema::Schema;
use components::Components;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use uuid::Uuid;

/// Value of `info.title`.
const TITLE: &str = "Kubernetes";
/// Version of the API that the definitions follow.
const API_VERSION: &str = "v1.36";

/// A generated document.
#[derive(Clone, Debug)]
pub struct Document {
    /// JSON.
    pub json: Arc<[u8]>,
    /// Hash of the content, for `ETag` and the index's `?hash=`.
    pub hash: Arc<str>,
}

impl Document {
    fn new(value: &Value) -> Self {
        let json = value.to_string().into_bytes();
        let hash =
            Uuid::new_v5(&Uuid::NAMESPACE_URL, &json).simple().encode_upper(&mut Uuid::encode_buffer()).to_owned();
        Self { json: json.into(), hash: hash.into() }
    }
}

/// The definitions and cached v3 document of one group-version.
#[derive(Debug)]
struct GroupVersion {
    definitions: Vec<Arc<ResourceDefinition>>,
    document: OnceLock<Document>,
}

/// The OpenAPI documents of one set of definitions.
#[derive(Debug)]
pub struct OpenApi {
    /// By path in the index: `api/v1`, `apis/apps/v1`.
    group_versions: BTreeMap<String, GroupVersion>,
    /// Explicit components, which take precedence over types embedded in definitions.
    explicit_components: Arc<BTreeMap<String, Arc<Schema>>>,
    /// The document set that this one extends.
    base: Option<Arc<OpenApi>>,
    /// See [`Self::with_default_kinds`].
    default_kinds: BTreeSet<GroupVersionKind>,
    components: OnceLock<Components>,
    v2: OnceLock<Document>,
    v2_protobuf: OnceLock<Arc<[u8]>>,
}

impl OpenApi {
    /// Documents for `definitions`; nothing is generated yet. `components` are shared types keyed by name, such as
    /// `io.k8s.api.core.v1.PodSpec`. Other types are collected from `definitions`.
    pub fn new(definitions: Vec<Arc<ResourceDefinition>>, components: BTreeMap<String, Arc<Schema>>) -> Self {
        Self::from_parts(definitions, Arc::new(components), None)
    }

    /// Extends `base` with `definitions`, reusing the documents of unaffected group-versions.
    pub fn over(base: &Arc<Self>, mut definitions: Vec<Arc<ResourceDefinition>>) -> Self {
        // A document must include all kinds of its group-version.
        let affected_paths: BTreeSet<String> =
            definitions.iter().map(|definition| index_path(&definition.gvk)).collect();
        let base_group_versions = affected_paths.iter().filter_map(|path| base.group_versions.get(path));
        definitions.extend(base_group_versions.flat_map(|group_version| group_version.definitions.iter().cloned()));
        Self::from_parts(definitions, Arc::clone(&base.explicit_components), Some(Arc::clone(base)))
    }

    /// Marks the custom kinds that are served without a CRD. The JSON of v2 lists their fields even where they preserve
    /// unknown ones, because OpenTofu reads the fields of a kind from its CRD or else from that document. The protobuf
    /// does not, because kubectl validates with it and would reject the unknown fields.
    pub fn with_default_kinds(self, default_kinds: BTreeSet<GroupVersionKind>) -> Self {
        Self { default_kinds, ..self }
    }

    fn from_parts(
        definitions: Vec<Arc<ResourceDefinition>>,
        explicit_components: Arc<BTreeMap<String, Arc<Schema>>>,
        base: Option<Arc<Self>>,
    ) -> Self {
        let mut group_versions = BTreeMap::new();
        for definition in definitions {
            let entry = group_versions.entry(index_path(&definition.gvk));
            let group_version =
                entry.or_insert_with(|| GroupVersion { definitions: Vec::new(), document: OnceLock::new() });
            group_version.definitions.push(definition);
        }
        Self {
            group_versions,
            explicit_components,
            base,
            default_kinds: BTreeSet::new(),
            components: OnceLock::new(),
            v2: OnceLock::new(),
            v2_protobuf: OnceLock::new(),
        }
    }

    /// The index at `/openapi/v3`. `prefix` is put before each URL: empty, or `/clusters/<name>` if the request selects
    /// one of the server's clusters by path.
    pub fn v3_index(&self, prefix: &str) -> Arc<[u8]> {
        let mut hashes = BTreeMap::new();
        self.collect_hashes(&mut hashes);
        let url = |path: &str, hash: &str| format!("{prefix}/openapi/v3/{path}?hash={hash}");
        let paths: Map<String, Value> = hashes
            .into_iter()
            .map(|(path, hash)| (path.to_owned(), json!({"serverRelativeURL": url(path, &hash)})))
            .collect();
        json!({ "paths": paths }).to_string().into_bytes().into()
    }

    /// The document of a group-version, by the path of the index: `api/v1`, `apis/apps/v1`.
    pub fn v3(&self, path: &str) -> Option<Document> {
        let in_this_layer = self.group_versions.get(path).map(|group_version| self.document(group_version));
        in_this_layer.or_else(|| self.base.as_ref()?.v3(path))
    }

    fn collect_hashes<'a>(&'a self, hashes: &mut BTreeMap<&'a str, Arc<str>>) {
        if let Some(base) = &self.base {
            base.collect_hashes(hashes);
        }
        for (path, group_version) in &self.group_versions {
            hashes.insert(path, self.document(group_version).hash);
        }
    }

    /// Returns the definitions of this document set and of those that it extends, without duplicates.
    fn definitions(&self) -> Vec<&Arc<ResourceDefinition>> {
        let mut by_path: BTreeMap<&str, &GroupVersion> = BTreeMap::new();
        let mut layer = Some(self);
        while let Some(documents) = layer {
            for (path, group_version) in &documents.group_versions {
                by_path.entry(path).or_insert(group_version);
            }
            layer = documents.base.as_deref();
        }
        by_path.into_values().flat_map(|group_version| &group_version.definitions).collect()
    }

    /// The document at `/openapi/v2`.
    pub fn v2(&self) -> Document {
        let generate = || Document::new(&v2::document(self.components(), &self.definitions(), &self.default_kinds));
        self.v2.get_or_init(generate).clone()
    }

    /// The document at `/openapi/v2` in protobuf.
    pub fn v2_protobuf(&self) -> Arc<[u8]> {
        let generate =
            || gnostic::encode_document(&v2::document(self.components(), &self.definitions(), &BTreeSet::new())).into();
        Arc::clone(self.v2_protobuf.get_or_init(generate))
    }

    fn document(&self, group_version: &GroupVersion) -> Document {
        let generate = || Document::new(&v3::document(self.components(), &group_version.definitions));
        group_version.document.get_or_init(generate).clone()
    }

    fn components(&self) -> &Components {
        self.components.get_or_init(|| Components::collect(&self.explicit_components, self.definitions().into_iter()))
    }
}

/// Renders a schema without named types as the `openAPIV3Schema` of a CRD.
pub fn crd_schema(schema: &Schema) -> Value {
    Components::collect(&BTreeMap::new(), std::iter::empty()).render_inline(schema, true)
}

/// `api/v1` or `apis/<group>/<version>`.
fn index_path(gvk: &GroupVersionKind) -> String {
    if gvk.group.is_empty() { format!("api/{}", gvk.version) } else { format!("apis/{}/{}", gvk.group, gvk.version) }
}

fn gvk_json(gvk: &GroupVersionKind) -> Value {
    json!({"group": gvk.group, "version": gvk.version, "kind": gvk.kind})
}
