//! Update: optimistic concurrency, what stays, and what an update that ends a deletion removes.

use super::admission::is_core;
use super::create::{New, has_generation, is_service};
use super::custom::is_definition;
use super::input::Input;
use super::manage::{Tracking, is_rewritten, track};
use super::services::Claims;
use super::write::{Slot, Target, Wrote, written};
use super::{Call, Kind, Registry, input, meta, query, respond};
use crate::admission::Operation;
use apimachinery::builtin::admission;
use apimachinery::definition::GroupResource;
use apimachinery::managed::Manager;
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use controller_runtime::Body;
use http::{Response, StatusCode};
use serde_json::Value;
use store::{Op, Txn};

/// Which part of an object a write may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// All but the status, if that is a subresource.
    Main,
    /// The status.
    Status,
    /// What the subresource of this name is for.
    Edit(&'static str),
    /// Whatever the registry itself changed.
    Own,
}

/// How often a write is tried when other writers are faster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempts {
    /// Once: the client named the version that it has seen.
    One,
    /// As often as the options say.
    Many,
}

/// How a client changes an object.
#[derive(Clone, Copy)]
pub(super) struct Change<'a> {
    pub(super) part: Part,
    pub(super) attempts: Attempts,
    /// Whether only to tell what would become of it.
    pub(super) dry_run: bool,
    /// Whose the change is, unless what it is made of says so itself.
    pub(super) manager: &'a Manager,
}

/// Metadata that no update changes.
const KEPT_FIELDS: [&str; 7] =
    ["creationTimestamp", "deletionGracePeriodSeconds", "deletionTimestamp", "generation", "name", "namespace", "uid"];

impl Registry {
    pub(super) async fn serve_update(&self, call: &Call<'_>, target: &Target<'_>) -> Result<Response<Body>, ApiError> {
        self.update_part(call, target, Part::Main).await
    }

    pub(super) async fn update_part(
        &self,
        call: &Call<'_>,
        target: &Target<'_>,
        part: Part,
    ) -> Result<Response<Body>, ApiError> {
        let dry_run = query::dry_run(call.info)?;
        let manager = call.updater()?;
        let input = input::read_object(call)?;
        check_names(target, &input.object)?;
        let unconditional = matches!(meta::field(&input.object, "resourceVersion"), "" | "0");
        let attempts = if unconditional { Attempts::Many } else { Attempts::One };
        let change = Change { part, attempts, dry_run, manager: &manager };
        let kind = target.kind.resource();
        let creates = part == Part::Main && target.kind.is_built_in() && creates(&kind.group, &kind.resource);
        for _ in 0..self.options().attempts.max(1) {
            let replaced = self.replace(call, target, change, |_| {
                let unseen = unconditional && !allows_unconditional(target.kind);
                if unseen { Err(must_be_specified(target)) } else { Ok(input.clone()) }
            });
            let replaced = replaced.await;
            let missing = creates && replaced.as_ref().is_err_and(|error| error.reason == "NotFound");
            if !missing {
                return replaced;
            }
            if self.slot(target).await?.value.is_some() {
                continue;
            }
            match self.create_updated(call, target, input.clone(), change).await {
                // It came between the two looks at it.
                Err(error) if error.reason == "AlreadyExists" => {}
                done => return done,
            }
        }
        Err(target.modified())
    }

    /// Creates what an update is for, whatever version of it the client may have seen.
    async fn create_updated(
        &self,
        call: &Call<'_>,
        target: &Target<'_>,
        mut input: Input,
        change: Change<'_>,
    ) -> Result<Response<Body>, ApiError> {
        if let Some(refusal) = call.create_refusal {
            return Err(refusal.clone());
        }
        target.check_uid(meta::field(&input.object, "uid"), &Value::Null)?;
        meta::of(&mut input.object).remove("resourceVersion");
        let tracking = Tracking::By(change.manager);
        let new = New { object: input.object, dry_run: change.dry_run, tracking, call };
        self.create(new).await?.answer(call, input.warnings)
    }

