//! Converts between an object and its `Scale`, and updates the replica count.

use super::Registry;
use super::accounts::Writer;
use super::field_manager::FieldTracking;
use super::update::check_names;
use crate::admission::{Operation, RequestScope, Reviewer};
use crate::auth::author::Author;
use crate::storage::{Target, meta};
use apimachinery::definition::Scale;
use apimachinery::managed::Manager;
use apimachinery::selector::LabelSelector;
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use apimachinery::table::JsonPath;
use serde_json::{Value, json};

/// The API version of `Scale`.
pub(crate) const API_VERSION: &str = "autoscaling/v1";

impl Registry {
    /// Sets the replica count from the `Scale` that `desired` computes from the current object.
    pub(crate) async fn set_scale(
        &self,
        scope: &RequestScope<'_>,
        target: &Target<'_>,
        scale: &Scale,
        manager: &Manager,
        dry_run: bool,
        desired: impl Fn(&Value) -> Result<Value, ApiError>,
    ) -> Result<Value, ApiError> {
        let reviewer = self.reviewer(scope, Operation::Update, target.name).await?;
        for _ in 0..self.options().attempts.max(1) {
            let mut current = self.storage().read_state(target).await?;
            let old = current.value.as_mut().ok_or_else(|| target.not_found())?;
            let desired = desired(old)?;
            check_names(target, &desired)?;
            target.check_uid(meta::field(&desired, "uid"), old)?;
            target.check_revision(meta::field(&desired, "resourceVersion"), current.revision)?;
            let mut new = old.clone();
            set_path(&mut new, &scale.spec_replicas, validate_replicas(target, &desired)?.into());
            admit_scale(reviewer.as_ref(), target, scale, old, &mut new).await?;
            let new = self.prepare_update(target, old, new, &FieldTracking::Update(manager)).await?;
            let author = Author::of(scope.user, &target.record.name);
            if let Some(updated) = self.store_update(target, &current, new, Writer::Server, author, dry_run).await? {
                return Ok(to_scale(&updated.object, scale));
            }
        }
        Err(target.stale_version_error())
    }
}

/// Runs admission on the old and new `Scale`, rather than on the parent object.
pub(super) async fn admit_scale(
    reviewer: Option<&Reviewer<'_>>,
    target: &Target<'_>,
    scale: &Scale,
    old: &Value,
    new: &mut Value,
) -> Result<(), ApiError> {
    let Some(reviewer) = reviewer else { return Ok(()) };
    let (old_scale, mut new_scale) = (to_scale(old, scale), to_scale(new, scale));
    reviewer.mutate_with_reinvocation(Some(&old_scale), &mut new_scale).await?;
    reviewer.validate(Some(&old_scale), Some(&new_scale)).await?;
    set_path(new, &scale.spec_replicas, validate_replicas(target, &new_scale)?.into());
    Ok(())
}

/// Converts an apply configuration for a `Scale` to one for the parent object.
pub(crate) fn to_parent_configuration(target: &Target<'_>, scale: &Scale, desired: &Value) -> Result<Value, ApiError> {
    check_kind(desired)?;
    check_names(target, desired)?;
    let gvk = &target.kind.gvk;
    let mut object = json!({"apiVersion": gvk.api_version(), "kind": gvk.kind, "metadata": {"name": target.name}});
    if !desired["spec"]["replicas"].is_null() {
        set_path(&mut object, &scale.spec_replicas, validate_replicas(target, desired)?.into());
    }
    Ok(object)
}

pub(crate) fn check_kind(body: &Value) -> Result<(), ApiError> {
    let (version, kind) = (meta::string_field(body, "apiVersion"), meta::string_field(body, "kind"));
    if body.is_object() && matches!(version, "" | API_VERSION) && matches!(kind, "" | "Scale") {
        return Ok(());
    }
    Err(ApiError::bad_request(format!("{kind} in version {version:?} cannot be handled as a Scale")))
}

fn validate_replicas(target: &Target<'_>, scale: &Value) -> Result<i64, ApiError> {
    let requested = scale["spec"].get("replicas").cloned().unwrap_or(Value::Null);
    let replicas = match &requested {
        Value::Null => Some(0),
        requested => requested.as_i64().filter(|replicas| i32::try_from(*replicas).is_ok()),
    };
    let Some(replicas) = replicas else {
        return Err(ApiError::bad_request("Scale.spec.replicas is not an integer of 32 bits"));
    };
    if replicas >= 0 {
        return Ok(replicas);
    }
    let error = FieldError {
        kind: FieldErrorKind::Invalid,
        field: "spec.replicas".into(),
        value: Some(requested),
        detail: "must be greater than or equal to 0".into(),
    };
    Err(ApiError::invalid("autoscaling", "Scale", target.name, &[error]))
}

/// Builds the `Scale` of an object.
pub(crate) fn to_scale(object: &Value, scale: &Scale) -> Value {
    let value_at = |path: &str| JsonPath::parse(path).ok().and_then(|path| path.first(object).cloned());
    let integer_at = |path: &str| value_at(path).and_then(|value| value.as_i64()).unwrap_or(0);
    let mut metadata = serde_json::Map::new();
    for field in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        meta::set(&mut metadata, field, object["metadata"].get(field).cloned());
    }
    let mut result = json!({
        "kind": "Scale", "apiVersion": API_VERSION, "metadata": metadata,
        "spec": {"replicas": integer_at(&scale.spec_replicas)},
        "status": {"replicas": integer_at(&scale.status_replicas)},
    });
    let selector = match scale.selector.as_deref().and_then(value_at) {
        Some(Value::String(text)) => Some(text),
        Some(selector) => {
            let is_label_selector = selector.get("matchLabels").is_some() || selector.get("matchExpressions").is_some();
            // A ReplicationController's selector is a plain label map.
            let selector = if is_label_selector { selector } else { json!({ "matchLabels": selector }) };
            LabelSelector::from_object(&selector).ok().map(|selector| selector.to_string())
        }
        None => None,
    };
    if let Some(selector) = selector {
        result["status"]["selector"] = selector.into();
    }
    result
}

fn set_path(object: &mut Value, path: &str, value: Value) {
    let Ok(path) = JsonPath::parse(path) else { return };
    let Some(fields) = path.fields() else { return };
    let Some((last, parents)) = fields.split_last() else { return };
    let mut parent = object;
    for field in parents {
        meta::object_mut(parent, field);
        parent = &mut parent[*field];
    }
    if let Some(fields) = parent.as_object_mut() {
        fields.insert((*last).to_owned(), value);
    }
}
