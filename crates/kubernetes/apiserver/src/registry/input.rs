//! Decodes untyped JSON as an object of a kind.

use crate::request::query::FieldValidation;
use crate::storage::encoding::CLUSTER_ANNOTATION;
use crate::storage::{Kind, meta};
use apimachinery::parse;
use apimachinery::status::ApiError;
use serde_json::{Map, Value};

/// A decoded object from a client, with the warnings from field validation.
pub(crate) struct Input {
    pub(crate) object: Value,
    pub(crate) warnings: Vec<String>,
}

/// Produces the input for one attempt of a write. A retry decodes the request again, so no attempt needs a copy.
pub(crate) type InputSource<'a> = dyn FnMut() -> Result<Input, ApiError> + Send + 'a;

/// The reason why an object cannot be decoded.
pub(crate) struct DecodeError {
    pub(crate) cause: String,
    /// The kind that the object claims to have, if upstream's message names it.
    declared_kind: Option<String>,
}

impl DecodeError {
    fn new(cause: String) -> Self {
        Self { cause, declared_kind: None }
    }

    fn of_kind(declared_kind: &str, cause: String) -> Self {
        Self { cause, declared_kind: Some(declared_kind.to_owned()) }
    }

    fn into_bad_request(self, kind: &Kind) -> ApiError {
        let gvk = &kind.gvk;
        match self.declared_kind {
            Some(declared) => ApiError::bad_request(format!(
                "{declared} in version {:?} cannot be handled as a {}: {}",
                gvk.version, gvk.kind, self.cause
            )),
            None => ApiError::bad_request(self.cause),
        }
    }
}

/// Like [`try_decode`], and fails with 400 Bad Request.
pub(crate) fn decode(
    kind: &Kind,
    object: Value,
    duplicates: &[String],
    validation: FieldValidation,
) -> Result<Input, ApiError> {
    try_decode(kind, object, duplicates, validation).map_err(|error| error.into_bad_request(kind))
}

/// Checks the object's `apiVersion`, `kind` and field types, applies `fieldValidation`, and prunes unknown fields.
pub(crate) fn try_decode(
    kind: &Kind,
    mut object: Value,
    duplicates: &[String],
    validation: FieldValidation,
) -> Result<Input, DecodeError> {
    let gvk = &kind.gvk;
    if !object.is_object() {
        return Err(DecodeError::new(format!(
            "the object provided is unrecognized (must be of type {}): couldn't get version/kind; json parse error: \
             json: cannot unmarshal into Go value of type struct {{ APIVersion string; Kind string }}",
            gvk.kind
        )));
    }
    let api_version = gvk.api_version();
    let declared = meta::string_field(&object, "apiVersion");
    if !declared.is_empty() && declared != api_version {
        return Err(DecodeError::new(format!(
            "the API version in the data ({declared}) does not match the expected API version ({api_version})"
        )));
    }
    let declared = meta::string_field(&object, "kind");
    if !declared.is_empty() && declared != gvk.kind {
        let cause = format!("the kind in the data ({declared}) does not match the expected kind ({})", gvk.kind);
        return Err(DecodeError::of_kind(declared, cause));
    }
    serde_json::check_value(&object).map_err(|error| DecodeError::new(error.to_string()))?;
    if let Some(cause) = kind.type_mismatch(&object) {
        return Err(DecodeError::of_kind(&gvk.kind, cause));
    }
    kind.normalise(&mut object);
    object["apiVersion"] = api_version.into();
    object["kind"] = gvk.kind.as_str().into();
    remove_cluster_annotation(meta::metadata_mut(&mut object));
    let mut warnings = Vec::new();
    let mut needs_pruning = true;
    if validation != FieldValidation::Ignore {
        let unknown_fields = kind.schema.unknown_fields(&object);
        needs_pruning = !unknown_fields.is_empty();
        if validation == FieldValidation::Warn {
            warnings = parse::strict_errors(&unknown_fields, duplicates);
        } else if let Some(cause) = parse::strict_decoding_error(&unknown_fields, duplicates) {
            return Err(DecodeError::of_kind(&gvk.kind, cause));
        }
    }
    if needs_pruning {
        kind.schema.prune(&mut object);
    }
    Ok(Input { object, warnings })
}

/// Removes the annotation that names the object's cluster. The server adds it to reads across all hosted clusters, and
/// controllers send it back in updates.
fn remove_cluster_annotation(metadata: &mut Map<String, Value>) {
    if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut)
        && annotations.remove(CLUSTER_ANNOTATION).is_some()
        && annotations.is_empty()
    {
        metadata.remove("annotations");
    }
}
