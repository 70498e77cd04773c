//! The `scale` subresource.

use super::accept::{Accept, Shape};
use super::input;
use super::manage::Tracking;
use super::patch::Patch;
use super::review::Reviewer;
use super::update::check_names;
use super::write::Target;
use super::{Call, Registry, apply, meta, query, respond};
use crate::admission::Operation;
use crate::request::media_type;
use apimachinery::definition::{Cell, PrinterColumn, Scale};
use apimachinery::selector::LabelSelector;
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use apimachinery::table::{JsonPath, with_columns};
use controller_runtime::Body;
use http::{Response, StatusCode};
use serde_json::{Value, json};
use std::sync::LazyLock;

/// What the subresource speaks.
const API_VERSION: &str = "autoscaling/v1";

/// What `kubectl get --subresource=scale` prints after the name.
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
        column("Desired", "integer", "How many Pods there should be.", ".spec.replicas"),
        column("Available", "integer", "How many Pods there are.", ".status.replicas"),
        column("Age", "date", "Time since the object was created.", ".metadata.creationTimestamp"),
    ]
});

impl Registry {
    pub(super) async fn serve_scale(
        &self,
        call: &Call<'_>,
        target: &Target<'_>,
        scale: &Scale,
    ) -> Result<Response<Body>, ApiError> {
        let shown = match call.info.verb.as_str() {
            "get" => {
                let object = self.slot(target).await?.value.ok_or_else(|| target.not_found())?;
                view(&object, scale)
            }
            "update" => {
                let body = input::parse_body(call, "Scale")?.0;
                check_kind(&body)?;
                self.set_scale(call, target, scale, |_| Ok(body.clone())).await?
            }
            _ if media_type(call.headers) == apply::MEDIA_TYPE => {
                let object = self
                    .apply_scale(call, target, scale, API_VERSION, |wanted| as_object(target, scale, &wanted))
                    .await?;
                view(&object, scale)
            }
            _ => {
                let patch = Patch::read(call, true)?;
                self.set_scale(call, target, scale, |object| match &patch {
                    // A Scale has no lists, so both merge alike.
                    Patch::Strategic(patch) => apimachinery::patch::merge_patch(&view(object, scale), patch),
                    patch => patch.apply(&view(object, scale), target.kind),
                })
                .await?
            }
        };
        let accept = Accept::of(call.headers, call.kind)?;
        let shown = match accept.shape {
            Shape::Table => {
                with_columns(&*COLUMNS, [&shown], jiff::Timestamp::now(), query::include_object(call.info)?)
            }
            _ => shown,
        };
        respond::plain(StatusCode::OK, accept.encoding, &shown)
    }

    async fn set_scale(
        &self,
        call: &Call<'_>,
        target: &Target<'_>,
        scale: &Scale,
        wanted: impl Fn(&Value) -> Result<Value, ApiError>,
    ) -> Result<Value, ApiError> {
        let dry_run = query::dry_run(call.info)?;
        let manager = call.updater()?;
        let reviewer = self.reviewer(call, Operation::Update, target.name).await?;
        for _ in 0..self.options().attempts.max(1) {
            let slot = self.slot(target).await?;
            let old = slot.value.as_ref().ok_or_else(|| target.not_found())?;
            let wanted = wanted(old)?;
            check_names(target, &wanted)?;
            target.check_uid(meta::field(&wanted, "uid"), old)?;
            target.check_revision(meta::field(&wanted, "resourceVersion"), &slot)?;
            let mut new = old.clone();
            set_path(&mut new, &scale.spec_replicas, replicas(target, &wanted)?.into());
            review(reviewer.as_ref(), target, scale, old, &mut new).await?;
            let new = self.prepare_update(target, old, new, &Tracking::By(&manager)).await?;
            if let Some(updated) = self.store_update(target, &slot, new, dry_run).await? {
                return Ok(view(&updated, scale));
            }
        }
        Err(target.modified())
    }
}

