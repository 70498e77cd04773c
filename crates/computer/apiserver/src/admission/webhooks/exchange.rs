//! What webhooks are asked and what they answer: `AdmissionReview`. Pure.

use apimachinery::status::ApiError;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

/// Versions that the server speaks, the newest first.
const VERSIONS: [&str; 2] = ["v1", "v1beta1"];

/// What an answer says.
#[derive(Debug, PartialEq)]
pub(super) struct Verdict {
    /// JSON patch of the object; empty for none.
    pub(super) patch: Vec<u8>,
    pub(super) warnings: Vec<String>,
    /// Facts for an audit log.
    pub(super) annotations: Map<String, Value>,
    /// What to tell the client when the write is refused.
    pub(super) refusal: Option<ApiError>,
}

/// The newest version that a webhook accepts and the server speaks.
pub(super) fn version(accepted: &Value) -> Option<&'static str> {
    let accepted = accepted.as_array()?;
    accepted.iter().find_map(|accepted| VERSIONS.into_iter().find(|version| accepted == version))
}

/// The document with which a webhook is asked about `request`.
pub(super) fn question(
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

/// Reads what the webhook `name` answers to the review `uid`; `mutating` is whether it may patch the object.
///
/// # Errors
/// Why the answer is none.
pub(super) fn verdict(name: &str, version: &str, uid: &str, mutating: bool, answer: &Value) -> Result<Verdict, String> {
    let text = |value: &Value, field: &str| value[field].as_str().unwrap_or_default().to_owned();
    let response = &answer["response"];
    if !response.is_object() {
        return Err("webhook response was absent".into());
    }
    let patch = STANDARD.decode(text(response, "patch")).map_err(|error| format!("response.patch: {error}"))?;
    if version == "v1" {
        let got = text(response, "uid");
        if got != uid {
            return Err(format!("expected response.uid={uid:?}, got {got:?}"));
        }
        let (api_version, kind) = (text(answer, "apiVersion"), text(answer, "kind"));
        if (&*api_version, &*kind) != ("admission.k8s.io/v1", "AdmissionReview") {
            let wanted = "admission.k8s.io/v1, Kind=AdmissionReview";
            return Err(format!("expected webhook response of {wanted}, got {api_version}, Kind={kind}"));
        }
        check_patch(mutating, !patch.is_empty(), response["patchType"].as_str())?;
    }
    let warnings = response["warnings"].as_array().into_iter().flatten();
    Ok(Verdict {
        patch: if mutating { patch } else { Vec::new() },
        warnings: warnings.filter_map(Value::as_str).map(str::to_owned).collect(),
        annotations: response["auditAnnotations"].as_object().cloned().unwrap_or_default(),
        refusal: (response["allowed"] != true).then(|| refusal(name, &response["status"])),
    })
}

fn check_patch(mutating: bool, patch: bool, kind: Option<&str>) -> Result<(), String> {
    match (mutating, patch, kind) {
        (false, true, _) => Err("validating webhook may not return response.patch".into()),
        (false, false, Some(_)) => Err("validating webhook may not return response.patchType".into()),
        (true, true, None) => Err("webhook returned response.patch but not response.patchType".into()),
        (true, false, Some(_)) => Err("webhook returned response.patchType but not response.patch".into()),
        (true, true, Some(kind)) if kind != "JSONPatch" => {
            Err(format!("webhook returned invalid response.patchType of {kind:?}"))
        }
        _ => Ok(()),
    }
}

/// What the client is told of a refusal: the webhook's own status, as far as it is one of a failure.
fn refusal(name: &str, status: &Value) -> ApiError {
    let text = |field: &str| status[field].as_str().unwrap_or_default();
    let (message, reason) = (text("message"), text("reason"));
    let why = match (message, reason) {
        ("", "") => " without explanation".to_owned(),
        ("", reason) => format!(": {reason}"),
        (message, _) => format!(": {message}"),
    };
    let code =
        status["code"].as_u64().and_then(|code| u16::try_from(code).ok()).filter(|code| (400..600).contains(code));
    let error =
        ApiError::new(code.unwrap_or(400), reason, format!("admission webhook {name:?} denied the request{why}"));
    match &status["details"] {
        Value::Null => error,
        details => error.with_details(details.clone()),
    }
}
