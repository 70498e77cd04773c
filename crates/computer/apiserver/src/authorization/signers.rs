//! Who may decide about the certificate requests to a signer, and who answers them: the verbs `approve` and `sign`
//! on the resource `signers`, for one signer or all of a domain. Source: the Kubernetes documentation "Certificates
//! and Certificate Signing Requests".

use super::{Attributes, Authorizer};
use crate::registry::Registry;
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::builtin::admission::signers::{GROUP, is_request};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;

/// The verb on signers that a request needs besides its own.
fn needed(user: &UserInfo, asked: &Attributes) -> Option<&'static str> {
    let kind = GroupResource { group: asked.group.clone(), resource: asked.resource.clone() };
    let writes = matches!(asked.verb.as_str(), "patch" | "update");
    if !is_request(&kind) || !writes || user.in_group(GROUP_MASTERS) {
        return None;
    }
    match asked.subresource.as_str() {
        "approval" => Some("approve"),
        "status" => Some("sign"),
        _ => None,
    }
}

/// The only signer for whom a user may do what is asked, for [`crate::request::RequestContext`]: that of the request
/// it is about, or an empty one. `None` where that is no question.
pub(crate) async fn allowed(
    authorizer: &Authorizer,
    registry: &Registry,
    cluster: &str,
    user: &UserInfo,
    asked: &Attributes,
) -> Result<Option<String>, ApiError> {
    let Some(verb) = needed(user, asked) else { return Ok(None) };
    let kind = GroupResource { group: asked.group.clone(), resource: asked.resource.clone() };
    let request = registry.get(cluster, &kind, None, &asked.name).await?;
    let signer = request.map(|request| request["spec"]["signerName"].as_str().unwrap_or_default().to_owned());
    let signer = signer.unwrap_or_default();
    let domain = signer.split_once('/').map(|(domain, _)| format!("{domain}/*"));
    for name in domain.into_iter().chain([signer.clone()]) {
        let asked = Attributes {
            verb: verb.into(),
            group: GROUP.into(),
            version: "*".into(),
            resource: "signers".into(),
            name,
            ..Attributes::default()
        };
        if authorizer.allows(cluster, user, &asked, None).await? {
            return Ok(Some(signer));
        }
    }
    Ok(Some(String::new()))
}
