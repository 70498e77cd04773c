//! Warns the client that gives a Cluster cloud nodes on a server without a cloud account.

use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use apiserver::registry::{Part, Strategy, WriteContext};
use async_trait::async_trait;
use serde_json::Value;

const MESSAGE: &str = "this server has no cloud account, so the cluster gets no node; remove spec.nodes.cloud, or run \
    `serve` with --cloud";

/// Adds the warning to the response.
#[derive(Debug)]
pub(crate) struct CloudWarnings;

#[async_trait]
impl Strategy for CloudWarnings {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        resource.group == api::GROUP && resource.resource == "clusters"
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        if object["spec"]["nodes"]["cloud"] == true {
            context.warnings.push(MESSAGE.to_owned());
        }
        Ok(())
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, _: &Value, new: &mut Value) -> Result<(), ApiError> {
        if matches!(context.part, Part::Main) { self.admit_create(context, new).await } else { Ok(()) }
    }
}
