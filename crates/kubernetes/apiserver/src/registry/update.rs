//! The generic update path, which patch and apply also use.
//!
//! *Strategies* are kind-specific write hooks. A *reviewer* runs the cluster's admission webhooks and policies. `Part`
//! selects the fields that a write may change: the main resource, the status, those of another subresource (`Edit`), or
//! all of them in the server's own writes (`Internal`).

use super::accounts::Writer;
use super::conventions::{self, allows_unconditional_update, has_generation};
use super::field_manager::{FieldTracking, is_no_op, update_managed_fields};
use super::input::{Input, InputSource};
use super::transaction::Outcome;
use super::view::ObjectView;
use super::{Registry, Transaction, WriteContext, WriteResult, validation};
use crate::admission::{Operation, RequestScope};
use crate::auth::author::Author;
use crate::concurrency::offload;
use crate::request::GROUP_CONTROLLERS;
use crate::storage::objects::{ObjectState, with_resource_version};
use crate::storage::{Kind, Part, Target, meta};
use apimachinery::managed::Manager;
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use serde_json::{Map, Value};
use store::Revision;

/// Whether a write is retried after a conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnConflict {
    /// No retry, because the client specified a resource version.
    Fail,
    /// Retries up to the configured number of attempts.
    Retry,
}

/// The options of an update from a client.
#[derive(Clone, Copy)]
pub(crate) struct UpdateOptions<'a> {
    pub(crate) part: Part,
    pub(crate) on_conflict: OnConflict,
    pub(crate) dry_run: bool,
    pub(crate) tracking: &'a FieldTracking<'a>,
}

/// Computes the input of an update from the stored object. It may omit the fields that the update cannot change.
type BuildUpdate<'a> = dyn FnMut(ObjectView<'_>) -> Result<Input, ApiError> + Send + 'a;

/// Metadata fields that a client cannot change in an update.
const IMMUTABLE_FIELDS: [&str; 7] =
    ["creationTimestamp", "deletionGracePeriodSeconds", "deletionTimestamp", "generation", "name", "namespace", "uid"];

impl Registry {
    /// Replaces `part` of an object. For some built-in kinds, creates the object if it does not exist.
    pub(crate) async fn update(
        &self,
        scope: &RequestScope<'_>,
        target: &Target<'_>,
        part: Part,
        next_input: &mut InputSource<'_>,
        manager: &Manager,
        dry_run: bool,
    ) -> Result<WriteResult, ApiError> {
        let input = next_input()?;
        check_names(target, &input.object)?;
        let unconditional = matches!(meta::field(&input.object, "resourceVersion"), "" | "0");
        let on_conflict = if unconditional { OnConflict::Retry } else { OnConflict::Fail };
        let options = UpdateOptions { part, on_conflict, dry_run, tracking: &FieldTracking::Update(manager) };
        let mut first_input = Some(input);
        let mut next_input = || first_input.take().map_or_else(&mut *next_input, Ok);
        let needs_version = unconditional && !allows_unconditional_update(target.kind);
        let kind = target.kind.resource();
        let may_create = part == Part::Main
            && target.kind.is_built_in()
            && conventions::allows_create_on_update(&kind.group, &kind.resource);
        for _ in 0..self.options().attempts.max(1) {
            let mut build =
                |_: ObjectView<'_>| if needs_version { Err(missing_resource_version(target)) } else { next_input() };
            let replaced = self.replace(scope, target, options, &mut build).await;
            let needs_create = may_create && replaced.as_ref().is_err_and(|error| error.reason == "NotFound");
            if !needs_create {
                return replaced;
            }
            if self.storage().read_state(target).await?.value.is_some() {
                continue;
            }
            match self.create_on_update(scope, target, &mut next_input, options).await {
                // The object was created concurrently. Retry the update.
                Err(error) if error.reason == "AlreadyExists" => {}
                result => return result,
            }
        }
        Err(target.stale_version_error())
    }

    /// Creates the missing object of an update, ignoring the resource version in the body.
    async fn create_on_update(
        &self,
        scope: &RequestScope<'_>,
        target: &Target<'_>,
        next_input: &mut InputSource<'_>,
        options: UpdateOptions<'_>,
    ) -> Result<WriteResult, ApiError> {
        if let Some(error) = scope.create_refusal {
            return Err(error.clone());
        }
        let mut next_input = || {
            let mut input = next_input()?;
            target.check_uid(meta::field(&input.object, "uid"), &Value::Null)?;
            meta::metadata_mut(&mut input.object).remove("resourceVersion");
            Ok(input)
        };
        self.create(scope, &mut next_input, options.tracking, options.dry_run).await
    }

