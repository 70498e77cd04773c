//! Warns the client that writes an Ingress, a Gateway or a route which the proxy does not serve as written.

use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use apiserver::registry::{Part, Strategy, WriteContext};
use async_trait::async_trait;
use runtime::BoxError;
use serde_json::Value;

const GROUP: &str = "networking.k8s.io";
const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";
/// The versions in which the releases of Gateway API serve Gateways and their classes.
const GATEWAY_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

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

/// Adds [`ingress::gateway_warnings`] to the response.
#[derive(Debug)]
pub(crate) struct GatewayWarnings;

#[async_trait]
impl Strategy for GatewayWarnings {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        resource.group == GATEWAY_GROUP
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        let resource = &context.kind.resource().resource;
        let warnings = ingress::gateway_warnings(resource, object, &StoredObjects(context)).await;
        context.warnings.extend(warnings);
        Ok(())
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, _: &Value, new: &mut Value) -> Result<(), ApiError> {
        if matches!(context.part, Part::Main) { self.admit_create(context, new).await } else { Ok(()) }
    }
}

/// The objects in the cluster of a write. The informers may not have a Gateway from the same manifest yet.
struct StoredObjects<'a, 'b>(&'a WriteContext<'b>);

#[async_trait]
impl ingress::GatewayReader for StoredObjects<'_, '_> {
    async fn get(&self, resource: &str, namespace: Option<&str>, name: &str) -> Result<Option<Value>, BoxError> {
        let resource = GroupResource { group: GATEWAY_GROUP.to_owned(), resource: resource.to_owned() };
        for version in GATEWAY_VERSIONS {
            if let Some(object) = self.0.reader().get_served(self.0.record, &resource, version, namespace, name).await?
            {
                return Ok(Some(object));
            }
        }
        Ok(None)
    }
}
