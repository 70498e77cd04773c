//! Dispatches the subresources that read or write a stored object: status, scale, binding, eviction, finalize, and
//! *edits*. An edit is a subresource that may change only certain fields, such as a Pod's `resize`.

use super::accept::Accept;
use super::call::ResourceCall;
use super::{get, patch, render, scale, write};
use crate::http_util::respond::with_warnings;
use crate::registry::strategies::{namespaces, pod_actions};
use crate::request::query;
use crate::storage::kinds::is_core;
use crate::storage::{Kind, Part, Target, meta};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{Response, StatusCode};

pub(super) async fn serve(
    call: &ResourceCall<'_>,
    target: &Target<'_>,
    subresource: &str,
) -> Result<Response<Body>, ApiError> {
    let subresources = &call.kind.subresources;
    let resource = call.kind.resource();
    let is_pod = resource.group.is_empty() && resource.resource == "pods";
    if let Some(edit) = call.kind.edit(subresource) {
        return match call.info.verb.as_str() {
            "get" => get::serve(call, target).await,
            "update" => write::update(call, target, Part::Edit(edit.name)).await,
            "patch" => patch::serve(call, target, Part::Edit(edit.name)).await,
            verb => {
                let path = format!("{}/{subresource}", resource.resource);
                Err(ApiError::method_not_supported(&resource.group, &path, verb))
            }
        };
    }
    match (call.info.verb.as_str(), subresource) {
        ("update", "status") if subresources.status => write::update(call, target, Part::Status).await,
        ("patch", "status") if subresources.status => patch::serve(call, target, Part::Status).await,
        ("get" | "update" | "patch", "scale") => match &subresources.scale {
            Some(scale) => scale::serve(call, target, scale).await,
            None => Err(ApiError::no_such_path()),
        },
        ("create", "binding") if is_pod => bind(call, target).await,
        ("create", "eviction") if is_pod => evict(call, target).await,
        ("update", "finalize") if is_core(resource, "namespaces") => finalize(call, target).await,
        _ if subresources.connect.iter().any(|connect| connect.name == subresource)
            || subresource == "status" && subresources.status =>
        {
            let path = format!("{}/{subresource}", resource.resource);
            Err(ApiError::method_not_supported(&resource.group, &path, &call.info.verb))
        }
        _ => Err(ApiError::no_such_path()),
    }
}

/// Serves the top-level `bindings` resource, where `metadata.name` identifies the Pod.
pub(super) async fn serve_binding(call: &ResourceCall<'_>) -> Result<Response<Body>, ApiError> {
    let pods = GroupResource { group: String::new(), resource: "pods".into() };
    let kind = call.registry.definitions().resource(&pods).ok_or_else(ApiError::no_such_path)?;
    let binding = call.parse_body("Binding")?.0;
    let name = meta::field(&binding, "name");
    if name.is_empty() {
        return Err(ApiError::bad_request("metadata.name must name a Pod"));
    }
    bind(call, &Target { kind, ..call.target(name) }).await
}

async fn bind(call: &ResourceCall<'_>, target: &Target<'_>) -> Result<Response<Body>, ApiError> {
    let dry_run = query::dry_run(call.info)?;
    let (binding, _) = call.parse_body("Binding")?;
    respond_created(call, &pod_actions::bind(call.registry, call, target, binding, dry_run).await?)
}

async fn evict(call: &ResourceCall<'_>, target: &Target<'_>) -> Result<Response<Body>, ApiError> {
    let (eviction, _) = call.parse_body("Eviction")?;
    respond_created(call, &pod_actions::evict(call.registry, call, target, eviction).await?)
}

async fn finalize(call: &ResourceCall<'_>, target: &Target<'_>) -> Result<Response<Body>, ApiError> {
    let dry_run = query::dry_run(call.info)?;
    let input = call.read_object()?;
    render::write_result(call, namespaces::finalize(call.registry, call, target, input, dry_run).await?)
}

fn respond_created(call: &ResourceCall<'_>, warnings: &[String]) -> Result<Response<Body>, ApiError> {
    let encoding = Accept::negotiate(call.headers, call.kind)?.encoding;
    Ok(with_warnings(render::unconverted(StatusCode::CREATED, encoding, &render::success_status(None))?, warnings))
}

/// Whether `kind` is the create-only `bindings` resource.
pub(super) fn is_binding(kind: &Kind) -> bool {
    kind.resource().group.is_empty() && kind.resource().resource == "bindings"
}
