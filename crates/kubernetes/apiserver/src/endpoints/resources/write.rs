//! The `create`, `update`, `delete` and `deletecollection` verbs.

use super::accept::Accept;
use super::call::ResourceCall;
use super::{options, render};
use crate::concurrency::budget::request::RequestBudget;
use crate::http_util::respond::with_warnings;
use crate::registry::conventions::{self, delete_returns_object};
use crate::registry::delete::DeleteOptions;
use crate::registry::field_manager::FieldTracking;
use crate::request::{ResourceRequest, query};
use crate::storage::decoded::{self, COPIES_PER_WRITE, MAX_DECODED_BYTES};
use crate::storage::encoding::Object;
use crate::storage::paging::MAX_PAGE_BYTES;
use crate::storage::selection::ListOptions;
use crate::storage::{Part, Target, meta};
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{Response, StatusCode};
use serde_json::{Value, json};

/// Maximum decoded size of the objects that the response to an account's `deletecollection` lists.
const MAX_LISTED_BYTES: u64 = 8 << 20;
/// JSON is at most this many times larger when it is decoded.
const MAX_DECODED_FACTOR: u64 = 128;

pub(super) async fn create(call: &ResourceCall<'_>) -> Result<Response<Body>, ApiError> {
    let dry_run = query::dry_run(call.info)?;
    let manager = call.update_manager()?;
    let mut next_input = || call.read_object();
    let created = call.registry.create(call, &mut next_input, &FieldTracking::Update(&manager), dry_run).await?;
    render::write_result(call, created)
}

pub(super) async fn update(
    call: &ResourceCall<'_>,
    target: &Target<'_>,
    part: Part,
) -> Result<Response<Body>, ApiError> {
    let dry_run = query::dry_run(call.info)?;
    let manager = call.update_manager()?;
    let mut next_input = || call.read_object();
    render::write_result(call, call.registry.update(call, target, part, &mut next_input, &manager, dry_run).await?)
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
    let mut list_options = options::list_options(call.info)?;
    let mut remaining = list_options.limit.unwrap_or(usize::MAX);
    let (storage, budget) = (call.registry.storage(), RequestBudget::current());
    // An account's objects are deleted in pages, and listed in the response only if they are small.
    let sizes = storage.object_sizes(&call.cluster_record.name, call.kind).await?;
    let max_listed_bytes = if sizes.is_some() { MAX_LISTED_BYTES } else { u64::MAX };
    let sizes = sizes.unwrap_or_default();
    if let Some(budget) = &budget {
        let decoded_bytes = |stored: u64, max_bytes: u64| stored.saturating_mul(MAX_DECODED_FACTOR).min(max_bytes);
        let page_bytes = 2 * sizes.total_bytes.min(MAX_PAGE_BYTES);
        let object_bytes = COPIES_PER_WRITE * decoded_bytes(sizes.max_bytes(1), MAX_DECODED_BYTES);
        budget.reserve(page_bytes + object_bytes + decoded_bytes(sizes.total_bytes, MAX_LISTED_BYTES)).await?;
    }
    let (mut items, mut listed_bytes) = (Vec::new(), 0);
    while remaining > 0 {
        let entries = sizes.entries_within(MAX_PAGE_BYTES).min(remaining);
        list_options.limit = Some(entries);
        let collect = |object: Value, stored: &Object| {
            listed_bytes += decoded::value_bytes(&stored.json());
            items.extend((listed_bytes <= max_listed_bytes).then_some(object));
        };
        let next_page = call.registry.delete_collection(call, &selection, &list_options, &options, collect).await?;
        let Some(token) = next_page else { break };
        // The deletions themselves can push the first page's revision out of the store's history.
        list_options = ListOptions { continue_token: Some(token.at_latest()), ..ListOptions::default() };
        remaining -= entries;
    }
    let gvk = &call.kind.gvk;
    let list = if listed_bytes > max_listed_bytes {
        render::success_status(None)
    } else {
        let mut list = json!({
            "kind": format!("{}List", gvk.kind), "apiVersion": gvk.api_version(),
            "metadata": {"resourceVersion": call.registry.store().revision().to_string()},
        });
        list["items"] = items.into();
        list
    };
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
