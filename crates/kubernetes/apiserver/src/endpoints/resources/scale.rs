//! The HTTP handler of the `scale` subresource.

use super::accept::Accept;
use super::call::ResourceCall;
use super::patch::{Patch, read_apply_body};
use super::{APPLY_MEDIA_TYPE, render};
use crate::codec::Representation;
use crate::registry::apply::ApplyRequest;
use crate::registry::scale::{API_VERSION, check_kind, to_parent_configuration, to_scale};
use crate::request::media_type;
use crate::request::query::{self, FieldValidation};
use crate::storage::{Part, Target};
use apimachinery::definition::{Cell, PrinterColumn, Scale};
use apimachinery::status::ApiError;
use apimachinery::table::with_columns;
use controller_runtime::Body;
use http::{Response, StatusCode};
use serde_json::Value;
use std::sync::LazyLock;

/// The columns that `kubectl get --subresource=scale` prints after the name.
static COLUMNS: LazyLock<[PrinterColumn; 3]> = LazyLock::new(|| {
    let column = |name: &str, type_: &str, description: &str, path: &str| PrinterColumn {
        name: name.into(),
        type_: type_.into(),
        format: String::new(),
        description: description.into(),
        priority: 0,
        cell: Cell::Path(path.into()),
    };
    [
        column("Desired", "integer", "The desired number of replicas.", ".spec.replicas"),
        column("Available", "integer", "The observed number of replicas.", ".status.replicas"),
        column("Age", "date", "Time since the object was created.", ".metadata.creationTimestamp"),
    ]
});

pub(super) async fn serve(
    call: &ResourceCall<'_>,
    target: &Target<'_>,
    scale: &Scale,
) -> Result<Response<Body>, ApiError> {
    let rendered = match call.info.verb.as_str() {
        "get" => {
            let object = call.registry.storage().read_state(target).await?.value.ok_or_else(|| target.not_found())?;
            to_scale(&object, scale)
        }
        "update" => {
            let body = call.parse_body("Scale")?.0;
            check_kind(&body)?;
            update(call, target, scale, |_| Ok(body.clone())).await?
        }
        _ if media_type(call.headers) == APPLY_MEDIA_TYPE => {
            let dry_run = query::dry_run(call.info)?;
            let manager = call.apply_manager()?;
            let configuration = ApplyRequest {
                object: to_parent_configuration(target, scale, &read_apply_body(call, API_VERSION).await?.0)?,
                // The server built this configuration from the Scale, so no fields need protection from the client.
                part: Part::Internal,
                manager: &manager,
                force: query::flag(call.info, "force"),
                validation: FieldValidation::Ignore,
            };
            let object = call.registry.apply_scale(call, target, scale, &configuration, dry_run).await?;
            to_scale(&object, scale)
        }
        _ => {
            let patch = Patch::parse(call, true)?;
            update(call, target, scale, |object| match &patch {
                // A Scale has no lists, so a strategic merge patch is equivalent to a merge patch.
                Patch::Strategic(patch) => apimachinery::patch::merge_patch(&to_scale(object, scale), patch),
                patch => patch.apply(&to_scale(object, scale), target.kind),
            })
            .await?
        }
    };
    let accept = Accept::negotiate(call.headers, call.kind)?;
    let rendered = match accept.representation {
        Representation::Table(version) => {
            let include = query::include_object(call.info)?;
            let mut table = with_columns(&*COLUMNS, [&rendered], jiff::Timestamp::now(), include);
            version.convert_table(&mut table);
            table
        }
        _ => rendered,
    };
    render::unconverted(StatusCode::OK, accept.encoding, &rendered)
}

async fn update(
    call: &ResourceCall<'_>,
    target: &Target<'_>,
    scale: &Scale,
    desired: impl Fn(&Value) -> Result<Value, ApiError>,
) -> Result<Value, ApiError> {
    let dry_run = query::dry_run(call.info)?;
    call.registry.set_scale(call, target, scale, &call.update_manager()?, dry_run, desired).await
}