    /// Stores what `make` makes of the newest state, if it is still the object and the version that the
    /// client meant, and answers with the result.
    pub(super) async fn replace(
        &self,
        call: &Call<'_>,
        target: &Target<'_>,
        change: Change<'_>,
        make: impl Fn(&Value) -> Result<Input, ApiError>,
    ) -> Result<Response<Body>, ApiError> {
        let attempts = match change.attempts {
            Attempts::One => 1,
            Attempts::Many => self.options().attempts.max(1),
        };
        let reviewer = self.reviewer(call, Operation::Update, target.name).await?;
        for _ in 0..attempts {
            let slot = self.slot(target).await?;
            let old = slot.value.as_ref().ok_or_else(|| target.not_found())?;
            let Input { object, mut warnings, managed } = make(old)?;
            target.check_uid(meta::field(&object, "uid"), old)?;
            target.check_revision(meta::field(&object, "resourceVersion"), &slot)?;
            let tracking = managed.map_or(Tracking::By(change.manager), Tracking::As);
            let mut new = self.merge_update(target, old, object, change.part, &tracking);
            if change.part == Part::Main && is_core(target.kind.resource(), "pods") {
                admission::complete_changed(&mut new);
            }
            if let Some(reviewer) = &reviewer {
                warnings.extend(reviewer.mutate_twice(Some(old), &mut new).await?);
                new = self.keep_rest(target, old, new, change.part);
            }
            let mut new = self.finish_update(target, old, new, change.part).await?;
            warnings.extend(apimachinery::builtin::warnings(target.kind.resource(), &new, Some(old)));
            warnings.extend(self.check_update(call, target, change, old, &mut new).await?);
            if let Some(reviewer) = &reviewer {
                warnings.extend(reviewer.validate(Some(old), Some(&new)).await?);
            }
            if let Some(updated) = self.store_update(target, &slot, new, change.dry_run).await? {
                return respond::object(StatusCode::OK, call.kind, call.info, call.headers, &updated, &warnings);
            }
        }
        Err(target.modified())
    }

    /// Makes the new state of an object from what the registry itself wants, and checks it.
    pub(super) async fn prepare_update(
        &self,
        target: &Target<'_>,
        old: &Value,
        new: Value,
        tracking: &Tracking<'_>,
    ) -> Result<Value, ApiError> {
        let new = self.merge_update(target, old, new, Part::Own, tracking);
        self.finish_update(target, old, new, Part::Own).await
    }

    /// Makes the new state of an object from what a client sent, up to what its kind and admission make of it.
    fn merge_update(
        &self,
        target: &Target<'_>,
        old: &Value,
        mut new: Value,
        part: Part,
        tracking: &Tracking<'_>,
    ) -> Value {
        let kind = target.kind;
        let given = meta::of(&mut new).remove("managedFields");
        let mut new = self.keep_rest(target, old, new, part);
        kind.normalise(&mut new);
        kind.complete(&mut new);
        track(kind, tracking, part, Some(old), &mut new, given.as_ref());
        new
    }

    /// Puts back what a write of this part does not change.
    fn keep_rest(&self, target: &Target<'_>, old: &Value, mut new: Value, part: Part) -> Value {
        let kind = target.kind;
        let managed = meta::of(&mut new).remove("managedFields");
        match part {
            Part::Main => keep_status(kind, &mut new, old),
            Part::Status => new = only_status(kind, &new, old),
            Part::Edit(name) => kind.edit(name).into_iter().for_each(|edit| (edit.keep)(&mut new, old)),
            Part::Own => {}
        }
        if part != Part::Own && is_namespace(kind) {
            let finalizers = old["spec"].get("finalizers").cloned();
            meta::set(meta::section(&mut new, "spec"), "finalizers", finalizers);
        }
        if self.options().hosts.as_ref() == Some(kind.resource()) {
            let logical = old["status"].get("logicalCluster").cloned();
            meta::set(meta::section(&mut new, "status"), "logicalCluster", logical);
        }
        let metadata = meta::of(&mut new);
        for field in KEPT_FIELDS {
            // The registry itself sets deletion and name where it changes them.
            if part != Part::Own {
                meta::set(metadata, field, old["metadata"].get(field).cloned());
            }
        }
        metadata.remove("selfLink");
        meta::set(metadata, "resourceVersion", old["metadata"].get("resourceVersion").cloned());
        meta::set(metadata, "managedFields", managed);
        new
    }

