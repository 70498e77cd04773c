//! Patch: the patch types, and their application to the newest state.

use super::query::FieldValidation;
use super::update::{Attempts, Change, Part, check_names};
use super::write::Target;
use super::{Call, Kind, Registry, apply, input, query};
use crate::request::media_type;
use apimachinery::patch::{json_patch, merge_patch, strategic_merge};
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use controller_runtime::Body;
use http::Response;
use serde_json::Value;

/// A patch that was read.
pub(super) enum Patch<'a> {
    Json(&'a [u8]),
    Merge(Value),
    Strategic(Value),
}

impl<'a> Patch<'a> {
    /// Reads the body by its media type; `strategic` says whether the object has merge keys.
    pub(super) fn read(call: &Call<'a>, strategic: bool) -> Result<Self, ApiError> {
        input::check_size(call)?;
        match media_type(call.headers).as_str() {
            "application/json-patch+json" => Ok(Self::Json(call.body)),
            "application/merge-patch+json" => Ok(Self::Merge(parse(call)?)),
            "application/strategic-merge-patch+json" if strategic => Ok(Self::Strategic(parse(call)?)),
            _ => {
                let all = [
                    "application/json-patch+json",
                    "application/merge-patch+json",
                    apply::MEDIA_TYPE,
                    "application/strategic-merge-patch+json",
                ];
                Err(ApiError::unsupported_media_type(if strategic { &all } else { &all[..3] }))
            }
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

fn parse(call: &Call<'_>) -> Result<Value, ApiError> {
    apimachinery::parse::value(call.body)
        .map(|(value, _)| value)
        .map_err(|why| ApiError::bad_request(format!("error decoding patch: {why}")))
}

/// What a patch made cannot be read: as upstream, that is the patch's fault, so that editors open once more.
fn is_no_object(call: &Call<'_>, why: &ApiError) -> ApiError {
    let detail = why.message.split_once(" cannot be handled as a ").and_then(|(_, why)| why.split_once(": "));
    let error = FieldError {
        kind: FieldErrorKind::Invalid,
        field: "patch".into(),
        value: Some(input::summary(call.body).into()),
        detail: detail.map_or(why.message.as_str(), |(_, why)| why).to_owned(),
    };
    ApiError::invalid("", "", "", &[error])
}

impl Registry {
    pub(super) async fn serve_patch(&self, call: &Call<'_>, target: &Target<'_>) -> Result<Response<Body>, ApiError> {
        self.patch_part(call, target, Part::Main).await
    }

    pub(super) async fn patch_part(
        &self,
        call: &Call<'_>,
        target: &Target<'_>,
        part: Part,
    ) -> Result<Response<Body>, ApiError> {
        if media_type(call.headers) == apply::MEDIA_TYPE {
            return self.serve_apply(call, target, part).await;
        }
        let dry_run = query::dry_run(call.info)?;
        let manager = call.updater()?;
        let validation = FieldValidation::parse(call.info)?;
        let patch = Patch::read(call, call.kind.is_built_in())?;
        let change = Change { part, attempts: Attempts::Many, dry_run, manager: &manager };
        self.replace(call, target, change, |old| {
            let patched = patch.apply(old, call.kind)?;
            let input = input::admit(call.kind, patched, &[], validation).map_err(|why| is_no_object(call, &why))?;
            check_names(target, &input.object)?;
            Ok(input)
        })
        .await
    }
}
