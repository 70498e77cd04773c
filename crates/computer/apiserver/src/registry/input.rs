//! Decodes untyped JSON as an object of a kind.

use crate::request::query::FieldValidation;
use crate::storage::encoding::CLUSTER_ANNOTATION;
use crate::storage::{Kind, meta};
use apimachinery::managed::ManagedFields;
use apimachinery::parse;
use apimachinery::status::ApiError;
use serde_json::{Map, Value};

/// A decoded object from a client, with the warnings from field validation.
#[derive(Clone)]
pub(crate) struct Input {
    pub(crate) object: Value,
    pub(crate) warnings: Vec<String>,
    /// The managed fields, if server-side apply has already computed them.
    pub(crate) managed: Option<ManagedFields>,
}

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
    let given = meta::text(&object, "apiVersion");
    if !given.is_empty() && given != api_version {
        return Err(ApiError::bad_request(format!(
            "the API version in the data ({given}) does not match the expected API version ({api_version})"
        )));
    }
    let given = meta::text(&object, "kind");
    if !given.is_empty() && given != gvk.kind {
        return Err(ApiError::bad_request(format!(
            "{given} in version {:?} cannot be handled as a {}: the kind in the data ({given}) does not match the \
             expected kind ({})",
            gvk.version, gvk.kind, gvk.kind
        )));
    }
    if let Some(why) = kind.decode_error(&object) {
        return Err(ApiError::bad_request(why));
    }
    kind.normalise(&mut object);
    object["apiVersion"] = api_version.into();
    object["kind"] = gvk.kind.as_str().into();
    strip_cluster(meta::metadata_mut(&mut object));
    let mut warnings = Vec::new();
    let mut prunes = true;
    if validation != FieldValidation::Ignore {
        let unknown = kind.schema.unknown_fields(&object);
        prunes = !unknown.is_empty();
        if validation == FieldValidation::Warn {
            warnings = parse::strict_errors(&unknown, duplicates);
        } else if let Some(why) = parse::strict_decoding_error(&unknown, duplicates) {
            return Err(ApiError::bad_request(format!(
                "{} in version {:?} cannot be handled as a {}: {why}",
                gvk.kind, gvk.version, gvk.kind
            )));
        }
    }
    if prunes {
        kind.schema.prune(&mut object);
    }
    Ok(Input { object, warnings, managed: None })
}

/// Removes the cluster annotation, which controllers receive from all-cluster reads and send back in updates.
fn strip_cluster(metadata: &mut Map<String, Value>) {
    if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut)
        && annotations.remove(CLUSTER_ANNOTATION).is_some()
        && annotations.is_empty()
    {
        metadata.remove("annotations");
    }
}