    /// Has the kind prepare the new state of an object, and checks it.
    async fn finish_update(
        &self,
        target: &Target<'_>,
        old: &Value,
        mut new: Value,
        part: Part,
    ) -> Result<Value, ApiError> {
        let kind = target.kind;
        if part != Part::Own {
            kind.prepare(&mut new, Some(old));
        }
        match part {
            Part::Edit(name) if let Some(edit) = kind.edit(name) => self.edit_violations(kind, edit, &new, old)?,
            _ => self.violations(target.record, kind, &new, Some(old)).await?,
        }
        check_new_finalizers(target, &new, old)?;
        if has_generation(kind) && wanted_differs(kind, &new, old) {
            let generation = old["metadata"]["generation"].as_i64().unwrap_or(0) + 1;
            meta::of(&mut new).insert("generation".into(), generation.into());
        }
        Ok(new)
    }

    /// Stores the new state, or removes the object if nothing holds it any more. `None` when
    /// another writer was faster.
    pub(super) async fn store_update(
        &self,
        target: &Target<'_>,
        slot: &Slot,
        mut new: Value,
        dry_run: bool,
    ) -> Result<Option<Value>, ApiError> {
        let Some(old) = &slot.value else { return Err(target.not_found()) };
        let gone = is_released(target.kind, &new);
        if !gone && (new == *old || is_rewritten(&new, old)) {
            return Ok(Some(old.clone()));
        }
        let service = is_service(target.kind);
        let mut claims = Claims::default();
        if service && !gone {
            claims = self.claim(target, &mut new, Some(old))?;
        }
        let turn = if gone { None } else { self.measure(target, Some(old), &mut new, dry_run).await? };
        let key = target.key();
        let mut txn = Txn { conditions: vec![(key.clone(), slot.condition)], ops: Vec::new() };
        if dry_run {
            self.charge(target, Some(old), Some(&new).filter(|_| !gone), turn, &mut txn).await?;
            return Ok(Some(new));
        }
        if !gone && is_definition(target.kind.resource()) && new["spec"]["names"] != old["spec"]["names"] {
            self.accept_names(target.record, &mut new, &mut txn).await?;
        }
        if gone {
            txn.ops.push(self.removal(target, slot));
            if service {
                txn.ops.extend(self.release(target, old));
            }
        } else {
            txn.ops.push(Op::Put { key: key.clone(), value: self.keep(target.kind, target.record, &new).await? });
            claims.add_to(&mut txn);
        }
        let _turn = self.charge(target, Some(old), Some(&new).filter(|_| !gone), turn, &mut txn).await?;
        match self.commit(target.record, txn).await? {
            Wrote::Done(revision) => Ok(Some(written(new, revision))),
            Wrote::Conflict(conflict) => match claims.refusal(&conflict) {
                Some(refusal) => Err(refusal),
                None => Ok(None),
            },
        }
    }

    /// Changes an object as the registry itself wants it, as often as others are faster.
    pub(super) async fn change(
        &self,
        target: &Target<'_>,
        dry_run: bool,
        tracking: &Tracking<'_>,
        change: impl Fn(&mut Value, &Slot) -> Result<(), ApiError>,
    ) -> Result<Value, ApiError> {
        for _ in 0..self.options().attempts.max(1) {
            let slot = self.slot(target).await?;
            let old = slot.value.as_ref().ok_or_else(|| target.not_found())?;
            let mut new = old.clone();
            change(&mut new, &slot)?;
            let new = self.prepare_update(target, old, new, tracking).await?;
            if let Some(updated) = self.store_update(target, &slot, new, dry_run).await? {
                return Ok(updated);
            }
        }
        Err(target.modified())
    }
}

