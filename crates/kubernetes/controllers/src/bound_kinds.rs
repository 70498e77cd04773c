//! Looks up the kinds that a cluster serves through APIBindings.
//!
//! The kinds are read from the API on each use, because an informer would cost memory for every bound cluster.

use apimachinery::definition::ResourceDefinition;
use controller_runtime::{ApiKind, Client, ClientError};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The API group of APIBinding.
pub(crate) const GROUP: &str = "apis.kcp.io";

#[derive(Clone, Copy, Debug)]
pub(crate) struct BoundKinds {
    has_bindings: bool,
}

impl BoundKinds {
    pub(crate) fn new(definitions: &[ResourceDefinition]) -> Self {
        Self { has_bindings: definitions.iter().any(|definition| definition.gvk.group == GROUP) }
    }

    /// The bound kinds of the client's cluster, each in its preferred version.
    pub(crate) async fn list(self, client: &Client) -> Result<Vec<ApiKind>, ClientError> {
        if !self.has_bindings {
            return Ok(Vec::new());
        }
        let bindings = get(client, &format!("/apis/{GROUP}/v1alpha2/apibindings")).await?;
        let mut groups: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for bound in items(&bindings["items"]).iter().flat_map(|binding| items(&binding["status"]["boundResources"])) {
            // The objects may be those of a tenant's own CRD, so the group is checked before it becomes part of a path.
            if apimachinery::validation::dns1123_subdomain(text(&bound["group"])).is_empty() {
                groups.entry(text(&bound["group"])).or_default().insert(text(&bound["resource"]));
            }
        }
        let mut kinds = Vec::new();
        for (group, mut plurals) in groups {
            let versions = get(client, &format!("/apis/{group}")).await?;
            for version in items(&versions["versions"]).iter().map(|version| text(&version["version"])) {
                let resources = get(client, &format!("/apis/{group}/{version}")).await?;
                let resources = items(&resources["resources"]).iter();
                kinds.extend(resources.filter(|resource| plurals.remove(text(&resource["name"]))).map(|resource| {
                    ApiKind {
                        group: group.to_owned().into(),
                        version: version.to_owned().into(),
                        kind: text(&resource["kind"]).to_owned().into(),
                        plural: text(&resource["name"]).to_owned().into(),
                        namespaced: resource["namespaced"] == true,
                    }
                }));
            }
        }
        Ok(kinds)
    }
}

/// Returns null if the path does not exist.
async fn get(client: &Client, path: &str) -> Result<Value, ClientError> {
    match client.get_json(path).await {
        Err(error) if error.is_not_found() => Ok(Value::Null),
        result => result,
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
