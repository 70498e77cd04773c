//! Loads the objects that configure admission in a cluster.

use super::GROUP;
use crate::expressions::estimate_memory;
use crate::storage::encoding::Object;
use crate::storage::{LogicalClusterRecord, Reader};
use apimachinery::definition::GroupResource;
use apimachinery::size::Size;
use apimachinery::status::ApiError;
use serde_json::{Value, json};
use std::collections::HashMap;

pub(super) const VALIDATING_POLICIES: &str = "validatingadmissionpolicies";
pub(super) const VALIDATING_BINDINGS: &str = "validatingadmissionpolicybindings";
pub(super) const MUTATING_POLICIES: &str = "mutatingadmissionpolicies";
pub(super) const MUTATING_BINDINGS: &str = "mutatingadmissionpolicybindings";
pub(super) const VALIDATING_WEBHOOKS: &str = "validatingwebhookconfigurations";
pub(super) const MUTATING_WEBHOOKS: &str = "mutatingwebhookconfigurations";

/// Maximum memory of the admission configuration of one cluster.
const MAX_CONFIGURATION_BYTES: usize = 48 << 20;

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

/// A [`Configuration`] that has not been parsed.
pub(super) struct StoredConfiguration(Vec<(&'static str, Object)>);

impl StoredConfiguration {
    pub(super) async fn read(reader: &Reader, cluster_record: &LogicalClusterRecord) -> Result<Self, ApiError> {
        let mut objects = Vec::new();
        for resource in ALL_RESOURCES {
            let kind = GroupResource { group: GROUP.into(), resource: resource.into() };
            let listed = reader.list_encoded(cluster_record, &kind).await?;
            objects.extend(listed.into_iter().map(|object| (resource, object)));
        }
        Ok(Self(objects))
    }

    /// The total size of the objects as JSON.
    pub(super) fn size_bytes(&self) -> usize {
        self.0.iter().map(|(_, object)| object.len()).sum()
    }

    /// Parses the objects, and estimates the memory that they need until and after they are compiled.
    ///
    /// # Errors
    /// 413 if that exceeds [`MAX_CONFIGURATION_BYTES`].
    pub(super) fn parse(&self) -> Result<(Configuration, usize), ApiError> {
        let (mut configuration, mut bytes) = (Configuration::default(), 0);
        for (resource, object) in &self.0 {
            let mut object = object.parse()?;
            if let Some(fields) = object.as_object_mut() {
                fields.remove("status");
            }
            object["metadata"] = json!({"name": object["metadata"]["name"]});
            bytes += Size::of(&object).decoded_bytes + expressions_memory(&object);
            if bytes > MAX_CONFIGURATION_BYTES {
                let message = format!(
                    "the cluster's admission policies, bindings and webhook configurations need more than \
                     {MAX_CONFIGURATION_BYTES} bytes of memory: delete some of them"
                );
                return Err(ApiError::new(413, "RequestEntityTooLarge", message));
            }
            configuration.0.entry(resource).or_default().push(object);
        }
        Ok((configuration, bytes))
    }
}

/// The estimated memory of the CEL expressions in a policy or a webhook configuration.
pub(super) fn expressions_memory(value: &Value) -> usize {
    let field_memory = |(name, value): (&String, &Value)| match (name.as_str(), value) {
        ("expression" | "messageExpression" | "valueExpression", Value::String(source)) => estimate_memory(source),
        _ => expressions_memory(value),
    };
    match value {
        Value::Array(items) => items.iter().map(expressions_memory).sum(),
        Value::Object(fields) => fields.iter().map(field_memory).sum(),
        _ => 0,
    }
}

impl Configuration {
    pub(super) fn objects(&self, resource: &str) -> &[Value] {
        self.0.get(resource).map(Vec::as_slice).unwrap_or_default()
    }
}
