//! CertificateSigningRequests: records the requester, and implements the built-in signers.
//!
//! A certificate is issued with the cluster's client CA in the write that approves the request, so no controller is
//! needed.

use crate::admission::RequestScope;
use crate::auth::authentication::derived;
use crate::pki::{self, ParsedCsr, Usage};
use crate::registry::{Strategy, WriteContext};
use crate::storage::{Part, meta};
use apimachinery::builtin::admission::signers;
use apimachinery::builtin::certificates;
use apimachinery::definition::GroupResource;
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use std::collections::HashMap;
use std::time::Duration;

#[derive(Debug)]
pub(super) struct CertificateRequests {
    /// Maximum lifetime of an issued certificate.
    pub(super) max_lifetime: Duration,
}

#[async_trait]
impl Strategy for CertificateRequests {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        signers::is_request(resource)
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        admit_new(context, object)
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        check_signer_permission(context.scope, context.part, old, new)
            .map_err(|reason| context.forbidden(new, &reason))?;
        sign_if_approved(context, old, new, self.max_lifetime);
        Ok(())
    }
}

fn parse(request: &Value) -> Result<ParsedCsr, String> {
    let pem = STANDARD.decode(meta::string_field(&request["spec"], "request")).map_err(|error| error.to_string())?;
    pki::parse_csr(&String::from_utf8_lossy(&pem)).map_err(|error| error.to_string())
}

/// Records the requesting user in a new CSR, and checks its signature and subject.
fn admit_new(context: &WriteContext<'_>, request: &mut Value) -> Result<(), ApiError> {
    certificates::set_requester(request, context.user);
    let name = meta::field(request, "name").to_owned();
    let parsed = parse(request).and_then(|parsed| match parsed.is_signed {
        Some(false) => Err("the request is not signed with its own key".to_owned()),
        _ => Ok(parsed),
    });
    let parsed = parsed.map_err(|detail| {
        let value = request["spec"]["request"].clone();
        let error =
            FieldError { kind: FieldErrorKind::Invalid, field: "spec.request".into(), value: Some(value), detail };
        ApiError::invalid(signers::GROUP, &context.kind.gvk.kind, &name, &[error])
    })?;
    signers::check_subject(request, &parsed.subject)
        .map_err(|cause| ApiError::forbidden(signers::GROUP, &context.kind.resource().resource, &name, &cause))
}

/// Checks that the user may approve or sign for the CSR's signer, like the Kubernetes admission plugins
/// `CertificateApproval` and `CertificateSigning`.
fn check_signer_permission(scope: &RequestScope<'_>, part: Part, old: &Value, new: &Value) -> Result<(), String> {
    let signer = meta::string_field(&old["spec"], "signerName");
    let verb = match part {
        // For a CSR, `Part::Edit` is a write to the `approval` subresource.
        Part::Edit(_) => "approve",
        Part::Status if new["status"] != old["status"] => "sign",
        _ => return Ok(()),
    };
    match scope.signer {
        Some(authorized_signer) if authorized_signer != signer => {
            Err(format!("user not permitted to {verb} requests with signerName {signer:?}"))
        }
        _ => Ok(()),
    }
}

/// Fills in missing condition timestamps, and issues the certificate if this write approves a CSR for a built-in
/// signer.
fn sign_if_approved(context: &WriteContext<'_>, old: &Value, new: &mut Value, max_lifetime: Duration) {
    let now = meta::rfc3339(meta::now());
    set_condition_times(new, old, &now);
    let is_approval = matches!(context.part, Part::Edit(_)) && !context.dry_run;
    if !is_approval || !signers::awaits_signing(new) {
        return;
    }
    match sign(context, new, max_lifetime) {
        Ok(certificate) => signers::set_certificate(new, &certificate),
        Err(error) => signers::fail(new, &error, &now),
    }
}

fn set_condition_times(new: &mut Value, old: &Value, now: &str) {
    let state = |condition: &Value| ["type", "status"].map(|field| meta::string_field(condition, field).to_owned());
    // Reversed, so that the first of several equal conditions counts.
    let existing = old["status"]["conditions"].as_array().into_iter().flatten().rev();
    let transition_times: HashMap<[String; 2], &str> =
        existing.map(|condition| (state(condition), meta::string_field(condition, "lastTransitionTime"))).collect();
    for condition in new["status"]["conditions"].as_array_mut().into_iter().flatten() {
        let transition_time = transition_times.get(&state(condition)).copied().filter(|time| !time.is_empty());
        for (field, time) in [("lastUpdateTime", now), ("lastTransitionTime", transition_time.unwrap_or(now))] {
            if meta::string_field(condition, field).is_empty() {
                condition[field] = time.into();
            }
        }
    }
}

/// Issues the requested certificate, and returns it as base64-encoded PEM. It is derived from the approver's credential.
fn sign(context: &WriteContext<'_>, request: &Value, max_lifetime: Duration) -> Result<String, String> {
    let csr = parse(request)?;
    signers::check(request, &csr.subject)?;
    if csr.is_signed != Some(true) {
        return Err("keys of this type are not supported".into());
    }
    if !csr.is_plain {
        // An ambiguous subject could be read as a different user.
        return Err("the subject must have one common name, and names must be text".into());
    }
    let usages = request["spec"]["usages"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let usages: Vec<Usage> = usages.filter_map(Usage::parse).collect();
    let lifetime = signers::lifetime(request, max_lifetime);
    let binding = derived::binding_for(context.user, &context.record.name);
    let certificate = context.record.authority.sign_csr(&csr, &usages, lifetime, &binding);
    let certificate = certificate.map_err(|error| error.to_string())?;
    Ok(STANDARD.encode(pki::certificate_pem(&certificate)))
}
