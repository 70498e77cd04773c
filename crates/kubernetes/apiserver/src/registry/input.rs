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

/// Checks the object's `apiVersion`, `kind` and field types, applies `fieldValidation`, and prunes unknown fields.
pub(crate) fn decode(
    kind: &Kind,
    mut object: Value,
    duplicates: &[String],
    validation: FieldValidation,
) -> Result<Input, ApiError> {
    let gvk = &kind.gvk;
    if !object.is_object() {
        return Err(ApiError::bad_request(format!(
            "the object provided is unrecognized (must be of type {}): couldn't get version/kind; json parse error: \
             json: cannot unmarshal into Go value of type struct {{ APIVersion string; Kind string }}",
            gvk.kind
        )));
    }
    let api_version = gvk.api_version();
    let declared = meta::string_field(&object, "apiVersion");
    if !declared.is_empty() && declared != api_version {
        return Err(ApiError::bad_request(format!(
            "the API version in the data ({declared}) does not match the expected API version ({api_version})"
        )));
    }
    let declared = meta::string_field(&object, "kind");
    if !declared.is_empty() && declared != gvk.kind {
        return Err(ApiError::bad_request(format!(
            "{declared} in version {:?} cannot be handled as a {}: the kind in the data ({declared}) does not \
             match the expected kind ({})",
            gvk.version, gvk.kind, gvk.kind
        )));
    }
    serde_json::check_value(&object).map_err(|error| ApiError::bad_request(error.to_string()))?;
    if let Some(message) = kind.decode_error(&object) {
        return Err(ApiError::bad_request(message));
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
        } else if let Some(message) = parse::strict_decoding_error(&unknown_fields, duplicates) {
            return Err(ApiError::bad_request(format!(
                "{} in version {:?} cannot be handled as a {}: {message}",
                gvk.kind, gvk.version, gvk.kind
            )));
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
