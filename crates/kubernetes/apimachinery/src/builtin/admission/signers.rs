//! Policy of the built-in certificate signers. Source: the Kubernetes documentation "Certificates and Certificate
//! Signing Requests", and upstream's signing controller and its plugin `CertificateSubjectRestriction`.

use crate::auth::{GROUP_MASTERS, GROUP_NODES};
use crate::builtin::common::value::{ensure_object, int_field, list_field, set_field, str_field};
use crate::definition::GroupResource;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// API group of CertificateSigningRequest.
pub const GROUP: &str = "certificates.k8s.io";
/// Resource name of CertificateSigningRequest.
pub const REQUESTS: &str = "certificatesigningrequests";
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";
const NODE_CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const NODE_SERVING_SIGNER: &str = "kubernetes.io/kubelet-serving";
/// Prefix of node user names.
const NODE_USER_PREFIX: &str = "system:node:";
/// How long a request that is neither approved nor denied is retained.
const PENDING_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// Minimum certificate lifetime.
const MIN_LIFETIME: Duration = Duration::from_secs(600);

/// Whether objects of a kind are CertificateSigningRequests.
pub fn is_request(kind: &GroupResource) -> bool {
    kind.group == GROUP && kind.resource == REQUESTS
}

/// The subject of a certificate request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// Common name.
    pub common_name: String,
    /// Organisations, in order.
    pub organisations: Vec<String>,
    /// Counts of subject alternative names.
    pub alternatives: AltNameCounts,
}

/// Number of subject alternative names of each type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AltNameCounts {
    /// DNS names.
    pub dns: usize,
    /// Email addresses.
    pub email: usize,
    /// IP addresses.
    pub ip: usize,
    /// URIs.
    pub uri: usize,
}

/// Checks the subject of a new request.
///
/// # Errors
/// Fails if it requests a client certificate for `system:masters`.
pub fn check_subject(request: &Value, subject: &Subject) -> Result<(), String> {
    if str_field(&request["spec"], "signerName") == CLIENT_SIGNER
        && subject.organisations.iter().any(|group| group == GROUP_MASTERS)
    {
        return Err(format!("use of {CLIENT_SIGNER} signer with {GROUP_MASTERS} group is not allowed"));
    }
    Ok(())
}

/// Whether the request is approved and waiting for a built-in signer.
pub fn awaits_signing(request: &Value) -> bool {
    let status = &request["status"];
    let has_condition =
        |type_: &str| list_field(status, "conditions").iter().any(|condition| str_field(condition, "type") == type_);
    let has_built_in_signer =
        matches!(str_field(&request["spec"], "signerName"), CLIENT_SIGNER | NODE_CLIENT_SIGNER | NODE_SERVING_SIGNER);
    has_built_in_signer
        && has_condition("Approved")
        && !has_condition("Denied")
        && !has_condition("Failed")
        && str_field(status, "certificate").is_empty()
}

/// Checks a request against its signer's policy.
///
/// # Errors
/// Returns the reason that the signer rejects it.
pub fn check(request: &Value, subject: &Subject) -> Result<(), String> {
    let spec = &request["spec"];
    let usages: BTreeSet<&str> = list_field(spec, "usages").iter().filter_map(Value::as_str).collect();
    match str_field(spec, "signerName") {
        CLIENT_SIGNER => check_client_usages(&usages),
        NODE_CLIENT_SIGNER => {
            check_node_group(subject)?;
            let alt_names = subject.alternatives;
            for (count, name_type) in
                [(alt_names.dns, "DNS"), (alt_names.email, "Email"), (alt_names.ip, "IP"), (alt_names.uri, "URI")]
            {
                if count > 0 {
                    return Err(format!("{name_type} subjectAltNames are not allowed"));
                }
            }
            check_node_name(subject)?;
            check_node_usages(&usages, "client auth")
        }
        NODE_SERVING_SIGNER => {
            check_node_group(subject)?;
            let alt_names = subject.alternatives;
            if alt_names.dns + alt_names.ip == 0 {
                return Err("DNS or IP subjectAltName is required".into());
            }
            for (count, name_type) in [(alt_names.email, "Email"), (alt_names.uri, "URI")] {
                if count > 0 {
                    return Err(format!("{name_type} subjectAltNames are not allowed"));
                }
            }
            check_node_usages(&usages, "server auth")?;
            check_node_name(subject)
        }
        other => Err(format!("unrecognized signerName: {other:?}")),
    }
}