    /// Runs a read-modify-write loop with admission and validation. `build` computes the new object from the current
    /// one. The UID and resource version in its result are preconditions.
    pub(crate) async fn replace(
        &self,
        scope: &RequestScope<'_>,
        target: &Target<'_>,
        options: UpdateOptions<'_>,
        build: &mut BuildUpdate<'_>,
    ) -> Result<WriteResult, ApiError> {
        let attempts = match options.on_conflict {
            OnConflict::Fail => 1,
            OnConflict::Retry => self.options().attempts.max(1),
        };
        let reviewer = self.reviewer(scope, Operation::Update, target.name).await?;
        // The writer determines how far the write may exceed the storage limit of the cluster's owner. Controllers get
        // more room, unless the owner's webhooks or policies could have changed the object.
        let is_trusted = reviewer.is_none() && scope.user.in_group(GROUP_CONTROLLERS);
        let writer = if is_trusted { Writer::Controller } else { Writer::Client };
        let author = Author::of(scope.user, &target.record.name);
        for _ in 0..attempts {
            let mut current = self.storage().read_state(target).await?;
            let old = current.value.as_mut().ok_or_else(|| target.not_found())?;
            if current.stored_bytes > offload::MAX_INLINE_BYTES {
                offload::leave_worker().await?;
            }
            let Input { object, mut warnings } = build(ObjectView::new(old))?;
            target.check_uid(meta::field(&object, "uid"), old)?;
            target.check_revision(meta::field(&object, "resourceVersion"), current.revision)?;
            let mut new = self.merge_update(target, old, object, options.part, options.tracking)?;
            let old = &*old;
            offload::checkpoint().await?;
            for strategy in self.strategies(target.kind) {
                strategy.mutate_update(options.part, old, &mut new);
            }
            if let Some(reviewer) = &reviewer {
                warnings.extend(reviewer.mutate_with_reinvocation(Some(old), &mut new).await?);
                new = self.restore_protected_fields(target, old, new, options.part);
            }
            let mut new = self.finish_update(target, old, new, options.part).await?;
            if options.part == Part::Status {
                validation::validate_restarts(target.kind, scope.user, &new, old)?;
            }
            warnings.extend(apimachinery::builtin::warnings(target.kind.resource(), &new, Some(old)));
            let mut context = WriteContext::new(self, scope, options.part, options.dry_run);
            for strategy in self.strategies(target.kind) {
                strategy.admit_update(&mut context, old, &mut new).await?;
            }
            warnings.extend(context.warnings);
            if let Some(reviewer) = &reviewer {
                warnings.extend(reviewer.validate(Some(old), Some(&new)).await?);
            }
            if let Some(updated) = self.store_update(target, &current, new, writer, author, options.dry_run).await? {
                return Ok(updated.with_warnings(warnings));
            }
        }
        Err(target.stale_version_error())
    }

    /// Defaults and validates an update that the server computed. Does not run admission. `old` is unchanged on return.
    pub(crate) async fn prepare_update(
        &self,
        target: &Target<'_>,
        old: &mut Value,
        new: Value,
        tracking: &FieldTracking<'_>,
    ) -> Result<Value, ApiError> {
        let new = self.merge_update(target, old, new, Part::Internal, tracking)?;
        let generation = new["metadata"].get("generation").cloned();
        let mut new = self.finish_update(target, old, new, Part::Internal).await?;
        // A change without a field manager, such as binding a Pod, is not a new desired state.
        if matches!(tracking, FieldTracking::Internal) {
            meta::set(meta::metadata_mut(&mut new), "generation", generation);
        }
        Ok(new)
    }

    /// The steps before mutating admission: restores protected fields, applies defaults and updates the managed fields.
    fn merge_update(
        &self,
        target: &Target<'_>,
        old: &mut Value,
        mut new: Value,
        part: Part,
        tracking: &FieldTracking<'_>,
    ) -> Result<Value, ApiError> {
        let kind = target.kind;
        let submitted = meta::metadata_mut(&mut new).remove("managedFields");
        let mut new = self.restore_protected_fields(target, old, new, part);
        kind.normalise(&mut new);
        let (added_bytes, tracking) = match kind.apply_defaults_on_update(&mut new, old)? {
            Some(added_bytes) => (added_bytes, tracking),
            None => (0, &FieldTracking::Internal),
        };
        offload::run_sized(added_bytes, || update_managed_fields(kind, tracking, part, Some(old), &mut new, submitted));
        Ok(new)
    }