/// Has the change of a scale reviewed: as a Scale, not as the object that has it.
pub(super) async fn review(
    reviewer: Option<&Reviewer<'_>>,
    target: &Target<'_>,
    scale: &Scale,
    old: &Value,
    new: &mut Value,
) -> Result<(), ApiError> {
    let Some(reviewer) = reviewer else { return Ok(()) };
    let (before, mut after) = (view(old, scale), view(new, scale));
    reviewer.mutate_twice(Some(&before), &mut after).await?;
    reviewer.validate(Some(&before), Some(&after)).await?;
    set_path(new, &scale.spec_replicas, replicas(target, &after)?.into());
    Ok(())
}

/// What a configuration of the Scale means for the object.
fn as_object(target: &Target<'_>, scale: &Scale, wanted: &Value) -> Result<Value, ApiError> {
    check_kind(wanted)?;
    check_names(target, wanted)?;
    let gvk = &target.kind.gvk;
    let mut object = json!({"apiVersion": gvk.api_version(), "kind": gvk.kind, "metadata": {"name": target.name}});
    if !wanted["spec"]["replicas"].is_null() {
        set_path(&mut object, &scale.spec_replicas, replicas(target, wanted)?.into());
    }
    Ok(object)
}

fn check_kind(body: &Value) -> Result<(), ApiError> {
    let (version, kind) = (meta::text(body, "apiVersion"), meta::text(body, "kind"));
    if body.is_object() && matches!(version, "" | API_VERSION) && matches!(kind, "" | "Scale") {
        return Ok(());
    }
    Err(ApiError::bad_request(format!("{kind} in version {version:?} cannot be handled as a Scale")))
}

fn replicas(target: &Target<'_>, scale: &Value) -> Result<i64, ApiError> {
    let given = scale["spec"].get("replicas").cloned().unwrap_or(Value::Null);
    let number = match &given {
        Value::Null => Some(0),
        given => given.as_i64().filter(|number| i32::try_from(*number).is_ok()),
    };
    let Some(number) = number else {
        return Err(ApiError::bad_request("Scale.spec.replicas is not an integer of 32 bits"));
    };
    if number >= 0 {
        return Ok(number);
    }
    let error = FieldError {
        kind: FieldErrorKind::Invalid,
        field: "spec.replicas".into(),
        value: Some(given),
        detail: "must be greater than or equal to 0".into(),
    };
    Err(ApiError::invalid("autoscaling", "Scale", target.name, &[error]))
}

/// The object as a `Scale`.
fn view(object: &Value, scale: &Scale) -> Value {
    let read = |path: &str| JsonPath::parse(path).ok().and_then(|path| path.first(object).cloned());
    let number = |path: &str| read(path).and_then(|value| value.as_i64()).unwrap_or(0);
    let mut metadata = serde_json::Map::new();
    for field in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        meta::set(&mut metadata, field, object["metadata"].get(field).cloned());
    }
    let mut view = json!({
        "kind": "Scale", "apiVersion": API_VERSION, "metadata": metadata,
        "spec": {"replicas": number(&scale.spec_replicas)},
        "status": {"replicas": number(&scale.status_replicas)},
    });
    let selector = match scale.selector.as_deref().and_then(read) {
        Some(Value::String(text)) => Some(text),
        Some(selector) => {
            let whole = selector.get("matchLabels").is_some() || selector.get("matchExpressions").is_some();
            // A ReplicationController's selector is nothing but labels.
            let selector = if whole { selector } else { json!({ "matchLabels": selector }) };
            LabelSelector::from_object(&selector).ok().map(|selector| selector.to_string())
        }
        None => None,
    };
    if let Some(selector) = selector {
        view["status"]["selector"] = selector.into();
    }
    view
}

fn set_path(object: &mut Value, path: &str, value: Value) {
    let Ok(path) = JsonPath::parse(path) else { return };
    let Some(fields) = path.fields() else { return };
    let Some((last, parents)) = fields.split_last() else { return };
    let mut at = object;
    for field in parents {
        meta::section(at, field);
        at = &mut at[*field];
    }
    if let Some(fields) = at.as_object_mut() {
        fields.insert((*last).to_owned(), value);
    }
}