pub(super) fn is_namespace(kind: &Kind) -> bool {
    kind.resource().group.is_empty() && kind.resource().resource == "namespaces"
}

/// Whether an object that is being deleted is held by nothing any more.
pub(super) fn is_released(kind: &Kind, object: &Value) -> bool {
    meta::is_deleting(object)
        && meta::finalizers(object).is_empty()
        && object["metadata"]["deletionGracePeriodSeconds"].as_i64().unwrap_or(0) == 0
        && !(is_namespace(kind) && object["spec"]["finalizers"].as_array().is_some_and(|held| !held.is_empty()))
}

/// The name and namespace of a body must be those of the path.
pub(super) fn check_names(target: &Target<'_>, object: &Value) -> Result<(), ApiError> {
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

/// Whether an update of an object that is not there creates it: of these kinds, as upstream.
pub(crate) fn creates(group: &str, resource: &str) -> bool {
    match group {
        "" => matches!(resource, "endpoints" | "events" | "limitranges" | "services"),
        "coordination.k8s.io" => resource == "leases",
        "events.k8s.io" | "rbac.authorization.k8s.io" => true,
        "node.k8s.io" => resource == "runtimeclasses",
        _ => false,
    }
}

/// Whether an update may leave out the resource version.
fn allows_unconditional(kind: &Kind) -> bool {
    let GroupResource { group, resource } = kind.resource();
    kind.is_built_in()
        && match group.as_str() {
            "admissionregistration.k8s.io" => resource.ends_with("policies"),
            "coordination.k8s.io" | "node.k8s.io" | "policy" => false,
            "storage.k8s.io" => !(resource.starts_with("csi") || resource == "volumeattachments"),
            _ => true,
        }
}

fn must_be_specified(target: &Target<'_>) -> ApiError {
    let error = FieldError {
        kind: FieldErrorKind::Invalid,
        field: "metadata.resourceVersion".into(),
        value: Some(0.into()),
        detail: "must be specified for an update".into(),
    };
    ApiError::invalid(&target.kind.gvk.group, &target.kind.gvk.kind, target.name, &[error])
}

fn keep_status(kind: &Kind, new: &mut Value, old: &Value) {
    if kind.subresources.status
        && let Some(fields) = new.as_object_mut()
    {
        meta::set(fields, "status", old.get("status").cloned());
    }
}

/// The old object with the new status; of a built-in kind, labels and annotations change too.
fn only_status(kind: &Kind, new: &Value, old: &Value) -> Value {
    let mut merged = old.clone();
    if let Some(fields) = merged.as_object_mut() {
        meta::set(fields, "status", new.get("status").cloned());
    }
    if kind.is_built_in() {
        for field in ["labels", "annotations"] {
            meta::set(meta::of(&mut merged), field, new["metadata"].get(field).cloned());
        }
    }
    merged
}

/// An object that is being deleted takes no new finalizers.
fn check_new_finalizers(target: &Target<'_>, new: &Value, old: &Value) -> Result<(), ApiError> {
    if !meta::is_deleting(old) {
        return Ok(());
    }
    let before = meta::finalizers(old);
    let added: Vec<String> = meta::finalizers(new).into_iter().filter(|new| !before.contains(new)).collect();
    // A second deletion may choose another propagation.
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

/// Whether anything but metadata and status differs. The status of a custom resource is like the rest of it
/// unless it is a subresource.
fn wanted_differs(kind: &Kind, new: &Value, old: &Value) -> bool {
    let any_status = !kind.is_built_in() && !kind.subresources.status;
    let wanted = |object| {
        let fields = Value::as_object(object).into_iter().flatten();
        fields.filter(|(key, _)| *key != "metadata" && (any_status || *key != "status"))
    };
    !wanted(new).eq(wanted(old))
}
