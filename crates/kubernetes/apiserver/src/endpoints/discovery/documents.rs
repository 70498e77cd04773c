//! The discovery documents: `/api`, `/apis`, per group and version, and aggregated.

use apimachinery::builtin::apiextensions::version_priority;
use apimachinery::definition::{ResourceDefinition, Scope};
use bytes::Bytes;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;
use uuid::Uuid;

/// A document and the hash of its content.
#[derive(Clone, Debug)]
pub(crate) struct Document {
    pub(crate) json: Bytes,
    pub(crate) etag: String,
}

impl Document {
    pub(crate) fn new(value: &Value) -> Self {
        let json = Bytes::from(value.to_string());
        let etag = format!("\"{}\"", Uuid::new_v5(&Uuid::NAMESPACE_URL, &json).simple().to_string().to_uppercase());
        Self { json, etag }
    }
}

/// The discovery documents for one set of definitions.
#[derive(Debug)]
pub(crate) struct Documents {
    by_path: BTreeMap<String, Document>,
    aggregated: BTreeMap<&'static str, Document>,
}

/// An API group with the definitions of each version.
struct Group<'a> {
    name: &'a str,
    /// Whether only the cluster's own CRDs or bindings give the group its place in the list.
    is_custom: bool,
    versions: Vec<(&'a str, Vec<&'a ResourceDefinition>)>,
}

impl Documents {
    /// `custom` is the range of `definitions` that come from the cluster's own CRDs and bindings. Their groups are
    /// sorted as in Kubernetes, because kubectl resolves an ambiguous resource name to the first group that has it.
    pub(super) fn new(definitions: &[Arc<ResourceDefinition>], custom: &Range<usize>) -> Self {
        let mut groups = group_definitions(definitions, custom);
        custom_groups(&mut groups).sort_by_cached_key(first_api_service_name);
        let mut by_path = BTreeMap::new();
        let core: Vec<&str> =
            groups.iter().filter(|g| g.name.is_empty()).flat_map(|g| g.versions.iter().map(|(v, _)| *v)).collect();
        let versions = json!({"kind": "APIVersions", "versions": core, "serverAddressByClientCIDRs": []});
        by_path.insert("/api".to_owned(), Document::new(&versions));
        let named_groups: Vec<&Group<'_>> = groups.iter().filter(|g| !g.name.is_empty()).collect();
        let list: Vec<Value> = named_groups.iter().map(|group| group_json(group)).collect();
        let list = json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": list});
        by_path.insert("/apis".to_owned(), Document::new(&list));
        for group in &groups {
            if !group.name.is_empty() {
                let mut value = group_json(group);
                value["kind"] = "APIGroup".into();
                value["apiVersion"] = "v1".into();
                by_path.insert(format!("/apis/{}", group.name), Document::new(&value));
            }
            for (version, definitions) in &group.versions {
                let path = if group.name.is_empty() {
                    format!("/api/{version}")
                } else {
                    format!("/apis/{}/{version}", group.name)
                };
                by_path.insert(path, Document::new(&resource_list(group.name, version, definitions)));
            }
        }
        // Unlike the legacy list, aggregated discovery ignores the versions.
        custom_groups(&mut groups).sort_by_key(|group| group.name);
        let aggregate = |is_core: bool| {
            let items: Vec<Value> =
                groups.iter().filter(|g| g.name.is_empty() == is_core).map(aggregated_group).collect();
            Document::new(&json!({
                "kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "metadata": {},
                "items": items,
            }))
        };
        let aggregated = BTreeMap::from([("/api", aggregate(true)), ("/apis", aggregate(false))]);
        Self { by_path, aggregated }
    }

    /// Every path that has a document.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &str> {
        self.by_path.keys().map(String::as_str)
    }

    /// The document at a path.
    pub(crate) fn get(&self, path: &str) -> Option<&Document> {
        self.by_path.get(path)
    }

    /// The aggregated (v2) document at `/api` or `/apis`.
    pub(crate) fn aggregated(&self, path: &str) -> Option<&Document> {
        self.aggregated.get(path)
    }
}

/// The custom groups, which are adjacent.
fn custom_groups<'a, 'b>(groups: &'b mut [Group<'a>]) -> &'b mut [Group<'a>] {
    let start = groups.iter().take_while(|group| !group.is_custom).count();
    let count = groups.iter().filter(|group| group.is_custom).count();
    &mut groups[start..start + count]
}

/// The lowest name among the APIServices of a group, each of which is `<version>.<group>`.
fn first_api_service_name(group: &Group<'_>) -> Option<String> {
    group.versions.iter().map(|(version, _)| format!("{version}.{}", group.name)).min()
}

fn group_definitions<'a>(definitions: &'a [Arc<ResourceDefinition>], custom: &Range<usize>) -> Vec<Group<'a>> {
    let mut groups: Vec<Group<'_>> = Vec::new();
    let (mut group_indices, mut version_indices) = (HashMap::new(), HashMap::new());
    for (position, definition) in definitions.iter().enumerate() {
        let gvk = &definition.gvk;
        let index = *group_indices.entry(&gvk.group).or_insert_with(|| {
            groups.push(Group { name: &gvk.group, is_custom: custom.contains(&position), versions: Vec::new() });
            groups.len() - 1
        });
        let versions = &mut groups[index].versions;
        let index = *version_indices.entry((&gvk.group, &gvk.version)).or_insert_with(|| {
            versions.push((&gvk.version, Vec::new()));
            versions.len() - 1
        });
        versions[index].1.push(definition);
    }
    for group in &mut groups {
        group.versions.sort_by_key(|(version, _)| version_priority(version));
    }
    for (_, definitions) in groups.iter_mut().flat_map(|g| &mut g.versions) {
        definitions.sort_by(|a, b| a.names.plural.cmp(&b.names.plural));
    }
    groups
}