    /// Copies from `old` all fields that a write of `part` cannot change.
    fn restore_protected_fields(&self, target: &Target<'_>, old: &Value, mut new: Value, part: Part) -> Value {
        let kind = target.kind;
        let managed_fields = meta::metadata_mut(&mut new).remove("managedFields");
        match part {
            Part::Main => preserve_status(kind, &mut new, old),
            Part::Status => preserve_all_but_status(kind, &mut new, old),
            // `keep` restores every field that this subresource cannot change.
            Part::Edit(name) => kind.edit(name).into_iter().for_each(|edit| (edit.keep)(&mut new, old)),
            Part::Internal => {}
        }
        for strategy in self.strategies(kind) {
            strategy.preserve_fields(part, old, &mut new);
        }
        let metadata = meta::metadata_mut(&mut new);
        for field in IMMUTABLE_FIELDS {
            // The server's own writes may change these fields.
            if part != Part::Internal {
                restore_field(metadata, &old["metadata"], field);
            }
        }
        metadata.remove("selfLink");
        restore_field(metadata, &old["metadata"], "resourceVersion");
        meta::set(metadata, "managedFields", managed_fields);
        new
    }

    /// The steps after mutating admission: prepares and validates the object, and increments its generation.
    async fn finish_update(
        &self,
        target: &Target<'_>,
        old: &Value,
        mut new: Value,
        part: Part,
    ) -> Result<Value, ApiError> {
        let kind = target.kind;
        if part != Part::Internal {
            kind.prepare(&mut new, Some(old));
        }
        match part {
            Part::Edit(name) if let Some(edit) = kind.edit(name) => validation::validate_edit(kind, edit, &new, old)?,
            _ => validation::validate(self, target.record, kind, &new, Some(old)).await?,
        }
        check_new_finalizers(target, &new, old)?;
        if has_generation(kind) && desired_state_differs(kind, &new, old) {
            let generation = old["metadata"]["generation"].as_i64().unwrap_or(0) + 1;
            meta::metadata_mut(&mut new).insert("generation".into(), generation.into());
        }
        Ok(new)
    }

    /// Stores the new object, or removes it if the update completes its deletion. Returns `None` after a conflict.
    pub(crate) async fn store_update(
        &self,
        target: &Target<'_>,
        current: &ObjectState,
        mut new: Value,
        writer: Writer,
        author: Author,
        dry_run: bool,
    ) -> Result<Option<WriteResult>, ApiError> {
        let Some(old) = &current.value else { return Err(target.not_found()) };
        let removed = self.is_removable(target.kind, &new);
        if !removed && is_no_op(&new, old) {
            restore_field(meta::metadata_mut(&mut new), &old["metadata"], "managedFields");
            return Ok(Some(WriteResult::updated(new)));
        }
        let mut transaction = Transaction::new(self, *target, dry_run);
        transaction.writer = writer;
        transaction.author = author;
        Ok(match transaction.commit(current, (!removed).then_some(&mut new)).await? {
            Outcome::DryRun => Some(WriteResult::updated(new)),
            Outcome::Committed { revision, stored, warning } => {
                let stored = stored.filter(|stored| target.kind.is_served_as_stored(stored));
                let mut updated = WriteResult::updated(with_resource_version(new, revision));
                updated.warnings.extend(warning);
                Some(WriteResult { stored: stored.map(|stored| (stored, revision)), ..updated })
            }
            Outcome::Conflict(_) => None,
        })
    }

    /// Modifies an object on the server's own behalf, without admission. Retries after conflicts.
    pub(crate) async fn modify(
        &self,
        target: &Target<'_>,
        dry_run: bool,
        tracking: &FieldTracking<'_>,
        mutate: impl Fn(&mut Value, Revision) -> Result<(), ApiError>,
    ) -> Result<Value, ApiError> {
        for _ in 0..self.options().attempts.max(1) {
            let mut current = self.storage().read_state(target).await?;
            let old = current.value.as_mut().ok_or_else(|| target.not_found())?;
            let mut new = old.clone();
            mutate(&mut new, current.revision)?;
            let new = self.prepare_update(target, old, new, tracking).await?;
            if let Some(updated) =
                self.store_update(target, &current, new, Writer::Server, Author::Other, dry_run).await?
            {
                return Ok(updated.object);
            }
        }
        Err(target.stale_version_error())
    }
}

