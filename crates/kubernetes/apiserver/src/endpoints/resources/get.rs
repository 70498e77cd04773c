//! The `get` verb.

use super::accept::Accept;
use super::call::ResourceCall;
use super::{kept_values, render};
use crate::request::query;
use crate::storage::Target;
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{Response, StatusCode};
use node_api::start_values::KEPT_FOR_PARAMETER;

pub(super) async fn serve(call: &ResourceCall<'_>, target: &Target<'_>) -> Result<Response<Body>, ApiError> {
    if let Some(requested) = query::non_empty(call.info, "resourceVersion") {
        call.registry.storage().require_revision(query::parse_resource_version(requested)?)?;
    }
    let accept = Accept::negotiate(call.headers, call.kind)?;
    if let Some(pod) = query::non_empty(call.info, KEPT_FOR_PARAMETER)
        && let Some(copy) = Box::pin(kept_values::find(call, target, pod)).await?
    {
        return render::object(StatusCode::OK, call.kind, call.info, call.headers, &copy, &[]);
    }
    let current = call.registry.storage().read_raw_state(target).await?;
    let Some((object, revision)) = current.object else { return Err(target.not_found()) };
    if accept.is_plain_json() {
        let mut bytes = Vec::new();
        object.write(&mut bytes, revision, None);
        return Ok(render::json_bytes(StatusCode::OK, bytes));
    }
    let value = object.value(revision, None)?;
    render::object(StatusCode::OK, call.kind, call.info, call.headers, &value, &[])
}
