//! The generic create path.
//!
//! *Strategies* are kind-specific write hooks. A *reviewer* runs the cluster's admission webhooks and policies.

use super::conventions::has_generation;
use super::field_manager::{FieldTracking, update_managed_fields};
use super::input::{Input, InputSource};
use super::transaction::Outcome;
use super::{Registry, Transaction, WriteContext, WriteResult, validation};
use crate::admission::{Operation, Reinvocation, RequestScope, Reviewer};
use crate::auth::author::Author;
use crate::concurrency::offload;
use crate::request::query;
use crate::storage::objects::{ActiveNamespace, with_resource_version};
use crate::storage::{Kind, Part, Target, meta};
use apimachinery::builtin;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use serde_json::Value;

/// Metadata fields that the server sets. Values from the client are dropped.
const SYSTEM_FIELDS: [&str; 6] =
    ["creationTimestamp", "deletionGracePeriodSeconds", "deletionTimestamp", "generation", "selfLink", "uid"];

impl Registry {
    /// Creates an object, retrying after transaction conflicts and collisions of generated names.
    pub(crate) async fn create(
        &self,
        scope: &RequestScope<'_>,
        next_input: &mut InputSource<'_>,
        tracking: &FieldTracking<'_>,
        dry_run: bool,
    ) -> Result<WriteResult, ApiError> {
        let RequestScope { cluster_record, kind, namespace, .. } = *scope;
        let mut name_or_prefix = String::new();
        for _ in 0..self.options().attempts.max(1) {
            let Input { mut object, warnings } = next_input()?;
            reset_metadata(&mut object, namespace)?;
            let name_is_generated =
                meta::field(&object, "name").is_empty() && !meta::field(&object, "generateName").is_empty();
            name_or_prefix = meta::field(&object, if name_is_generated { "generateName" } else { "name" }).to_owned();
            if name_is_generated {
                meta::metadata_mut(&mut object).insert("name".into(), meta::generate_name(&name_or_prefix).into());
            }
            let name = meta::field(&object, "name").to_owned();
            if !kind.verbs.iter().any(|verb| verb == "create") {
                let message = "create not allowed while custom resource definition is terminating";
                return Err(ApiError::forbidden(&kind.resource().group, &kind.resource().resource, &name, message));
            }
            let active_namespace = match namespace {
                Some(namespace) => self.storage().active_namespace(cluster_record, namespace, kind, &name).await?,
                None => None,
            };
            let mut context = WriteContext::new(self, scope, Part::Main, dry_run);
            context.namespace_object = active_namespace.as_ref().map(|active_namespace| &active_namespace.namespace);
            context.warnings = warnings;
            initialize(kind, &mut object, tracking)?;
            offload::checkpoint().await?;
            let requested_name = if name_is_generated { "" } else { &name };
            let reviewer = self.reviewer(scope, Operation::Create, requested_name).await?;
            self.mutate_new(&mut context, reviewer.as_ref(), &mut object).await?;
            let name = meta::field(&object, "name").to_owned();
            self.validate_new(&mut context, reviewer.as_ref(), &mut object).await?;
            let WriteContext { warnings, extensions, .. } = context;
            let author = Author::of(scope.user, &cluster_record.name);
            // The sleep controller reviews the replacement of a Pod that still holds its name and its share of a quota.
            if dry_run && author == Author::Controller && query::flag(scope.info, "admissionOnly") {
                return Ok(WriteResult { object, created: true, stored: None, warnings });
            }
            let target = Target { record: cluster_record, kind, namespace, name: &name };
            let mut transaction = Transaction::new(self, target, dry_run);
            transaction.extensions = extensions;
            transaction.author = author;
            if let Some(created) = self.try_create(transaction, object, active_namespace, name_is_generated).await? {
                return Ok(created.with_warnings(warnings));
            }
        }
        Err(ApiError::too_many_requests(format!("{name_or_prefix:?} could not be created, please try again"), 1))
    }

    /// Runs the strategies' mutations and mutating admission. Both run a second time if admission changed the object.
    pub(super) async fn mutate_new(
        &self,
        context: &mut WriteContext<'_>,
        reviewer: Option<&Reviewer<'_>>,
        object: &mut Value,
    ) -> Result<(), ApiError> {
        for strategy in self.strategies(context.kind) {
            strategy.mutate_create(context, object).await?;
        }
        let Some(reviewer) = reviewer else { return Ok(()) };
        let mut reinvocation = Reinvocation::default();
        context.warnings.extend(reviewer.mutate(None, object, &mut reinvocation).await?);
        if reinvocation.end_first_round(object) {
            for strategy in self.strategies(context.kind) {
                strategy.mutate_create(context, object).await?;
            }
            reinvocation.begin_second_round(object);
            context.warnings.extend(reviewer.mutate(None, object, &mut reinvocation).await?);
            drop_status(context.kind, object);
        }
        Ok(())
    }

