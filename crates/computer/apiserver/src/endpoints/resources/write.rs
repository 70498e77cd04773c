//! The `create`, `update`, `delete` and `deletecollection` verbs.

use super::accept::Accept;
use super::call::ResourceCall;
use super::{options, render};
use crate::http_util::respond::with_warnings;
use crate::registry::conventions::{self, delete_returns_object};
use crate::registry::delete::DeleteOptions;
use crate::registry::field_manager::FieldTracking;
use crate::request::{ResourceRequest, query};
use crate::storage::{Part, Target, meta};
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{Response, StatusCode};
use serde_json::json;

pub(super) async fn create(call: &ResourceCall<'_>) -> Result<Response<Body>, ApiError> {
    let dry_run = query::dry_run(call.info)?;
    let manager = call.update_manager()?;
    let input = call.read_object()?;
    render::write_result(call, call.registry.create(call, input, FieldTracking::Update(&manager), dry_run).await?)
}

pub(super) async fn update(
    call: &ResourceCall<'_>,
    target: &Target<'_>,
    part: Part,
) -> Result<Response<Body>, ApiError> {
    let dry_run = query::dry_run(call.info)?;
    let manager = call.update_manager()?;
    let input = call.read_object()?;
    render::write_result(call, call.registry.update(call, target, part, input, &manager, dry_run).await?)
}

pub(super) async fn delete(call: &ResourceCall<'_>, target: &Target<'_>) -> Result<Response<Body>, ApiError> {
    let (options, mut warnings) = delete_options(call)?;
    let deleted = call.registry.delete(call, target, &options).await?;
    warnings.extend(deleted.warnings);
    if !deleted.removed || delete_returns_object(call.kind) {
        return render::object(StatusCode::OK, call.kind, call.info, call.headers, &deleted.object, &warnings);
    }
    let resource = call.kind.resource();
    let mut details = json!({
        "name": target.name, "kind": resource.resource, "uid": meta::field(&deleted.object, "uid"),
    });
    if !resource.group.is_empty() {
        details["group"] = resource.group.as_str().into();
    }
    let encoding = Accept::negotiate(call.headers, call.kind)?.encoding;
    let response = render::unconverted(StatusCode::OK, encoding, &render::success_status(Some(details)))?;
    Ok(with_warnings(response, &warnings))
}

pub(super) async fn delete_collection(
    call: &ResourceCall<'_>,
    request: &ResourceRequest,
) -> Result<Response<Body>, ApiError> {
    let (options, warnings) = delete_options(call)?;
    let selection = options::selection(call.kind, request, call.info)?;
    let list = options::list_options(call.info)?;
    let items = call.registry.delete_collection(call, &selection, &list, &options).await?;
    let gvk = &call.kind.gvk;
    let list = json!({
        "kind": format!("{}List", gvk.kind), "apiVersion": gvk.api_version(),
        "metadata": {"resourceVersion": call.registry.store().revision().to_string()}, "items": items,
    });
    let response = render::unconverted(StatusCode::OK, Accept::negotiate(call.headers, call.kind)?.encoding, &list)?;
    Ok(with_warnings(response, &warnings))
}

/// Parses `DeleteOptions` from the query and the optional body. Also returns warnings for the client.
fn delete_options(call: &ResourceCall<'_>) -> Result<(DeleteOptions, Vec<String>), ApiError> {
    let mut options = DeleteOptions::from_query(call.info)?;
    if !call.body.is_empty() {
        options.merge_body(&call.parse_body("DeleteOptions")?.0)?;
    }
    let warning = conventions::default_propagation_warning(call.kind).filter(|_| !options.has_propagation_policy());
    Ok((options.clamp_grace_period(), warning.into_iter().collect()))
}
