//! Encodes `AdmissionReview` requests and parses the responses.

use apimachinery::status::ApiError;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

/// The supported versions of `AdmissionReview`.
const VERSIONS: [&str; 2] = ["v1", "v1beta1"];

/// A webhook's parsed response.
#[derive(Debug, PartialEq)]
pub(super) struct WebhookResponse {
    /// A JSON Patch, or empty.
    pub(super) patch: Vec<u8>,
    pub(super) warnings: Vec<String>,
    /// Audit annotations.
    pub(super) annotations: Map<String, Value>,
    /// The error for the client, if the webhook denied the request.
    pub(super) denial: Option<ApiError>,
}

/// The first of a webhook's `admissionReviewVersions` that the server supports.
pub(super) fn negotiate_version(accepted: &Value) -> Option<&'static str> {
    let accepted = accepted.as_array()?;
    accepted.iter().find_map(|accepted| VERSIONS.into_iter().find(|version| accepted == version))
}

/// Builds the `AdmissionReview` to send.
pub(super) fn review_request(
    version: &str,
    uid: &str,
    mut request: Value,
    object: Option<Value>,
    old: Option<Value>,
) -> Value {
    request["uid"] = uid.into();
    request["object"] = object.into();
    request["oldObject"] = old.into();
    json!({"kind": "AdmissionReview", "apiVersion": format!("admission.k8s.io/{version}"), "request": request})
}

/// Parses the response of the webhook `name` to the request `uid`. Only a mutating webhook may return a patch.
pub(super) fn parse_response(
    name: &str,
    version: &str,
    uid: &str,
    is_mutating: bool,
    body: &Value,
) -> Result<WebhookResponse, String> {
    let string_field = |value: &Value, field: &str| value[field].as_str().unwrap_or_default().to_owned();
    let response = &body["response"];
    if !response.is_object() {
        return Err("webhook response was absent".into());
    }
    let patch = STANDARD.decode(string_field(response, "patch")).map_err(|error| format!("response.patch: {error}"))?;
    if version == "v1" {
        let response_uid = string_field(response, "uid");
        if response_uid != uid {
            return Err(format!("expected response.uid={uid:?}, got {response_uid:?}"));
        }
        let (api_version, kind) = (string_field(body, "apiVersion"), string_field(body, "kind"));
        if (&*api_version, &*kind) != ("admission.k8s.io/v1", "AdmissionReview") {
            let expected = "admission.k8s.io/v1, Kind=AdmissionReview";
            return Err(format!("expected webhook response of {expected}, got {api_version}, Kind={kind}"));
        }
        check_patch(is_mutating, !patch.is_empty(), response["patchType"].as_str())?;
    }
    let warnings = response["warnings"].as_array().into_iter().flatten();
    Ok(WebhookResponse {
        patch: if is_mutating { patch } else { Vec::new() },
        warnings: warnings.filter_map(Value::as_str).map(str::to_owned).collect(),
        annotations: response["auditAnnotations"].as_object().cloned().unwrap_or_default(),
        denial: (response["allowed"] != true).then(|| denial_error(name, &response["status"])),
    })
}

fn check_patch(is_mutating: bool, has_patch: bool, patch_type: Option<&str>) -> Result<(), String> {
    match (is_mutating, has_patch, patch_type) {
        (false, true, _) => Err("validating webhook may not return response.patch".into()),
        (false, false, Some(_)) => Err("validating webhook may not return response.patchType".into()),
        (true, true, None) => Err("webhook returned response.patch but not response.patchType".into()),
        (true, false, Some(_)) => Err("webhook returned response.patchType but not response.patch".into()),
        (true, true, Some(patch_type)) if patch_type != "JSONPatch" => {
            Err(format!("webhook returned invalid response.patchType of {patch_type:?}"))
        }
        _ => Ok(()),
    }
}

/// Converts the `status` of a denial to an error. A code that is not an HTTP error code becomes 400.
fn denial_error(name: &str, status: &Value) -> ApiError {
    let string_field = |field: &str| status[field].as_str().unwrap_or_default();
    let (message, reason) = (string_field("message"), string_field("reason"));
    let detail = match (message, reason) {
        ("", "") => " without explanation".to_owned(),
        ("", reason) => format!(": {reason}"),
        (message, _) => format!(": {message}"),
    };
    let code =
        status["code"].as_u64().and_then(|code| u16::try_from(code).ok()).filter(|code| (400..600).contains(code));
    let error =
        ApiError::new(code.unwrap_or(400), reason, format!("admission webhook {name:?} denied the request{detail}"));
    match &status["details"] {
        Value::Null => error,
        details => error.with_details(details.clone()),
    }
}
