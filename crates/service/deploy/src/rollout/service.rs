//! Checks the Service between an app's Ingress and its Pods, which a user may have edited or deleted.

use crate::objects::Kind;
use crate::{NAMESPACE, elements, list_path, text};
use controller_runtime::{Client, ClientError};
use serde_json::Value;

const DELETED: &str = "the Service was deleted; deploy again";
const NO_PODS: &str = "the Service's selector matches no Pod; correct it, or delete the Service and deploy again";

/// Returns the reason that the app's Service passes on no request, if its Ingress uses that Service.
pub(super) async fn read_failure(
    client: &Client,
    deployment: &Value,
    ingress: &Value,
) -> Result<Option<&'static str>, ClientError> {
    let name = text(&deployment["metadata"]["name"]);
    let mut paths = elements(&ingress["spec"]["rules"]).iter().flat_map(|rule| elements(&rule["http"]["paths"]));
    if !paths.any(|path| path["backend"]["service"]["name"] == name) {
        return Ok(None);
    }
    let Some(service) = client.dynamic(Kind::Service.api_kind()).get(NAMESPACE, name).await? else {
        return Ok(Some(DELETED));
    };
    let Some(selector) = foreign_selector(&service, deployment) else { return Ok(None) };
    // The user may have put other Pods, such as a proxy, in front of the app.
    let pods: Value = client.get_json(&list_path("/api/v1", "pods", &selector)).await?;
    let has_pods = !elements(&pods["items"]).is_empty() || !text(&pods["metadata"]["continue"]).is_empty();
    Ok(if has_pods { None } else { Some(NO_PODS) })
}

/// Returns the Service's selector, unless it matches the Deployment's Pod template.
fn foreign_selector(service: &Value, deployment: &Value) -> Option<String> {
    let selector = service["spec"]["selector"].as_object()?;
    let labels = &deployment["spec"]["template"]["metadata"]["labels"];
    if selector.iter().all(|(key, value)| labels[key.as_str()] == *value) {
        return None;
    }
    let requirements: Vec<String> = selector.iter().map(|(key, value)| format!("{key}={}", text(value))).collect();
    Some(requirements.join(","))
}
