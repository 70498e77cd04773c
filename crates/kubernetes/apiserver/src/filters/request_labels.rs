//! Maps a request to the labels of its metrics.
//!
//! Clients choose the paths and methods of their requests, so only the names of registered kinds and of the standard
//! verbs become label values.

use crate::request::ResourceRequest;
use apimachinery::definition::ResourceDefinition;
use std::collections::HashMap;
use std::sync::Arc;

const VERBS: [&str; 8] = ["get", "list", "watch", "create", "update", "patch", "delete", "deletecollection"];
/// The subresources whose latency and status depend on a tenant's node or Pod. They get the verb `connect`.
const CONNECT_SUBRESOURCES: [&str; 5] = ["attach", "exec", "log", "portforward", "proxy"];

/// The values of the `resource` label.
pub(crate) struct RequestLabels {
    /// `<resource>.<group>` of each registered kind, by group and resource.
    registered: HashMap<String, HashMap<String, Arc<str>>>,
    /// For custom resources, aggregated APIs and unknown resources.
    other: Arc<str>,
    /// For paths that name no resource.
    none: Arc<str>,
}

impl RequestLabels {
    pub(crate) fn new(definitions: &[ResourceDefinition]) -> Self {
        let mut registered: HashMap<String, HashMap<String, Arc<str>>> = HashMap::new();
        for definition in definitions {
            let (group, resource) = (&definition.gvk.group, &definition.names.plural);
            let label = if group.is_empty() { resource.clone() } else { format!("{resource}.{group}") };
            registered.entry(group.clone()).or_default().insert(resource.clone(), label.into());
        }
        Self { registered, other: "other".into(), none: "none".into() }
    }

    /// Returns the `verb` and `resource` labels.
    pub(super) fn get(&self, verb: &str, request: Option<&ResourceRequest>) -> (&'static str, &Arc<str>) {
        let verb = VERBS.into_iter().find(|known| *known == verb).unwrap_or("other");
        let Some(request) = request else { return (verb, &self.none) };
        let is_connect = request.subresource.as_deref().is_some_and(|name| CONNECT_SUBRESOURCES.contains(&name));
        let resource = self.registered.get(&request.group).and_then(|resources| resources.get(&request.resource));
        (if is_connect { "connect" } else { verb }, resource.unwrap_or(&self.other))
    }
}
