//! The objects that say how admission works in a cluster, as they were read together.

use super::GROUP;
use crate::registry::{LogicalClusterRecord, Registry};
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

const ALL: [&str; 6] = [
    VALIDATING_BINDINGS,
    VALIDATING_POLICIES,
    MUTATING_BINDINGS,
    MUTATING_POLICIES,
    VALIDATING_WEBHOOKS,
    MUTATING_WEBHOOKS,
];

/// Everything that configures the admission of a cluster.
#[derive(Debug, Default)]
pub(crate) struct Configuration(HashMap<&'static str, Vec<Value>>);

impl Configuration {
    /// Reads that of a cluster.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) async fn read(registry: &Registry, record: &LogicalClusterRecord) -> Result<Self, ApiError> {
        let mut all = HashMap::new();
        for resource in ALL {
            let kind = GroupResource { group: GROUP.into(), resource: resource.into() };
            all.insert(resource, registry.all(record, &kind, None).await?);
        }
        Ok(Self(all))
    }

    /// The objects of one kind.
    pub(super) fn of(&self, resource: &str) -> &[Value] {
        self.0.get(resource).map(Vec::as_slice).unwrap_or_default()
    }

    /// Its size as JSON.
    pub(crate) fn bytes(&self) -> usize {
        self.0.values().flatten().map(|object| object.to_string().len()).sum()
    }
}
