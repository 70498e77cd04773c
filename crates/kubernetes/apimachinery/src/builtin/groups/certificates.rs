//! `certificates.k8s.io/v1`: CertificateSigningRequests.

use crate::auth::UserInfo;
use crate::builtin::common::columns::{NONE, age_column, name_column, or_none, string_column};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    ensure_object, field_equals, int_field, is_empty, list_field, remove_field, set_field, str_field,
};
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

const CSR_RULES: Rules = Rules { default: None, prepare: Some(prepare), validate: Some(validate) };

/// The `approval` subresource, which updates only `status.conditions`.
const APPROVAL: Edit =
    Edit { name: "approval", keep: keep_only_approval_changes, validate: validate_conditions_retained };

/// Minimum `expirationSeconds`.
const MIN_EXPIRATION_SECONDS: i64 = 600;
/// Maximum length of a signer's domain, in bytes.
const MAX_DOMAIN_BYTES: usize = 253;
/// Spec fields that identify the requesting user.
const REQUESTOR_FIELDS: [&str; 4] = ["extra", "groups", "uid", "username"];

pub(super) fn kinds() -> Vec<Kind> {
    let (name, plural) = ("CertificateSigningRequest", "certificatesigningrequests");
    vec![
        Kind::new("certificates.k8s.io", "certificates.v1", name, plural, Cluster)
            .short_name("csr")
            .status_subresource()
            .edit_subresource(APPROVAL)
            .selectable_fields(&["spec.signerName"])
            .columns(columns())
            .rules(CSR_RULES),
    ]
}

fn columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        age_column(),
        string_column("SignerName", "The requested signer.", |object, _| {
            or_none(str_field(&object["spec"], "signerName"))
        }),
        string_column("Requestor", "The user that created the request.", |object, _| {
            str_field(&object["spec"], "username").into()
        }),
        string_column("RequestedDuration", "The requested certificate lifetime.", |object, _| {
            let seconds =
                int_field(&object["spec"], "expirationSeconds").and_then(|seconds| u64::try_from(seconds).ok());
            seconds.map_or_else(|| NONE.to_owned(), |seconds| human_duration(Duration::from_secs(seconds))).into()
        }),
        string_column("Condition", "The approval and issuance state.", |object, _| {
            format_state(&object["status"]).into()
        }),
    ]
}

fn format_state(status: &Value) -> String {
    let has_condition =
        |type_: &str| list_field(status, "conditions").iter().any(|condition| str_field(condition, "type") == type_);
    let mut state = match (has_condition("Denied"), has_condition("Approved")) {
        (true, _) => "Denied",
        (false, true) => "Approved",
        (false, false) => "Pending",
    }
    .to_owned();
    if has_condition("Failed") {
        state.push_str(",Failed");
    }
    if !is_empty(status, "certificate") {
        state.push_str(",Issued");
    }
    state
}

/// Records the authenticated user in a new request. Signers trust these fields, so client values are discarded.
pub fn set_requester(request: &mut Value, user: &UserInfo) {
    let Some(spec) = request.get_mut("spec").filter(|spec| spec.is_object()) else {
        return;
    };
    REQUESTOR_FIELDS.iter().for_each(|field| remove_field(spec, field));
    set_field(spec, "username", user.name.as_str());
    if !user.uid.is_empty() {
        set_field(spec, "uid", user.uid.as_str());
    }
    if !user.groups.is_empty() {
        set_field(spec, "groups", json!(user.groups));
    }
    if !user.extra.is_empty() {
        set_field(spec, "extra", json!(user.extra));
    }
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    match old {
        None => {
            set_field(new, "status", json!({}));
            if let Some(spec) = new.get_mut("spec") {
                REQUESTOR_FIELDS.iter().for_each(|field| remove_field(spec, field));
            }
        }
        // The spec is immutable.
        Some(old) => set_field(new, "spec", old["spec"].clone()),
    }
}

/// The `approval` subresource can change only conditions, labels and annotations.
fn keep_only_approval_changes(new: &mut Value, old: &Value) {
    let conditions = new["status"].get("conditions").cloned();
    let requested = std::mem::replace(new, old.clone());
    for field in ["labels", "annotations"] {
        match requested["metadata"].get(field) {
            Some(value) => set_field(&mut new["metadata"], field, value.clone()),
            None => remove_field(&mut new["metadata"], field),
        }
    }
    if ensure_object(new, "status").is_some() {
        match conditions {
            Some(conditions) => set_field(&mut new["status"], "conditions", conditions),
            None => remove_field(&mut new["status"], "conditions"),
        }
    }
}

