//! Request bodies: from bytes to an object of the kind, with what is wrong about it told.

use super::definitions::Kind;
use super::logical::LogicalClusterRecord;
use super::meta;
use super::query::FieldValidation;
use super::value::CLUSTER_ANNOTATION;
use super::{Call, Registry};
use crate::request::media_type;
use apimachinery::definition::Edit;
use apimachinery::managed::ManagedFields;
use apimachinery::parse;
use apimachinery::schema::object_meta;
use apimachinery::status::{ApiError, FieldError};
use serde_json::{Map, Value};
use std::sync::Arc;

/// Bytes of a body that an error shows.
const SHOWN_BYTES: usize = 30;

/// What was read, and what to warn about.
#[derive(Clone)]
pub(super) struct Input {
    pub(super) object: Value,
    pub(super) warnings: Vec<String>,
    /// Who manages what of it, if that is decided already.
    pub(super) managed: Option<ManagedFields>,
}

/// Parses a body of JSON, which other types have become by now; duplicate fields are named.
pub(super) fn parse_body(call: &Call<'_>, kind: &str) -> Result<(Value, Vec<String>), ApiError> {
    check_size(call)?;
    let unrecognized = |why: String| {
        ApiError::bad_request(format!(
            "the object provided is unrecognized (must be of type {kind}): {why} ({})",
            summary(call.body)
        ))
    };
    match media_type(call.headers).as_str() {
        "" | "application/json" => parse::strict(call.body).map_err(unrecognized),
        _ => Err(ApiError::unsupported_media_type(&["application/json", "application/yaml"])),
    }
}

/// Refuses a body over the limit.
pub(super) fn check_size(call: &Call<'_>) -> Result<(), ApiError> {
    if call.body.len() > call.max_body_bytes { Err(ApiError::too_large(call.max_body_bytes)) } else { Ok(()) }
}

pub(super) fn summary(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(&body[..body.len().min(SHOWN_BYTES)]).into_owned();
    match body.len() {
        0 => "empty".into(),
        length if length > SHOWN_BYTES => format!("{text} ..."),
        _ => text,
    }
}

/// Reads an object of the kind from a request's body.
pub(super) fn read_object(call: &Call<'_>) -> Result<Input, ApiError> {
    let validation = FieldValidation::parse(call.info)?;
    let (object, duplicates) = parse_body(call, &call.kind.gvk.kind)?;
    admit(call.kind, object, &duplicates, validation)
}

/// Makes an untyped object one of the kind: the right type, no unknown fields.
pub(super) fn admit(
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
    strip_cluster(meta::of(&mut object));
    let mut warnings = Vec::new();
    let mut prunes = true;
    if validation != FieldValidation::Ignore {
        let unknown = kind.schema.unknown_fields(&object);
        prunes = !unknown.is_empty();
        if validation == FieldValidation::Warn {
            warnings = parse::complaints(&unknown, duplicates);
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

impl Kind {
    /// Why an object cannot be decoded as one of the kind. Of a custom resource only the metadata has to fit: its
    /// schema is for validation.
    fn decode_error(&self, object: &Value) -> Option<String> {
        let (schema, part) =
            if self.is_built_in() { (&self.schema, object) } else { (object_meta(), &object["metadata"]) };
        schema.decode_error(part, &self.gvk.kind, &self.gvk.version)
    }

    /// Makes of an object what its decoder makes of it: nulls are absent, times are in UTC.
    pub(super) fn normalise(&self, object: &mut Value) {
        if self.is_built_in() { self.schema.normalise(object) } else { self.schema.drop_nulls(object) }
    }

    /// The same of a configuration to apply.
    pub(super) fn normalise_wanted(&self, wanted: &mut Value) {
        if self.is_built_in() { self.schema.normalise_wanted(wanted) } else { self.schema.drop_nulls(wanted) }
    }

    /// Makes what others made of an object one of the kind again.
    ///
    /// # Errors
    /// Why it is none.
    pub(crate) fn readmit(&self, mut object: Value) -> Result<Value, String> {
        if !object["metadata"].is_object() {
            return Err(format!("{} has no metadata", self.gvk.kind));
        }
        object["apiVersion"] = self.gvk.api_version().into();
        object["kind"] = self.gvk.kind.as_str().into();
        if let Some(why) = self.decode_error(&object) {
            return Err(why);
        }
        self.normalise(&mut object);
        self.schema.prune(&mut object);
        self.complete(&mut object);
        Ok(object)
    }
}

pub(super) fn invalid(kind: &Kind, object: &Value, errors: &[FieldError]) -> Result<(), ApiError> {
    if errors.is_empty() {
        return Ok(());
    }
    Err(ApiError::invalid(&kind.gvk.group, &kind.gvk.kind, meta::field(object, "name"), errors))
}

/// Removes the annotation of reads of every cluster, which controllers send back.
fn strip_cluster(metadata: &mut Map<String, Value>) {
    if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut)
        && annotations.remove(CLUSTER_ANNOTATION).is_some()
        && annotations.is_empty()
    {
        metadata.remove("annotations");
    }
}

impl Registry {
    /// Every violation of an object that is about to be stored.
    pub(super) async fn violations(
        &self,
        record: &LogicalClusterRecord,
        kind: &Kind,
        new: &Value,
        old: Option<&Value>,
    ) -> Result<(), ApiError> {
        let found = self.definitions().find(&kind.gvk.group, &kind.gvk.version, &kind.names.plural);
        let Some(found) = found.filter(|found| found.is_compiled()) else {
            return invalid(kind, new, &kind.violations(new, old));
        };
        let (compiled, object, old) = (Arc::clone(found), new.clone(), old.cloned());
        let bytes = object.to_string().len();
        let check = move || compiled.violations(&object, old.as_ref());
        invalid(kind, new, &self.workbench().work(&record.name, bytes, check).await?)
    }

    /// Every violation of an object of which a subresource has changed its part.
    pub(super) fn edit_violations(&self, kind: &Kind, edit: &Edit, new: &Value, old: &Value) -> Result<(), ApiError> {
        let mut errors = (edit.validate)(new, old);
        let known = kind.violations(old, None);
        errors.extend(kind.violations(new, None).into_iter().filter(|error| !known.contains(error)));
        invalid(kind, new, &errors)
    }
}