fn group_json(group: &Group<'_>) -> Value {
    let versions: Vec<Value> = group
        .versions
        .iter()
        .map(|(version, _)| json!({"groupVersion": format!("{}/{version}", group.name), "version": version}))
        .collect();
    let preferred = versions.first().cloned().unwrap_or_default();
    json!({"name": group.name, "versions": versions, "preferredVersion": preferred})
}

/// The discovery entry of a subresource.
struct Subresource<'a> {
    name: &'a str,
    group: &'a str,
    version: &'a str,
    kind: &'a str,
    verbs: Vec<&'a str>,
}

fn subresources(definition: &ResourceDefinition) -> Vec<Subresource<'_>> {
    const READ_WRITE_VERBS: [&str; 3] = ["get", "patch", "update"];
    let gvk = &definition.gvk;
    let mut entries: Vec<Subresource<'_>> = definition
        .subresources
        .connect
        .iter()
        .map(|connect| Subresource {
            name: &connect.name,
            group: &connect.kind.group,
            version: &connect.kind.version,
            kind: &connect.kind.kind,
            verbs: connect.verbs.iter().map(String::as_str).collect(),
        })
        .collect();
    if definition.subresources.status {
        let (group, version, kind) = (&gvk.group, &gvk.version, &gvk.kind);
        entries.push(Subresource { name: "status", group, version, kind, verbs: READ_WRITE_VERBS.to_vec() });
    }
    if definition.subresources.scale.is_some() {
        entries.push(Subresource {
            name: "scale",
            group: "autoscaling",
            version: "v1",
            kind: "Scale",
            verbs: READ_WRITE_VERBS.to_vec(),
        });
    }
    entries.sort_by(|a, b| a.name.cmp(b.name));
    entries
}

fn resource_list(group: &str, version: &str, definitions: &[&ResourceDefinition]) -> Value {
    let mut resources = Vec::new();
    for definition in definitions {
        let namespaced = definition.scope == Scope::Namespaced;
        let mut resource = json!({
            "name": definition.names.plural,
            "singularName": definition.names.singular,
            "namespaced": namespaced,
            "kind": definition.gvk.kind,
            "verbs": definition.verbs,
        });
        if !definition.names.short_names.is_empty() {
            resource["shortNames"] = json!(definition.names.short_names);
        }
        if !definition.names.categories.is_empty() {
            resource["categories"] = json!(definition.names.categories);
        }
        if definition.verbs.iter().any(|verb| verb == "list") {
            resource["storageVersionHash"] = storage_version_hash(definition).into();
        }
        resources.push(resource);
        for subresource in subresources(definition) {
            let mut resource = json!({
                "name": format!("{}/{}", definition.names.plural, subresource.name),
                "singularName": "",
                "namespaced": namespaced,
                "kind": subresource.kind,
                "verbs": subresource.verbs,
            });
            if (subresource.group, subresource.version)
                != (definition.gvk.group.as_str(), definition.gvk.version.as_str())
            {
                resource["group"] = subresource.group.into();
                resource["version"] = subresource.version.into();
            }
            resources.push(resource);
        }
    }
    let group_version = if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };
    json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": group_version, "resources": resources})
}

fn aggregated_group(group: &Group<'_>) -> Value {
    let versions: Vec<Value> = group
        .versions
        .iter()
        .map(|(version, definitions)| {
            let resources: Vec<Value> = definitions.iter().map(|definition| aggregated_resource(definition)).collect();
            json!({"version": version, "freshness": "Current", "resources": resources})
        })
        .collect();
    let metadata = if group.name.is_empty() { json!({}) } else { json!({"name": group.name}) };
    json!({"metadata": metadata, "versions": versions})
}

fn aggregated_resource(definition: &ResourceDefinition) -> Value {
    let gvk = &definition.gvk;
    let mut resource = Map::new();
    resource.insert("resource".into(), definition.names.plural.clone().into());
    resource.insert("responseKind".into(), json!({"group": gvk.group, "version": gvk.version, "kind": gvk.kind}));
    let scope = if definition.scope == Scope::Namespaced { "Namespaced" } else { "Cluster" };
    resource.insert("scope".into(), scope.into());
    resource.insert("singularResource".into(), definition.names.singular.clone().into());
    resource.insert("verbs".into(), json!(definition.verbs));
    if !definition.names.short_names.is_empty() {
        resource.insert("shortNames".into(), json!(definition.names.short_names));
    }
    if !definition.names.categories.is_empty() {
        resource.insert("categories".into(), json!(definition.names.categories));
    }
    let subresources: Vec<Value> = subresources(definition)
        .iter()
        .map(|subresource| {
            json!({
                "subresource": subresource.name,
                "responseKind": {"group": subresource.group, "version": subresource.version, "kind": subresource.kind},
                "verbs": subresource.verbs,
            })
        })
        .collect();
    if !subresources.is_empty() {
        resource.insert("subresources".into(), subresources.into());
    }
    Value::Object(resource)
}

/// The first eight bytes of the SHA-256 of `group/version/kind`, as in kube-apiserver.
fn storage_version_hash(definition: &ResourceDefinition) -> String {
    use base64::Engine as _;
    let gvk = &definition.gvk;
    let text = format!("{}/{}/{}", gvk.group, gvk.version, gvk.kind);
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    base64::engine::general_purpose::STANDARD.encode(digest.as_ref().get(..8).unwrap_or_default())
}
