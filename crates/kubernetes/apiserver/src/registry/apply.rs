//! Server-side apply: merges a configuration into the live object, or creates the object.
//!
//! See "Server-Side Apply" in the Kubernetes documentation, and KEP-555.

use super::accounts::Writer;
use super::field_manager::{FieldTracking, entries};
use super::input::{self, Input};
use super::update::{OnConflict, UpdateOptions, check_names};
use super::view::ObjectView;
use super::{Registry, WriteResult, scale};
use crate::admission::{Operation, RequestScope};
use crate::auth::author::Author;
use crate::request::query::FieldValidation;
use crate::storage::{Part, Target, meta};
use apimachinery::definition::Scale;
use apimachinery::managed::{ApplyError, Comparison, FieldSet, Manager, Write, compare, fields_of};
use apimachinery::parse;
use apimachinery::status::ApiError;
use serde_json::{Value, json};

/// The field manager of `kubectl apply --server-side`, which can take over fields from client-side apply.
const KUBECTL_MANAGER: &str = "kubectl";
const LAST_APPLIED_ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Maximum total size of an object's annotations.
const MAX_ANNOTATION_BYTES: usize = 256 << 10;

/// The body and the options of an apply request.
pub(crate) struct ApplyRequest<'a> {
    pub(crate) object: Value,
    pub(crate) part: Part,
    pub(crate) manager: &'a Manager,
    pub(crate) force: bool,
    pub(crate) validation: FieldValidation,
}

impl Registry {
    /// Applies a configuration, creating the object if necessary. `duplicates` lists the body's duplicate fields.
    pub(crate) async fn apply(
        &self,
        scope: &RequestScope<'_>,
        target: &Target<'_>,
        configuration: &ApplyRequest<'_>,
        duplicates: &[String],
        dry_run: bool,
    ) -> Result<WriteResult, ApiError> {
        let part = configuration.part;
        for _ in 0..self.options().attempts.max(1) {
            let exists = self.storage().read_raw_state(target).await?.object.is_some();
            let result = if exists {
                let options =
                    UpdateOptions { part, on_conflict: OnConflict::Retry, dry_run, tracking: &FieldTracking::Applied };
                self.replace(scope, target, options, &mut |old| configuration.merge_into(target, old, duplicates)).await
            } else {
                self.create_on_apply(scope, target, configuration, duplicates, dry_run).await
            };
            match result {
                // The object was created or deleted after the check above. Retry.
                Err(error) if !exists && error.reason == "AlreadyExists" => {}
                Err(error) if exists && error.reason == "NotFound" => {}
                result => return result,
            }
        }
        Err(target.stale_version_error())
    }

    /// Applies a `Scale`. `configuration` has already been converted to the parent object's kind.
    pub(crate) async fn apply_scale(
        &self,
        scope: &RequestScope<'_>,
        target: &Target<'_>,
        scale: &Scale,
        configuration: &ApplyRequest<'_>,
        dry_run: bool,
    ) -> Result<Value, ApiError> {
        let reviewer = self.reviewer(scope, Operation::Update, target.name).await?;
        for _ in 0..self.options().attempts.max(1) {
            let mut current = self.storage().read_state(target).await?;
            let old = current.value.as_mut().ok_or_else(|| target.not_found())?;
            let mut input = configuration.merge_into(target, ObjectView::new(old), &[])?;
            scale::admit_scale(reviewer.as_ref(), target, scale, old, &mut input.object).await?;
            let new = self.prepare_update(target, old, input.object, &FieldTracking::Applied).await?;
            let author = Author::of(scope.user, &target.record.name);
            if let Some(updated) = self.store_update(target, &current, new, Writer::Client, author, dry_run).await? {
                return Ok(updated.object);
            }
        }
        Err(target.stale_version_error())
    }

    async fn create_on_apply(
        &self,
        scope: &RequestScope<'_>,
        target: &Target<'_>,
        configuration: &ApplyRequest<'_>,
        duplicates: &[String],
        dry_run: bool,
    ) -> Result<WriteResult, ApiError> {
        if configuration.part != Part::Main {
            return Err(target.not_found());
        }
        // This is set if the user may patch but lacks the `create` verb.
        if let Some(error) = scope.create_refusal {
            return Err(error.clone());
        }
        let uid = meta::field(&configuration.object, "uid");
        if !uid.is_empty() {
            let message =
                format!("uid mismatch: the provided object specified uid {uid}, and no existing object was found");
            return Err(target.conflict(&message));
        }
        let mut next_input = || {
            let mut input = configuration.merge_into(target, ObjectView::new(&mut json!({})), duplicates)?;
            // A manifest from a backup may carry the resource version of a deleted object.
            meta::metadata_mut(&mut input.object).remove("resourceVersion");
            Ok(input)
        };
        self.create(scope, &mut next_input, &FieldTracking::Applied, dry_run).await
    }
}