fn check_node_group(subject: &Subject) -> Result<(), String> {
    let valid = matches!(&subject.organisations[..], [one] if one == GROUP_NODES);
    if valid { Ok(()) } else { Err(format!("subject organization is not {GROUP_NODES}")) }
}

fn check_node_name(subject: &Subject) -> Result<(), String> {
    let valid = subject.common_name.starts_with(NODE_USER_PREFIX);
    if valid { Ok(()) } else { Err(format!("subject common name does not begin with {NODE_USER_PREFIX}")) }
}

fn check_client_usages(usages: &BTreeSet<&str>) -> Result<(), String> {
    const REQUIRED: &str = "client auth";
    if let Some(other) =
        usages.iter().find(|usage| !matches!(**usage, "digital signature" | "key encipherment" | REQUIRED))
    {
        return Err(format!("invalid usage for client certificate: {other}"));
    }
    let valid = usages.contains(REQUIRED);
    if valid { Ok(()) } else { Err(format!("missing required usage for client certificate: {REQUIRED}")) }
}

/// `key encipherment` is optional because elliptic curve keys do not support it.
fn check_node_usages(usages: &BTreeSet<&str>, required: &str) -> Result<(), String> {
    let needed = BTreeSet::from(["digital signature", required]);
    let mut mandatory_usages = usages.clone();
    mandatory_usages.remove("key encipherment");
    if mandatory_usages == needed {
        return Ok(());
    }
    let expected: Vec<&str> = ["digital signature", "key encipherment", required].into();
    Err(format!("usages did not match [{}]", expected.join(" ")))
}

/// Returns the requested certificate lifetime, clamped between ten minutes and `max`.
pub fn lifetime(request: &Value, max: Duration) -> Duration {
    let requested = int_field(&request["spec"], "expirationSeconds").and_then(|seconds| u64::try_from(seconds).ok());
    requested.map_or(max, |seconds| Duration::from_secs(seconds).max(MIN_LIFETIME).min(max))
}

/// Adds a `Failed` condition. `now` is in RFC 3339 format.
pub fn fail(request: &mut Value, message: &str, now: &str) {
    let condition = json!({
        "type": "Failed", "status": "True", "reason": "SignerValidationFailure", "message": message,
        "lastUpdateTime": now, "lastTransitionTime": now,
    });
    if ensure_object(request, "status").is_some() {
        super::append_to_list(&mut request["status"], "conditions", condition);
    }
}

/// Sets `status.certificate` to a base64-encoded PEM certificate.
pub fn set_certificate(request: &mut Value, certificate: &str) {
    if ensure_object(request, "status").is_some() {
        set_field(&mut request["status"], "certificate", certificate);
    }
}

/// How long an issued, denied or failed request is retained. Source: upstream's controller `csrcleaner`.
pub const RETENTION: Duration = Duration::from_secs(3600);

/// Returns the retention beyond [`RETENTION`] since the last write. Pending requests are retained for a day in total.
/// `None` retains an approved request until an external signer handles it.
pub fn extra_retention(request: &Value) -> Option<Duration> {
    let status = &request["status"];
    let has_condition =
        |type_: &str| list_field(status, "conditions").iter().any(|condition| str_field(condition, "type") == type_);
    if list_field(status, "conditions").is_empty() {
        Some(PENDING_RETENTION - RETENTION)
    } else if has_condition("Denied") || has_condition("Failed") || !str_field(status, "certificate").is_empty() {
        Some(Duration::ZERO)
    } else {
        None
    }
}

#[cfg(test)]
mod tests;
