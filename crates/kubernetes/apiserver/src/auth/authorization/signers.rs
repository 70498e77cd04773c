//! Authorizes approving and signing CertificateSigningRequests.
//!
//! These require the verb `approve` or `sign` on the resource `signers`, for the signer's name or for `<domain>/*`. See
//! "Certificates and Certificate Signing Requests" in the Kubernetes documentation.

use super::{Attributes, Authorizer};
use crate::storage::Reader;
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::builtin::admission::signers::{GROUP, is_request};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;

/// The additional verb on `signers` that a request requires.
fn required_verb(user: &UserInfo, attributes: &Attributes) -> Option<&'static str> {
    let kind = GroupResource { group: attributes.group.clone(), resource: attributes.resource.clone() };
    let is_write = matches!(attributes.verb.as_str(), "patch" | "update");
    if !is_request(&kind) || !is_write || user.in_group(GROUP_MASTERS) {
        return None;
    }
    match attributes.subresource.as_str() {
        "approval" => Some("approve"),
        "status" => Some("sign"),
        _ => None,
    }
}

/// Computes [`crate::request::RequestContext::signer`]: the CSR's signer if the user is authorized for it, an empty
/// string if not, and `None` if no check is needed.
pub(crate) async fn authorized_signer(
    authorizer: &Authorizer,
    reader: &Reader,
    cluster: &str,
    user: &UserInfo,
    attributes: &Attributes,
) -> Result<Option<String>, ApiError> {
    let Some(verb) = required_verb(user, attributes) else { return Ok(None) };
    let kind = GroupResource { group: attributes.group.clone(), resource: attributes.resource.clone() };
    let csr = reader.get(cluster, &kind, None, &attributes.name).await?;
    let signer = csr.map(|csr| csr["spec"]["signerName"].as_str().unwrap_or_default().to_owned());
    let signer = signer.unwrap_or_default();
    let domain_wildcard = signer.split_once('/').map(|(domain, _)| format!("{domain}/*"));
    for name in domain_wildcard.into_iter().chain([signer.clone()]) {
        let attributes = Attributes {
            verb: verb.into(),
            group: GROUP.into(),
            version: "*".into(),
            resource: "signers".into(),
            name,
            ..Attributes::default()
        };
        if authorizer.allows(cluster, user, &attributes, None).await? {
            return Ok(Some(signer));
        }
    }
    Ok(Some(String::new()))
}
