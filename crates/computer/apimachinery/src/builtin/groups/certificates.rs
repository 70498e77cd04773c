//! `certificates.k8s.io/v1`: CertificateSigningRequests.

use crate::auth::UserInfo;
use crate::builtin::common::columns::{NONE, age, name, or_none, string};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{int, is_empty, list, object, remove, same, set, text};
use crate::builtin::kind::Kind;
use crate::definition::Scope::Cluster;
use crate::definition::{Edit, PrinterColumn, Rules};
use crate::schema::decode_bytes;
use crate::status::FieldError;
use crate::table::human_duration;
use crate::validation::{dns1123_label, dns1123_subdomain};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::time::Duration;

const REQUEST: Rules = Rules { default: None, prepare: Some(prepare), validate: Some(validate) };

/// The `approval` subresource, which updates only `status.conditions`.
const APPROVAL: Edit = Edit { name: "approval", keep: keep_approval, validate: validate_conditions_retained };

/// Minimum `expirationSeconds`.
const MIN_EXPIRATION: i64 = 600;
/// Maximum length of a signer's domain, in bytes.
const MAX_DOMAIN: usize = 253;
/// Spec fields that identify the requesting user.
const REQUESTOR: [&str; 4] = ["extra", "groups", "uid", "username"];

pub(super) fn kinds() -> Vec<Kind> {
    let (name, plural) = ("CertificateSigningRequest", "certificatesigningrequests");
    vec![
        Kind::new("certificates.k8s.io", "certificates.v1", name, plural, Cluster)
            .short("csr")
            .status()
            .edit(APPROVAL)
            .fields(&["spec.signerName"])
            .columns(columns())
            .rules(REQUEST),
    ]
}

fn columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        age(),
        string("SignerName", "The requested signer.", |o, _| or_none(text(&o["spec"], "signerName"))),
        string("Requestor", "The user that created the request.", |o, _| text(&o["spec"], "username").into()),
        string("RequestedDuration", "The requested certificate lifetime.", |o, _| {
            let seconds = int(&o["spec"], "expirationSeconds").and_then(|seconds| u64::try_from(seconds).ok());
            seconds.map_or_else(|| NONE.to_owned(), |seconds| human_duration(Duration::from_secs(seconds))).into()
        }),
        string("Condition", "The approval and issuance state.", |o, _| condition(&o["status"]).into()),
    ]
}

fn condition(status: &Value) -> String {
    let has = |type_: &str| list(status, "conditions").iter().any(|condition| text(condition, "type") == type_);
    let mut shown = match (has("Denied"), has("Approved")) {
        (true, _) => "Denied",
        (false, true) => "Approved",
        (false, false) => "Pending",
    }
    .to_owned();
    if has("Failed") {
        shown.push_str(",Failed");
    }
    if !is_empty(status, "certificate") {
        shown.push_str(",Issued");
    }
    shown
}

/// Records the authenticated user in a new request. Signers trust these fields, so client values are discarded.
pub fn requested_by(request: &mut Value, user: &UserInfo) {
    let Some(spec) = request.get_mut("spec").filter(|spec| spec.is_object()) else {
        return;
    };
    REQUESTOR.iter().for_each(|field| remove(spec, field));
    set(spec, "username", user.name.as_str());
    if !user.uid.is_empty() {
        set(spec, "uid", user.uid.as_str());
    }
    if !user.groups.is_empty() {
        set(spec, "groups", json!(user.groups));
    }
    if !user.extra.is_empty() {
        set(spec, "extra", json!(user.extra));
    }
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    match old {
        None => {
            set(new, "status", json!({}));
            if let Some(spec) = new.get_mut("spec") {
                REQUESTOR.iter().for_each(|field| remove(spec, field));
            }
        }
        // The spec is immutable.
        Some(old) => set(new, "spec", old["spec"].clone()),
    }
}

fn keep_approval(new: &mut Value, old: &Value) {
    let conditions = new["status"].get("conditions").cloned();
    *new = old.clone();
    if object(new, "status").is_some() {
        match conditions {
            Some(conditions) => set(&mut new["status"], "conditions", conditions),
            None => remove(&mut new["status"], "conditions"),
        }
    }
}

fn of_type<'a>(request: &'a Value, type_: &str) -> Vec<&'a Value> {
    list(&request["status"], "conditions").iter().filter(|condition| text(condition, "type") == type_).collect()
}

