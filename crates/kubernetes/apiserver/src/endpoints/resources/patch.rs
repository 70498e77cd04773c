//! The `patch` verb: JSON Patch, merge patch, strategic merge patch and server-side apply.

use super::call::{ResourceCall, body_excerpt};
use super::{APPLY_MEDIA_TYPE, render};
use crate::concurrency::budget::request::RequestBudget;
use crate::http_util::bodies;
use crate::registry::apply::ApplyRequest;
use crate::registry::field_manager::FieldTracking;
use crate::registry::input;
use crate::registry::update::{OnConflict, UpdateOptions, check_names};
use crate::registry::view::ObjectView;
use crate::request::media_type;
use crate::request::query::{self, FieldValidation};
use crate::storage::{Kind, Part, Target, meta};
use apimachinery::parse;
use apimachinery::patch::{json_patch, merge_patch, strategic_merge};
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use controller_runtime::Body;
use http::Response;
use serde_json::Value;

/// The body of a patch request other than an apply.
pub(super) enum Patch<'a> {
    Json(&'a [u8]),
    Merge(Value),
    Strategic(Value),
}

impl<'a> Patch<'a> {
    /// Parses the body according to its `Content-Type`. `allows_strategic` is whether the kind supports strategic merge
    /// patch.
    pub(super) fn parse(call: &ResourceCall<'a>, allows_strategic: bool) -> Result<Self, ApiError> {
        call.check_size()?;
        match media_type(call.headers).as_str() {
            "application/json-patch+json" => Ok(Self::Json(call.body)),
            "application/merge-patch+json" => Ok(Self::Merge(parse_json(call)?)),
            "application/strategic-merge-patch+json" if allows_strategic => Ok(Self::Strategic(parse_json(call)?)),
            _ => {
                let media_types = [
                    "application/json-patch+json",
                    "application/merge-patch+json",
                    APPLY_MEDIA_TYPE,
                    "application/strategic-merge-patch+json",
                ];
                Err(ApiError::unsupported_media_type(if allows_strategic { &media_types } else { &media_types[..3] }))
            }
        }
    }

    /// Hides the fields that the patch does not name and that the update takes from the stored object, so that they are
    /// neither copied nor decoded. A JSON Patch can read any field.
    fn hide_unused_fields(&self, object: &mut ObjectView<'_>, kind: &Kind, part: Part) {
        let (Self::Merge(patch) | Self::Strategic(patch)) = self else { return };
        if !has_directive(patch) {
            object.hide_protected_fields(kind, part, patch);
        }
        let metadata = &patch["metadata"];
        if !has_directive(metadata) && metadata.get("managedFields").is_none() {
            object.hide_managed_fields();
        }
    }

    /// The object with the patch applied.
    pub(super) fn apply(&self, object: &Value, kind: &Kind) -> Result<Value, ApiError> {
        match self {
            Self::Json(patch) => json_patch(object, patch),
            Self::Merge(patch) => merge_patch(object, patch),
            Self::Strategic(patch) => strategic_merge(object, patch, &kind.schema),
        }
    }
}

/// Whether an object of a strategic merge patch has a key such as `$setElementOrder/<field>`.
fn has_directive(patch: &Value) -> bool {
    patch.as_object().is_some_and(|fields| fields.keys().any(|key| key.starts_with('$')))
}

fn parse_json(call: &ResourceCall<'_>) -> Result<Value, ApiError> {
    parse::value(call.body)
        .map(|(value, _)| value)
        .map_err(|error| ApiError::bad_request(format!("error decoding patch: {error}")))
}

/// Reports an undecodable patch result as 422 Invalid, like kube-apiserver, so that `kubectl edit` reopens the editor.
fn invalid_patch(call: &ResourceCall<'_>, cause: String) -> ApiError {
    let error = FieldError {
        kind: FieldErrorKind::Invalid,
        field: "patch".into(),
        value: Some(body_excerpt(call.body).into()),
        detail: cause,
    };
    ApiError::invalid("", "", "", &[error])
}

pub(super) async fn serve(
    call: &ResourceCall<'_>,
    target: &Target<'_>,
    part: Part,
) -> Result<Response<Body>, ApiError> {
    if media_type(call.headers) == APPLY_MEDIA_TYPE {
        return serve_apply(call, target, part).await;
    }
    let dry_run = query::dry_run(call.info)?;
    let manager = call.update_manager()?;
    let validation = FieldValidation::parse(call.info)?;
    let patch = Patch::parse(call, call.kind.is_built_in())?;
    let options =
        UpdateOptions { part, on_conflict: OnConflict::Retry, dry_run, tracking: &FieldTracking::Update(&manager) };
    let mut build = |mut old: ObjectView<'_>| {
        patch.hide_unused_fields(&mut old, call.kind, part);
        let patched = patch.apply(&old, call.kind)?;
        let input =
            input::try_decode(call.kind, patched, &[], validation).map_err(|error| invalid_patch(call, error.cause))?;
        check_names(target, &input.object)?;
        Ok(input)
    };
    render::write_result(call, call.registry.replace(call, target, options, &mut build).await?)
}

async fn serve_apply(call: &ResourceCall<'_>, target: &Target<'_>, part: Part) -> Result<Response<Body>, ApiError> {
    let dry_run = query::dry_run(call.info)?;
    let validation = FieldValidation::parse(call.info)?;
    let manager = call.apply_manager()?;
    let (object, duplicates) = read_apply_body(call, &call.kind.gvk.api_version()).await?;
    let configuration =
        ApplyRequest { object, part, manager: &manager, force: query::flag(call.info, "force"), validation };
    render::write_result(call, call.registry.apply(call, target, &configuration, &duplicates, dry_run).await?)
}

/// Parses an apply configuration. Also returns the paths of duplicate fields.
pub(super) async fn read_apply_body(
    call: &ResourceCall<'_>,
    expected_version: &str,
) -> Result<(Value, Vec<String>), ApiError> {
    call.check_size()?;
    // Try JSON first: it is a subset of YAML and faster to parse.
    let (object, duplicates) = match parse::strict(call.body) {
        Ok(parsed) => parsed,
        Err(_) => {
            let undecodable = |message| ApiError::bad_request(format!("error decoding YAML: {message}"));
            let json = bodies::from_yaml(call.body.clone(), undecodable).await?;
            if let Some(budget) = RequestBudget::current() {
                bodies::reserve_decoded(&budget, &json).await?;
            }
            parse::strict(&json).map_err(undecodable)?
        }
    };
    if !duplicates.is_empty() && FieldValidation::parse(call.info)? == FieldValidation::Strict {
        let checked = bodies::parse_yaml(call.body.clone(), parse::yaml::check_unique_keys).await?;
        checked.map_err(|cause| {
            ApiError::bad_request(format!("error strict decoding YAML: error converting YAML to JSON: yaml: {cause}"))
        })?;
    }
    if !object.is_object() {
        return Err(ApiError::bad_request("error decoding YAML: the configuration is not an object"));
    }
    let api_version = meta::string_field(&object, "apiVersion");
    if api_version != expected_version {
        return Err(ApiError::bad_request(format!(
            "Incorrect version specified in apply patch. Specified patch version: {api_version}, \
             expected: {expected_version}"
        )));
    }
    if object["metadata"].get("managedFields").is_some_and(|managed| !managed.is_null()) {
        return Err(ApiError::bad_request("metadata.managedFields must be nil"));
    }
    Ok((object, duplicates))
}
