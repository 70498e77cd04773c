//! Changes an app's Service and Ingress where a run must not, because the earlier release still needs them.

use crate::objects::{self, Kind, annotation, is_managed};
use crate::{NAMESPACE, ignore_not_found, removed_url};
use controller_runtime::{Client, ClientError, DeleteOptions};
use node_api::apps::ALIASES_ANNOTATION;
use serde_json::Value;

/// Gives the Service the aliases of the release that runs.
pub(super) async fn set_aliases(client: &Client, app: &str, template: &Value) -> Result<(), ClientError> {
    let aliases = annotation(template, ALIASES_ANNOTATION);
    edit_service(client, app, |service| objects::set_annotation(service, ALIASES_ANNOTATION, aliases)).await
}

/// Deletes the Ingress of an app whose release without a URL has worked.
pub(super) async fn remove_url(client: &Client, app: &str, template: &Value) -> Result<(), ClientError> {
    let ingresses = client.dynamic(Kind::Ingress.api_kind());
    if let Some(ingress) = ingresses.get(NAMESPACE, app).await?.filter(is_managed) {
        let edit = |service: &mut Value| {
            objects::remove_ingress_port(service, template);
            removed_url::record(service, &ingress);
        };
        edit_service(client, app, edit).await?;
        ignore_not_found(ingresses.delete(NAMESPACE, app, &DeleteOptions::default()).await)?;
    }
    Ok(())
}

async fn edit_service(client: &Client, app: &str, edit: impl FnOnce(&mut Value)) -> Result<(), ClientError> {
    let services = client.dynamic(Kind::Service.api_kind());
    let Some(service) = services.get(NAMESPACE, app).await?.filter(is_managed) else { return Ok(()) };
    let mut edited = service.clone();
    edit(&mut edited);
    if edited != service {
        services.update(NAMESPACE, app, &edited).await?;
    }
    Ok(())
}
