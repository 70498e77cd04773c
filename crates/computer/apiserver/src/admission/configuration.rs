//! Loads the objects that configure admission in a cluster.

use super::GROUP;
use crate::storage::{LogicalClusterRecord, Reader};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use serde_json::Value;
use std::collections::HashMap;

pub(super) const VALIDATING_POLICIES: &str = "validatingadmissionpolicies";
pub(super) const VALIDATING_BINDINGS: &str = "validatingadmissionpolicybindings";
pub(super) const MUTATING_POLICIES: &str = "mutatingadmissionpolicies";
pub(super) const MUTATING_BINDINGS: &str = "mutatingadmissionpolicybindings";
pub(super) const VALIDATING_WEBHOOKS: &str = "validatingwebhookconfigurations";
pub(super) const MUTATING_WEBHOOKS: &str = "mutatingwebhookconfigurations";

const ALL_RESOURCES: [&str; 6] = [
    VALIDATING_BINDINGS,
    VALIDATING_POLICIES,
    MUTATING_BINDINGS,
    MUTATING_POLICIES,
    VALIDATING_WEBHOOKS,
    MUTATING_WEBHOOKS,
];

/// A cluster's webhook configurations, policies and bindings, by resource.
#[derive(Debug, Default)]
pub(crate) struct Configuration(HashMap<&'static str, Vec<Value>>);

impl Configuration {
    pub(crate) async fn read(reader: &Reader, cluster_record: &LogicalClusterRecord) -> Result<Self, ApiError> {
        let mut by_resource = HashMap::new();
        for resource in ALL_RESOURCES {
            let kind = GroupResource { group: GROUP.into(), resource: resource.into() };
            by_resource.insert(resource, reader.list_in(cluster_record, &kind, None).await?);
        }
        Ok(Self(by_resource))
    }

    pub(super) fn objects(&self, resource: &str) -> &[Value] {
        self.0.get(resource).map(Vec::as_slice).unwrap_or_default()
    }

    /// The total size of the objects as JSON.
    pub(crate) fn size_bytes(&self) -> usize {
        self.0.values().flatten().map(|object| object.to_string().len()).sum()
    }
}