impl ApplyRequest<'_> {
    /// Merges the configuration into `live`. The result has the new managed fields.
    fn merge_into(
        &self,
        target: &Target<'_>,
        mut live: ObjectView<'_>,
        duplicates: &[String],
    ) -> Result<Input, ApiError> {
        let kind = target.kind;
        let now = meta::rfc3339(meta::now());
        let write = Write {
            schema: kind.managed_schema(),
            manager: self.manager,
            ignored: kind.ignored_fields(self.part),
            now: &now,
        };
        let mut desired = self.object.clone();
        kind.normalise_apply_config(&mut desired);
        // The keys of list items include their defaults.
        kind.defaults_size(&desired)?;
        live.hide_managed_fields();
        // A stored object of a built-in kind already has its defaults.
        if !kind.is_built_in() {
            kind.defaults_size(&live)?;
        }
        live.hide_protected_fields(kind, self.part, &desired);
        let (affected, unaffected) = entries::split(&mut live, self.manager);
        let applied = match write.apply(&live, &desired, affected, self.force) {
            Err(ApplyError::Conflicts(conflicts)) if self.manager.name == KUBECTL_MANAGER => {
                // Fields that kubectl set through client-side apply do not conflict.
                match last_applied_fields(target, &live) {
                    Some(fields) if conflicts.clone().without(&fields).is_empty() => {
                        let (affected, _) = entries::split(&mut live, self.manager);
                        write.apply(&live, &desired, affected, true)
                    }
                    _ => Err(ApplyError::Conflicts(conflicts)),
                }
            }
            applied => applied,
        };
        let mut applied = applied.map_err(|error| match error {
            ApplyError::Conflicts(conflicts) => conflicts.into(),
            ApplyError::Configuration(message) => invalid_configuration(target, &message),
        })?;
        if self.manager.name == KUBECTL_MANAGER && self.part == Part::Main {
            update_last_applied(&mut applied.object, &self.object);
        }
        let mut input = input::decode(kind, applied.object, duplicates, self.validation)?;
        check_names(target, &input.object)?;
        meta::set(meta::metadata_mut(&mut input.object), "managedFields", unaffected.encode_with(&applied.managed));
        Ok(input)
    }
}

fn invalid_configuration(target: &Target<'_>, message: &str) -> ApiError {
    let gvk = &target.kind.gvk;
    let (namespace, name) = (target.namespace.unwrap_or_default(), target.name);
    let object_id = format!("{namespace}/{name}; {}/{}, Kind={}", gvk.group, gvk.version, gvk.kind);
    // kube-apiserver returns 500 without a reason here, although it is a client error.
    ApiError::new(500, "", format!("failed to create typed patch object ({object_id}): {message}"))
}

/// The fields in the last-applied annotation whose live values still match it. kubectl no longer owns the others.
fn last_applied_fields(target: &Target<'_>, live: &Value) -> Option<FieldSet> {
    let text = live["metadata"]["annotations"].get(LAST_APPLIED_ANNOTATION)?.as_str()?;
    let (configuration, _) = parse::value(text.as_bytes()).ok()?;
    target.kind.defaults_size(&configuration).ok()?;
    let schema = target.kind.managed_schema();
    let Comparison { added, removed, modified } = compare(schema, &configuration, live);
    let fields = fields_of(schema, &configuration).ok()?;
    Some(fields.difference(&added).difference(&removed).difference(&modified))
}

/// Updates the last-applied annotation if the object has one, so that client-side apply keeps working.
fn update_last_applied(object: &mut Value, configuration: &Value) {
    let Some(annotations) = object.get_mut("metadata").and_then(|metadata| metadata.get_mut("annotations")) else {
        return;
    };
    let Some(annotations) =
        annotations.as_object_mut().filter(|annotations| annotations.contains_key(LAST_APPLIED_ANNOTATION))
    else {
        return;
    };
    let mut configuration = configuration.clone();
    if let Some(annotations) = configuration["metadata"].get_mut("annotations").and_then(Value::as_object_mut) {
        annotations.remove(LAST_APPLIED_ANNOTATION);
    }
    let text = format!("{configuration}\n");
    let other_annotation_bytes: usize = annotations
        .iter()
        .filter(|(key, _)| *key != LAST_APPLIED_ANNOTATION)
        .map(|(key, value)| key.len() + value.as_str().map_or(0, str::len))
        .sum();
    if other_annotation_bytes + LAST_APPLIED_ANNOTATION.len() + text.len() <= MAX_ANNOTATION_BYTES {
        annotations.insert(LAST_APPLIED_ANNOTATION.into(), text.into());
    }
}