fn conditions_of_type<'a>(request: &'a Value, type_: &str) -> Vec<&'a Value> {
    list_field(&request["status"], "conditions")
        .iter()
        .filter(|condition| str_field(condition, "type") == type_)
        .collect()
}

/// `Approved`, `Denied` and `Failed` conditions cannot be removed.
fn validate_conditions_retained(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    for type_ in ["Approved", "Denied", "Failed"] {
        if conditions_of_type(new, type_).len() < conditions_of_type(old, type_).len() {
            errors.forbidden("status.conditions", format!("updates may not remove a condition of type {type_:?}"));
        }
    }
    errors.finish()
}

/// A status update cannot approve or deny the request, or replace its certificate.
fn validate_status_update(errors: &mut Errors, new: &Value, old: &Value) {
    for type_ in ["Approved", "Denied"] {
        let (before, after) = (conditions_of_type(old, type_), conditions_of_type(new, type_));
        if after.len() > before.len() {
            errors.forbidden("status.conditions", format!("updates may not add a condition of type {type_:?}"));
        } else if after.len() == before.len() && after != before {
            errors.forbidden("status.conditions", format!("updates may not modify a condition of type {type_:?}"));
        }
    }
    if !is_empty(&old["status"], "certificate") && !field_equals(&new["status"], &old["status"], "certificate") {
        errors.forbidden("status.certificate", "updates may not modify existing certificate content");
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    if let Some(old) = old {
        validate_status_update(&mut errors, new, old);
    }
    let spec = &new["spec"];
    let request = str_field(spec, "request");
    if !decode_base64_text(request)
        .and_then(|pem| first_pem_block(&pem, "CERTIFICATE REQUEST"))
        .is_some_and(|der| is_asn1_sequence(&der))
    {
        errors.invalid("spec.request", request, "PEM block type must be CERTIFICATE REQUEST");
    }
    let usages: Vec<&str> = list_field(spec, "usages").iter().filter_map(Value::as_str).collect();
    if usages.is_empty() {
        errors.required("spec.usages", "usages must be provided");
    }
    let mut seen = HashSet::new();
    for (i, usage) in usages.iter().enumerate().filter(|(_, usage)| !seen.insert(**usage)) {
        errors.duplicate(&format!("spec.usages[{i}]"), *usage);
    }
    validate_signer_name(&mut errors, str_field(spec, "signerName"));
    if let Some(seconds) = int_field(spec, "expirationSeconds").filter(|seconds| *seconds < MIN_EXPIRATION_SECONDS) {
        let detail = "may not specify a duration less than 600 seconds (10 minutes)";
        errors.invalid("spec.expirationSeconds", seconds, detail);
    }
    validate_conditions(&mut errors, &new["status"]);
    let certificate = str_field(&new["status"], "certificate");
    if !certificate.is_empty() {
        let blocks = decode_base64_text(certificate).map(|pem| parse_pem_blocks(&pem)).unwrap_or_default();
        let invalid = blocks.iter().find(|(type_, _)| type_ != "CERTIFICATE");
        let reason = match invalid {
            Some((type_, _)) => format!("only CERTIFICATE PEM blocks are allowed, found {type_:?}"),
            None => "must contain at least one CERTIFICATE PEM block".to_owned(),
        };
        if invalid.is_some() || blocks.is_empty() {
            errors.invalid("status.certificate", "<certificate data>", reason);
        } else if !blocks.iter().all(|(_, der)| is_asn1_sequence(der)) {
            errors.invalid("status.certificate", "<certificate data>", "contains a malformed certificate");
        }
    }
    let mut errors = errors.finish();
    errors.extend(old.map(|old| validate_conditions_retained(new, old)).unwrap_or_default());
    errors
}

fn validate_signer_name(errors: &mut Errors, name: &str) {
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
    if domain.len() > MAX_DOMAIN_BYTES {
        errors.too_long(FIELD, MAX_DOMAIN_BYTES);
    }
    let mut validate_labels = |dotted_name: &str, rule: fn(&str) -> Vec<String>| {
        // Report only the first invalid label.
        let invalid =
            dotted_name.split('.').map(|label| (label, rule(label))).find(|(_, messages)| !messages.is_empty());
        for message in invalid.iter().flat_map(|(_, messages)| messages) {
            let label = invalid.as_ref().map(|(label, _)| *label).unwrap_or_default();
            errors.invalid(FIELD, dotted_name, format!("validating label {label:?}: {message}"));
        }
    };
    validate_labels(domain, dns1123_label);
    validate_labels(path, dns1123_subdomain);
    if !domain.contains('.') {
        errors.invalid(FIELD, domain, "should be a domain with at least two segments separated by dots");
    }
}

fn validate_conditions(errors: &mut Errors, status: &Value) {
    let (mut seen, mut decision) = (HashSet::new(), "");
    for (i, condition) in list_field(status, "conditions").iter().enumerate() {
        let path = format!("status.conditions[{i}]");
        let (type_, condition_status) = (str_field(condition, "type"), str_field(condition, "status"));
        if type_.is_empty() {
            errors.required(&format!("{path}.type"), "");
        } else if !seen.insert(type_) {
            errors.duplicate(&format!("{path}.type"), type_);
        }
        let must_be_true = matches!(type_, "Approved" | "Denied" | "Failed");
        if condition_status.is_empty() {
            errors.required(&format!("{path}.status"), "");
        } else if must_be_true && condition_status != "True" {
            errors.unsupported(&format!("{path}.status"), condition_status, &["True"]);
        } else if !matches!(condition_status, "False" | "True" | "Unknown") {
            errors.unsupported(&format!("{path}.status"), condition_status, &["False", "True", "Unknown"]);
        }
        if matches!(type_, "Approved" | "Denied") {
            if !decision.is_empty() && decision != type_ {
                let detail = "Approved and Denied conditions are mutually exclusive";
                errors.invalid(&format!("{path}.type"), type_, detail);
            }
            decision = type_;
        }
    }
}

/// Returns the error of Go's `crypto/tls` if the base64-encoded certificate or key lacks the expected PEM block.
pub(crate) fn key_pair_error(certificate: &str, key: &str) -> Option<String> {
    let block_types = |field: &str| -> Vec<String> {
        decode_base64_text(field).iter().flat_map(|pem| parse_pem_blocks(pem)).map(|(type_, _)| type_).collect()
    };
    let (certificate_types, key_types) = (block_types(certificate), block_types(key));
    let is_key = |type_: &String| type_.ends_with("PRIVATE KEY");
    let reason = match (certificate_types.as_slice(), key_types.as_slice()) {
        ([], _) => "failed to find any PEM data in certificate input".to_owned(),
        ([only_type], _) if is_key(only_type) => {
            "failed to find certificate PEM data in certificate input, but did find a \
                                      private key; PEM inputs may have been switched"
                .to_owned()
        }
        (types, _) if !types.iter().any(|type_| type_ == "CERTIFICATE") => format!(
            "failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM blocks of the following \
             types: [{}]",
            types.join(" ")
        ),
        (_, []) => "failed to find any PEM data in key input".to_owned(),
        (_, [only_type]) if only_type == "CERTIFICATE" => {
            "found a certificate rather than a key in the PEM for the private key".to_owned()
        }
        (_, types) if !types.iter().any(is_key) => format!(
            "failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after skipping PEM blocks of the \
             following types: [{}]",
            types.join(" ")
        ),
        _ => return None,
    };
    Some(format!("tls: {reason}"))
}

/// Decodes a base64 field as UTF-8.
fn decode_base64_text(field: &str) -> Option<String> {
    String::from_utf8(decode_bytes(field)?).ok()
}

/// Returns the content of the first PEM block if it has the given type.
fn first_pem_block(pem: &str, type_: &str) -> Option<Vec<u8>> {
    parse_pem_blocks(pem).into_iter().next().filter(|(found, _)| found == type_).map(|(_, der)| der)
}

/// Returns the type and content of every well-formed PEM block (RFC 7468).
fn parse_pem_blocks(pem: &str) -> Vec<(String, Vec<u8>)> {
    let mut blocks = Vec::new();
    let mut rest = pem;
    while let Some((_, after)) = rest.split_once("-----BEGIN ") {
        let Some((type_, after)) = after.split_once("-----") else { break };
        let Some((body, after)) = after.split_once(&format!("-----END {type_}-----")) else { break };
        let encoded: String = body.split_whitespace().collect();
        if let Ok(der) = STANDARD.decode(encoded) {
            blocks.push((type_.to_owned(), der));
        }
        rest = after;
    }
    blocks
}

/// Whether `der` is exactly one ASN.1 sequence, as a PKCS#10 request or a certificate must be.
fn is_asn1_sequence(der: &[u8]) -> bool {
    // 0x30 is the SEQUENCE tag. A length byte above 0x80 gives the number of length bytes that follow.
    let Some([0x30, length_byte, rest @ ..]) = der.get(..) else { return false };
    let (length, content) = match length_byte {
        0..=0x7f => (usize::from(*length_byte), rest),
        0x81..=0x84 => {
            let Some((length, content)) = rest.split_at_checked(usize::from(length_byte & 0x7f)) else { return false };
            (length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)), content)
        }
        _ => return false,
    };
    content.len() == length
}
