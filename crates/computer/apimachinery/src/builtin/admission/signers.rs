//! What the built-in signers sign. Source: the Kubernetes documentation "Certificates and Certificate Signing
//! Requests", and upstream's signing controller and its plugin `CertificateSubjectRestriction`.

use crate::auth::{GROUP_MASTERS, GROUP_NODES};
use crate::builtin::value::{int, list, object, set, text};
use crate::definition::GroupResource;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// API group of the requests.
pub const GROUP: &str = "certificates.k8s.io";
/// Plural of the requests.
pub const REQUESTS: &str = "certificatesigningrequests";
const CLIENT: &str = "kubernetes.io/kube-apiserver-client";
const NODE_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const NODE_SERVING: &str = "kubernetes.io/kubelet-serving";
/// What every node's name starts with.
const NODE: &str = "system:node:";
/// Shortest life of a certificate.
const SHORTEST: Duration = Duration::from_secs(600);

/// Whether objects of a kind are CertificateSigningRequests.
#[must_use]
pub fn is_request(kind: &GroupResource) -> bool {
    kind.group == GROUP && kind.resource == REQUESTS
}

/// Whom a certificate is asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// Common name.
    pub common_name: String,
    /// Organisations, in order.
    pub organisations: Vec<String>,
    /// How many alternative names of each sort there are.
    pub alternatives: Alternatives,
}

/// How many alternative names of each sort a request has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Alternatives {
    /// Host names.
    pub dns: usize,
    /// Mail addresses.
    pub email: usize,
    /// Addresses.
    pub ip: usize,
    /// URIs.
    pub uri: usize,
}

/// Refuses a new request for administrators.
///
/// # Errors
/// Why the request is forbidden.
pub fn check_subject(request: &Value, subject: &Subject) -> Result<(), String> {
    if text(&request["spec"], "signerName") == CLIENT
        && subject.organisations.iter().any(|group| group == GROUP_MASTERS)
    {
        return Err(format!("use of {CLIENT} signer with {GROUP_MASTERS} group is not allowed"));
    }
    Ok(())
}

/// Whether it is time for a built-in signer to answer a request: it is approved, and has no answer yet.
#[must_use]
pub fn is_due(request: &Value) -> bool {
    let status = &request["status"];
    let is = |type_: &str| list(status, "conditions").iter().any(|condition| text(condition, "type") == type_);
    let built_in = matches!(text(&request["spec"], "signerName"), CLIENT | NODE_CLIENT | NODE_SERVING);
    built_in && is("Approved") && !is("Denied") && !is("Failed") && text(status, "certificate").is_empty()
}

/// Whether the signer of a request signs it.
///
/// # Errors
/// Why it does not.
pub fn check(request: &Value, subject: &Subject) -> Result<(), String> {
    let spec = &request["spec"];
    let usages: BTreeSet<&str> = list(spec, "usages").iter().filter_map(Value::as_str).collect();
    match text(spec, "signerName") {
        CLIENT => client_usages(&usages),
        NODE_CLIENT => {
            of_node(subject)?;
            let found = subject.alternatives;
            for (count, sort) in [(found.dns, "DNS"), (found.email, "Email"), (found.ip, "IP"), (found.uri, "URI")] {
                if count > 0 {
                    return Err(format!("{sort} subjectAltNames are not allowed"));
                }
            }
            named_as_node(subject)?;
            node_usages(&usages, "client auth")
        }
        NODE_SERVING => {
            of_node(subject)?;
            let found = subject.alternatives;
            if found.dns + found.ip == 0 {
                return Err("DNS or IP subjectAltName is required".into());
            }
            for (count, sort) in [(found.email, "Email"), (found.uri, "URI")] {
                if count > 0 {
                    return Err(format!("{sort} subjectAltNames are not allowed"));
                }
            }
            node_usages(&usages, "server auth")?;
            named_as_node(subject)
        }
        other => Err(format!("unrecognized signerName: {other:?}")),
    }
}

fn of_node(subject: &Subject) -> Result<(), String> {
    let right = matches!(&subject.organisations[..], [one] if one == GROUP_NODES);
    if right { Ok(()) } else { Err(format!("subject organization is not {GROUP_NODES}")) }
}

fn named_as_node(subject: &Subject) -> Result<(), String> {
    let right = subject.common_name.starts_with(NODE);
    if right { Ok(()) } else { Err(format!("subject common name does not begin with {NODE}")) }
}

fn client_usages(usages: &BTreeSet<&str>) -> Result<(), String> {
    const WANTED: &str = "client auth";
    if let Some(other) =
        usages.iter().find(|usage| !matches!(**usage, "digital signature" | "key encipherment" | WANTED))
    {
        return Err(format!("invalid usage for client certificate: {other}"));
    }
    let right = usages.contains(WANTED);
    if right { Ok(()) } else { Err(format!("missing required usage for client certificate: {WANTED}")) }
}

/// A key need not be for encipherment: those on elliptic curves are not.
fn node_usages(usages: &BTreeSet<&str>, wanted: &str) -> Result<(), String> {
    let needed = BTreeSet::from(["digital signature", wanted]);
    let mut others = usages.clone();
    others.remove("key encipherment");
    if others == needed {
        return Ok(());
    }
    let told: Vec<&str> = ["digital signature", "key encipherment", wanted].into();
    Err(format!("usages did not match [{}]", told.join(" ")))
}

/// How long the certificate is to be good for: as long as is asked for, but no longer than `longest`.
#[must_use]
pub fn lifetime(request: &Value, longest: Duration) -> Duration {
    let asked = int(&request["spec"], "expirationSeconds").and_then(|seconds| u64::try_from(seconds).ok());
    asked.map_or(longest, |seconds| Duration::from_secs(seconds).max(SHORTEST).min(longest))
}

/// Notes in a request why its signer does not sign it, at a time in RFC 3339.
pub fn fail(request: &mut Value, why: &str, now: &str) {
    let condition = json!({
        "type": "Failed", "status": "True", "reason": "SignerValidationFailure", "message": why,
        "lastUpdateTime": now, "lastTransitionTime": now,
    });
    if object(request, "status").is_some() {
        super::append(&mut request["status"], "conditions", condition);
    }
}

/// Gives a request its certificate, base64 of PEM.
pub fn answer(request: &mut Value, certificate: &str) {
    if object(request, "status").is_some() {
        set(&mut request["status"], "certificate", certificate);
    }
}

/// How long a request is kept that has its answer. Source: upstream's controller `csrcleaner`.
pub const KEPT: Duration = Duration::from_secs(3600);

/// How much longer than [`KEPT`] a request is kept after it was last written: a day in all while nobody has decided
/// about it, and `None`, for ever, while a signer of the cluster's own is to answer it.
#[must_use]
pub fn kept_longer(request: &Value) -> Option<Duration> {
    let status = &request["status"];
    let is = |type_: &str| list(status, "conditions").iter().any(|condition| text(condition, "type") == type_);
    if list(status, "conditions").is_empty() {
        Some(23 * KEPT)
    } else if is("Denied") || is("Failed") || !text(status, "certificate").is_empty() {
        Some(Duration::ZERO)
    } else {
        None
    }
}

#[cfg(test)]
mod tests;