/// Checks that the name and namespace in the body match the URL.
pub(crate) fn check_names(target: &Target<'_>, object: &Value) -> Result<(), ApiError> {
    let name = meta::field(object, "name");
    if name.is_empty() {
        return Err(ApiError::bad_request("name must be provided"));
    }
    if name != target.name {
        return Err(ApiError::bad_request(format!(
            "the name of the object ({name}) does not match the name on the URL ({})",
            target.name
        )));
    }
    let namespace = meta::field(object, "namespace");
    if !namespace.is_empty() && target.namespace.is_some_and(|expected| expected != namespace) {
        return Err(ApiError::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    Ok(())
}

fn missing_resource_version(target: &Target<'_>) -> ApiError {
    let error = FieldError {
        kind: FieldErrorKind::Invalid,
        field: "metadata.resourceVersion".into(),
        value: Some(0.into()),
        detail: "must be specified for an update".into(),
    };
    ApiError::invalid(&target.kind.gvk.group, &target.kind.gvk.kind, target.name, &[error])
}

fn preserve_status(kind: &Kind, new: &mut Value, old: &Value) {
    if kind.subresources.status
        && let Some(fields) = new.as_object_mut()
    {
        restore_field(fields, old, "status");
    }
}

/// Restores everything but the status and the managed fields. A built-in kind keeps its new labels and annotations.
fn preserve_all_but_status(kind: &Kind, new: &mut Value, old: &Value) {
    let kept_metadata: &[&str] =
        if kind.is_built_in() { &["annotations", "labels", "managedFields"] } else { &["managedFields"] };
    restore_fields_except(meta::metadata_mut(new), &old["metadata"], kept_metadata);
    if let Some(fields) = new.as_object_mut() {
        restore_fields_except(fields, old, &["metadata", "status"]);
    }
}

fn restore_fields_except(fields: &mut Map<String, Value>, old: &Value, kept: &[&str]) {
    fields.retain(|name, _| kept.contains(&name.as_str()) || old.get(name).is_some());
    let old_names = old.as_object().into_iter().flat_map(Map::keys);
    for name in old_names.filter(|name| !kept.contains(&name.as_str())) {
        restore_field(fields, old, name);
    }
}

/// Gives a field its value in `old`. Most clients send that value, and comparing it is cheaper than copying it.
fn restore_field(fields: &mut Map<String, Value>, old: &Value, name: &str) {
    let old_value = old.get(name);
    if fields.get(name) != old_value {
        meta::set(fields, name, old_value.cloned());
    }
}

/// Rejects new finalizers on a terminating object.
fn check_new_finalizers(target: &Target<'_>, new: &Value, old: &Value) -> Result<(), ApiError> {
    if !meta::is_deleting(old) {
        return Ok(());
    }
    let old_finalizers = meta::finalizers(old);
    let added: Vec<String> = meta::finalizers(new).into_iter().filter(|new| !old_finalizers.contains(new)).collect();
    // A second delete request may change the propagation policy.
    if added.iter().all(|added| matches!(added.as_str(), "foregroundDeletion" | "orphan")) {
        return Ok(());
    }
    let error = FieldError {
        kind: FieldErrorKind::Forbidden,
        field: "metadata.finalizers".into(),
        value: None,
        detail: format!(
            "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
            added.iter().map(|added| format!("{added:?}")).collect::<Vec<_>>().join(", ")
        ),
    };
    Err(ApiError::invalid(&target.kind.gvk.group, &target.kind.gvk.kind, target.name, &[error]))
}

/// Whether the generation must increase: any field other than metadata and status has changed. The status counts too
/// for a custom resource without a status subresource.
fn desired_state_differs(kind: &Kind, new: &Value, old: &Value) -> bool {
    let includes_status = !kind.is_built_in() && !kind.subresources.status;
    let desired_state = |object| {
        let fields = Value::as_object(object).into_iter().flatten();
        fields.filter(|(key, _)| *key != "metadata" && (includes_status || *key != "status"))
    };
    !desired_state(new).eq(desired_state(old))
}
