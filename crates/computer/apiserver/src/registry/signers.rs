//! CertificateSigningRequests: who asks is written when they come, and the built-in signers answer in the write
//! that approves them, with the authority of their cluster. There is nobody who would have to look for them.

use super::admission::Asking;
use super::logical::LogicalClusterRecord;
use super::update::{Change, Part};
use super::{Call, meta};
use crate::pki::{self, Requested, Usage};
use apimachinery::builtin::admission::signers;
use apimachinery::builtin::certificates;
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use std::time::Duration;

fn parse(request: &Value) -> Result<Requested, String> {
    let pem = STANDARD.decode(meta::text(&request["spec"], "request")).map_err(|error| error.to_string())?;
    pki::requested(&String::from_utf8_lossy(&pem)).map_err(|error| error.to_string())
}

/// Writes into a new request who asks, and refuses one that nobody may answer.
pub(super) fn receive(asking: Asking<'_>, request: &mut Value) -> Result<(), ApiError> {
    certificates::requested_by(request, asking.user);
    let name = meta::field(request, "name").to_owned();
    let parsed = parse(request).and_then(|parsed| match parsed.is_signed {
        Some(false) => Err("the request is not signed with its own key".to_owned()),
        _ => Ok(parsed),
    });
    let parsed = parsed.map_err(|detail| {
        let value = request["spec"]["request"].clone();
        let error =
            FieldError { kind: FieldErrorKind::Invalid, field: "spec.request".into(), value: Some(value), detail };
        ApiError::invalid(signers::GROUP, &asking.kind.gvk.kind, &name, &[error])
    })?;
    signers::check_subject(request, &parsed.subject)
        .map_err(|why| ApiError::forbidden(signers::GROUP, &asking.kind.resource().resource, &name, &why))
}

/// Refuses who may not decide about the requests to a signer, or not answer them. Source: upstream's plugins
/// `CertificateApproval` and `CertificateSigning`.
pub(super) fn check_right(call: &Call<'_>, part: Part, old: &Value, new: &Value) -> Result<(), String> {
    let signer = meta::text(&old["spec"], "signerName");
    let what = match part {
        Part::Edit(_) => "approve",
        Part::Status if new["status"] != old["status"] => "sign",
        _ => return Ok(()),
    };
    match call.signer {
        Some(own) if own != signer => Err(format!("user not permitted to {what} requests with signerName {signer:?}")),
        _ => Ok(()),
    }
}

/// Sets when conditions changed that do not say it, and has the built-in signer of a request answer one that has
/// just been approved.
pub(super) fn decide(
    record: &LogicalClusterRecord,
    change: Change<'_>,
    old: &Value,
    new: &mut Value,
    longest: Duration,
) {
    let now = meta::rfc3339(meta::now());
    stamp(new, old, &now);
    let approving = matches!(change.part, Part::Edit(_)) && !change.dry_run;
    if !approving || !signers::is_due(new) {
        return;
    }
    match sign(record, new, longest) {
        Ok(certificate) => signers::answer(new, &certificate),
        Err(why) => signers::fail(new, &why, &now),
    }
}

fn stamp(new: &mut Value, old: &Value, now: &str) {
    let known = old["status"]["conditions"].as_array().cloned().unwrap_or_default();
    for condition in new["status"]["conditions"].as_array_mut().into_iter().flatten() {
        let is = |known: &&Value| known["type"] == condition["type"] && known["status"] == condition["status"];
        let since = known.iter().find(is).map(|known| meta::text(known, "lastTransitionTime").to_owned());
        let since = since.filter(|since| !since.is_empty()).unwrap_or_else(|| now.to_owned());
        for (field, time) in [("lastUpdateTime", now), ("lastTransitionTime", &since)] {
            if meta::text(condition, field).is_empty() {
                condition[field] = time.into();
            }
        }
    }
}

/// The certificate that is asked for, base64 of PEM.
fn sign(record: &LogicalClusterRecord, request: &Value, longest: Duration) -> Result<String, String> {
    let requested = parse(request)?;
    signers::check(request, &requested.subject)?;
    if requested.is_signed != Some(true) {
        return Err("keys of this type are not supported".into());
    }
    if !requested.is_plain {
        // What cannot be read could be anybody.
        return Err("the subject must have one common name, and names must be text".into());
    }
    let usages = request["spec"]["usages"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let usages: Vec<Usage> = usages.filter_map(Usage::parse).collect();
    let lifetime = signers::lifetime(request, longest);
    let certificate = record.authority.grant(&requested, &usages, lifetime).map_err(|error| error.to_string())?;
    Ok(STANDARD.encode(pki::certificate_pem(&certificate)))
}