    /// Runs validation, the strategies' checks and validating admission.
    pub(super) async fn validate_new(
        &self,
        context: &mut WriteContext<'_>,
        reviewer: Option<&Reviewer<'_>>,
        object: &mut Value,
    ) -> Result<(), ApiError> {
        let kind = context.kind;
        kind.prepare(object, None);
        self.strategies(kind).try_for_each(|strategy| strategy.validate_create(context, object))?;
        validation::validate(self, context.record, kind, object, None).await?;
        context.warnings.extend(builtin::warnings(kind.resource(), object, None));
        for strategy in self.strategies(kind) {
            strategy.admit_create(context, object).await?;
        }
        if let Some(reviewer) = reviewer {
            context.warnings.extend(reviewer.validate(None, Some(object)).await?);
        }
        Ok(())
    }

    /// Stores a new object. Returns `None` after a conflict that the caller should retry.
    async fn try_create(
        &self,
        mut transaction: Transaction<'_>,
        mut object: Value,
        namespace: Option<ActiveNamespace<'_>>,
        name_is_generated: bool,
    ) -> Result<Option<WriteResult>, ApiError> {
        let target = transaction.target;
        let GroupResource { group, resource } = target.kind.resource();
        let name_conflict =
            || if name_is_generated { Ok(None) } else { Err(ApiError::already_exists(group, resource, target.name)) };
        let current = self.storage().read_state(&target).await?;
        if current.value.is_some() {
            return name_conflict();
        }
        transaction.txn.conditions.extend(namespace.map(|namespace| namespace.condition));
        let mut warnings = Vec::new();
        let (object, stored) = match transaction.commit(&current, Some(&mut object)).await? {
            Outcome::DryRun => (object, None),
            Outcome::Committed { revision, stored, warning } => {
                warnings.extend(warning);
                let stored = stored.filter(|stored| target.kind.is_served_as_stored(stored));
                (with_resource_version(object, revision), stored.map(|stored| (stored, revision)))
            }
            Outcome::Conflict(key) if key == target.key() => return name_conflict(),
            Outcome::Conflict(_) => return Ok(None),
        };
        Ok(Some(WriteResult { object, created: true, stored, warnings }))
    }
}

/// Sets the namespace of a new object, and removes the metadata that a client cannot choose.
fn reset_metadata(object: &mut Value, namespace: Option<&str>) -> Result<(), ApiError> {
    let metadata = meta::metadata_mut(object);
    if let Some(namespace) = namespace {
        let body_namespace = metadata.get("namespace").and_then(Value::as_str).unwrap_or_default();
        if !body_namespace.is_empty() && body_namespace != namespace {
            return Err(ApiError::bad_request(
                "the namespace of the provided object does not match the namespace sent on the request",
            ));
        }
        metadata.insert("namespace".into(), namespace.into());
    } else {
        // Helm charts often set a namespace on cluster-scoped objects.
        metadata.remove("namespace");
    }
    if metadata.remove("resourceVersion").is_some_and(|version| version.as_str().is_some_and(|v| !v.is_empty())) {
        return Err(ApiError::bad_request("resourceVersion should not be set on objects to be created"));
    }
    for field in SYSTEM_FIELDS {
        metadata.remove(field);
    }
    Ok(())
}

/// Sets the system metadata, the defaults and the managed fields of a new object.
pub(super) fn initialize(kind: &Kind, object: &mut Value, tracking: &FieldTracking<'_>) -> Result<(), ApiError> {
    let metadata = meta::metadata_mut(object);
    metadata.insert("uid".into(), meta::new_uid().into());
    metadata.insert("creationTimestamp".into(), meta::rfc3339(meta::now()).into());
    if has_generation(kind) {
        metadata.insert("generation".into(), 1.into());
    }
    drop_status(kind, object);
    let added_bytes = kind.try_apply_defaults(object)?;
    let submitted = meta::metadata_mut(object).remove("managedFields");
    let track_fields = || update_managed_fields(kind, tracking, Part::Main, None, object, submitted);
    offload::run_sized(added_bytes, track_fields);
    Ok(())
}

/// Clears the status of a new custom resource that has a status subresource. Built-in kinds do this in `prepare`.
fn drop_status(kind: &Kind, object: &mut Value) {
    if !kind.is_built_in()
        && kind.subresources.status
        && let Some(fields) = object.as_object_mut()
    {
        fields.remove("status");
    }
}
