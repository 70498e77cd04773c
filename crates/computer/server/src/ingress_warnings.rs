//! Warns the client that writes an Ingress which the built-in controller does not serve as written.

use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use apiserver::registry::{Part, Strategy, WriteContext};
use async_trait::async_trait;
use serde_json::Value;

const GROUP: &str = "networking.k8s.io";

/// Adds [`ingress::warnings`] to the response.
#[derive(Debug)]
pub(crate) struct IngressWarnings;

#[async_trait]
impl Strategy for IngressWarnings {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        resource.group == GROUP && resource.resource == "ingresses"
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        let resource = GroupResource { group: GROUP.to_owned(), resource: "ingressclasses".to_owned() };
        let classes = context.reader().list_in(context.record, &resource, None).await?;
        context.warnings.extend(ingress::warnings(object, &classes));
        Ok(())
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, _: &Value, new: &mut Value) -> Result<(), ApiError> {
        if matches!(context.part, Part::Main) { self.admit_create(context, new).await } else { Ok(()) }
    }
}
