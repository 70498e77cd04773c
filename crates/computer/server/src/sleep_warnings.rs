//! Warns the client that gives the annotation [`WAIT_ANNOTATION`] a value without effect.

use api::sleep::WAIT_ANNOTATION;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use apiserver::registry::{Part, Strategy, WriteContext};
use async_trait::async_trait;
use serde_json::Value;

/// Adds the warning to the response.
#[derive(Debug)]
pub(crate) struct SleepWarnings;

#[async_trait]
impl Strategy for SleepWarnings {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        matches!(
            (resource.group.as_str(), resource.resource.as_str()),
            ("", "namespaces" | "replicationcontrollers")
                | ("apps", "daemonsets" | "deployments" | "replicasets" | "statefulsets")
        )
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        let value = object["metadata"]["annotations"][WAIT_ANNOTATION].as_str();
        if value.is_some_and(|value| !matches!(value, "true" | "false")) {
            let warning =
                format!("{WAIT_ANNOTATION} must be \"true\" or \"false\"; any other value counts as \"true\"");
            context.warnings.push(warning);
        }
        Ok(())
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, _: &Value, new: &mut Value) -> Result<(), ApiError> {
        if matches!(context.part, Part::Main) { self.admit_create(context, new).await } else { Ok(()) }
    }
}