/// `Approved`, `Denied` and `Failed` conditions cannot be removed.
fn validate_conditions_retained(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    for type_ in ["Approved", "Denied", "Failed"] {
        if of_type(new, type_).len() < of_type(old, type_).len() {
            errors.forbidden("status.conditions", format!("updates may not remove a condition of type {type_:?}"));
        }
    }
    errors.finish()
}

/// A status update cannot approve or deny the request, or replace its certificate.
fn validate_status_update(errors: &mut Errors, new: &Value, old: &Value) {
    for type_ in ["Approved", "Denied"] {
        let (before, after) = (of_type(old, type_), of_type(new, type_));
        if after.len() > before.len() {
            errors.forbidden("status.conditions", format!("updates may not add a condition of type {type_:?}"));
        } else if after.len() == before.len() && after != before {
            errors.forbidden("status.conditions", format!("updates may not modify a condition of type {type_:?}"));
        }
    }
    if !is_empty(&old["status"], "certificate") && !same(&new["status"], &old["status"], "certificate") {
        errors.forbidden("status.certificate", "updates may not modify existing certificate content");
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    if let Some(old) = old {
        validate_status_update(&mut errors, new, old);
    }
    let spec = &new["spec"];
    let request = text(spec, "request");
    if !decoded(request).and_then(|pem| first_block(&pem, "CERTIFICATE REQUEST")).is_some_and(|der| is_sequence(&der)) {
        errors.invalid("spec.request", request, "PEM block type must be CERTIFICATE REQUEST");
    }
    let usages: Vec<&str> = list(spec, "usages").iter().filter_map(Value::as_str).collect();
    if usages.is_empty() {
        errors.required("spec.usages", "usages must be provided");
    }
    let mut seen = HashSet::new();
    for (i, usage) in usages.iter().enumerate().filter(|(_, usage)| !seen.insert(**usage)) {
        errors.duplicate(&format!("spec.usages[{i}]"), *usage);
    }
    signer_name(&mut errors, text(spec, "signerName"));
    if let Some(seconds) = int(spec, "expirationSeconds").filter(|seconds| *seconds < MIN_EXPIRATION) {
        let detail = "may not specify a duration less than 600 seconds (10 minutes)";
        errors.invalid("spec.expirationSeconds", seconds, detail);
    }
    conditions(&mut errors, &new["status"]);
    let certificate = text(&new["status"], "certificate");
    if !certificate.is_empty() {
        let blocks = decoded(certificate).map(|pem| blocks(&pem)).unwrap_or_default();
        let invalid = blocks.iter().find(|(type_, _)| type_ != "CERTIFICATE");
        let reason = match invalid {
            Some((type_, _)) => format!("only CERTIFICATE PEM blocks are allowed, found {type_:?}"),
            None => "must contain at least one CERTIFICATE PEM block".to_owned(),
        };
        if invalid.is_some() || blocks.is_empty() {
            errors.invalid("status.certificate", "<certificate data>", reason);
        }
    }
    let mut errors = errors.finish();
    errors.extend(old.map(|old| validate_conditions_retained(new, old)).unwrap_or_default());
    errors
}

fn signer_name(errors: &mut Errors, name: &str) {
    const FIELD: &str = "spec.signerName";
    if name.is_empty() {
        errors.required(FIELD, "");
        return;
    }
    if name == "kubernetes.io/legacy-unknown" {
        errors.invalid(FIELD, name, "the legacy signerName is not allowed via this API version");
        return;
    }
    let Some((domain, path)) = name.split_once('/').filter(|(_, path)| !path.contains('/')) else {
        let detail = "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        errors.invalid(FIELD, name, detail);
        return;
    };
    if domain.len() > MAX_DOMAIN {
        errors.too_long(FIELD, MAX_DOMAIN);
    }
    let mut labels = |whole: &str, rule: fn(&str) -> Vec<String>| {
        // Report only the first invalid label.
        let invalid = whole.split('.').map(|label| (label, rule(label))).find(|(_, messages)| !messages.is_empty());
        for message in invalid.iter().flat_map(|(_, messages)| messages) {
            let label = invalid.as_ref().map(|(label, _)| *label).unwrap_or_default();
            errors.invalid(FIELD, whole, format!("validating label {label:?}: {message}"));
        }
    };
    labels(domain, dns1123_label);
    labels(path, dns1123_subdomain);
    if !domain.contains('.') {
        errors.invalid(FIELD, domain, "should be a domain with at least two segments separated by dots");
    }
}

fn conditions(errors: &mut Errors, status: &Value) {
    let (mut seen, mut decided) = (HashSet::new(), "");
    for (i, condition) in list(status, "conditions").iter().enumerate() {
        let path = format!("status.conditions[{i}]");
        let (type_, value) = (text(condition, "type"), text(condition, "status"));
        if type_.is_empty() {
            errors.required(&format!("{path}.type"), "");
        } else if !seen.insert(type_) {
            errors.duplicate(&format!("{path}.type"), type_);
        }
        let final_ = matches!(type_, "Approved" | "Denied" | "Failed");
        if value.is_empty() {
            errors.required(&format!("{path}.status"), "");
        } else if final_ && value != "True" {
            errors.unsupported(&format!("{path}.status"), value, &["True"]);
        } else if !matches!(value, "False" | "True" | "Unknown") {
            errors.unsupported(&format!("{path}.status"), value, &["False", "True", "Unknown"]);
        }
        if matches!(type_, "Approved" | "Denied") {
            if !decided.is_empty() && decided != type_ {
                let detail = "Approved and Denied conditions are mutually exclusive";
                errors.invalid(&format!("{path}.type"), type_, detail);
            }
            decided = type_;
        }
    }
}

/// Returns the error of Go's `crypto/tls` if the base64-encoded certificate or key lacks the expected PEM block.
pub(crate) fn key_pair_error(certificate: &str, key: &str) -> Option<String> {
    let types = |field: &str| -> Vec<String> {
        decoded(field).iter().flat_map(|pem| blocks(pem)).map(|(type_, _)| type_).collect()
    };
    let (certificates, keys) = (types(certificate), types(key));
    let is_key = |type_: &String| type_.ends_with("PRIVATE KEY");
    let reason = match (certificates.as_slice(), keys.as_slice()) {
        ([], _) => "failed to find any PEM data in certificate input".to_owned(),
        ([one], _) if is_key(one) => "failed to find certificate PEM data in certificate input, but did find a \
                                      private key; PEM inputs may have been switched"
            .to_owned(),
        (found, _) if !found.iter().any(|type_| type_ == "CERTIFICATE") => format!(
            "failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM blocks of the following \
             types: [{}]",
            found.join(" ")
        ),
        (_, []) => "failed to find any PEM data in key input".to_owned(),
        (_, [one]) if one == "CERTIFICATE" => {
            "found a certificate rather than a key in the PEM for the private key".to_owned()
        }
        (_, found) if !found.iter().any(is_key) => format!(
            "failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after skipping PEM blocks of the \
             following types: [{}]",
            found.join(" ")
        ),
        _ => return None,
    };
    Some(format!("tls: {reason}"))
}

/// Decodes a base64 field as UTF-8.
fn decoded(field: &str) -> Option<String> {
    String::from_utf8(decode_bytes(field)?).ok()
}

/// Returns the content of the first PEM block if it has the given type.
fn first_block(pem: &str, type_: &str) -> Option<Vec<u8>> {
    blocks(pem).into_iter().next().filter(|(found, _)| found == type_).map(|(_, der)| der)
}

/// Returns the type and content of every well-formed PEM block (RFC 7468).
fn blocks(pem: &str) -> Vec<(String, Vec<u8>)> {
    let mut found = Vec::new();
    let mut rest = pem;
    while let Some((_, after)) = rest.split_once("-----BEGIN ") {
        let Some((type_, after)) = after.split_once("-----") else { break };
        let Some((body, after)) = after.split_once(&format!("-----END {type_}-----")) else { break };
        let digits: String = body.split_whitespace().collect();
        if let Ok(der) = STANDARD.decode(digits) {
            found.push((type_.to_owned(), der));
        }
        rest = after;
    }
    found
}

/// Whether `der` is exactly one ASN.1 sequence, as a PKCS#10 request must be.
fn is_sequence(der: &[u8]) -> bool {
    let Some([0x30, first, rest @ ..]) = der.get(..) else { return false };
    let (length, content) = match first {
        0..=0x7f => (usize::from(*first), rest),
        0x81..=0x84 => {
            let Some((length, content)) = rest.split_at_checked(usize::from(first & 0x7f)) else { return false };
            (length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)), content)
        }
        _ => return false,
    };
    content.len() == length
}
