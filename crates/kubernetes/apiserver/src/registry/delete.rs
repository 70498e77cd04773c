//! The generic delete path: preconditions, propagation policies, finalizers and grace periods.
//!
//! *Strategies* are kind-specific write hooks. A *reviewer* runs the cluster's admission webhooks and policies.

use super::accounts::Writer;
use super::conventions::{has_generation, orphans_by_default};
use super::operator_work::record_repeated_deletion;
use super::transaction::Outcome;
use super::{Registry, Transaction};
use crate::admission::{Operation, RequestScope, Reviewer};
use crate::auth::author::Author;
use crate::request::{RequestInfo, query};
use crate::storage::encoding::Object;
use crate::storage::objects::with_resource_version;
use crate::storage::selection::{ContinueToken, ListOptions, Selection};
use crate::storage::{Kind, Target, meta};
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Map, Value, json};

const FOREGROUND_FINALIZER: &str = "foregroundDeletion";
const ORPHAN_FINALIZER: &str = "orphan";
/// Grace periods are capped at a year, so that the deletion timestamp stays in range.
const MAX_GRACE_SECONDS: i64 = 365 * 86_400;

/// Parsed `metav1.DeleteOptions`.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeleteOptions {
    grace_seconds: Option<i64>,
    propagation: Option<Propagation>,
    expected_uid: String,
    expected_version: String,
    dry_run: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Propagation {
    Background,
    Foreground,
    Orphan,
}

impl Propagation {
    fn parse(text: &str) -> Result<Self, ApiError> {
        match text {
            "Background" => Ok(Self::Background),
            "Foreground" => Ok(Self::Foreground),
            "Orphan" => Ok(Self::Orphan),
            other => Err(options_error(
                "propagationPolicy",
                FieldErrorKind::NotSupported,
                other.into(),
                "supported values: \"Background\", \"Foreground\", \"Orphan\"",
            )),
        }
    }

    fn finalizer(self) -> Option<&'static str> {
        match self {
            Self::Background => None,
            Self::Foreground => Some(FOREGROUND_FINALIZER),
            Self::Orphan => Some(ORPHAN_FINALIZER),
        }
    }
}

fn options_error(field: &str, kind: FieldErrorKind, value: Value, detail: &str) -> ApiError {
    let error = FieldError { kind, field: field.into(), value: Some(value), detail: detail.into() };
    ApiError::invalid("meta.k8s.io", "DeleteOptions", "", &[error])
}

impl DeleteOptions {
    pub(crate) fn from_query(info: &RequestInfo) -> Result<Self, ApiError> {
        let mut options = Self { dry_run: query::dry_run(info)?, ..Self::default() };
        options.grace_seconds = query::number(info, "gracePeriodSeconds")?;
        if let Some(text) = query::non_empty(info, "propagationPolicy") {
            options.propagation = Some(Propagation::parse(text)?);
        } else if info.query("orphanDependents").is_some() {
            options.set_orphan_dependents(query::flag(info, "orphanDependents"));
        }
        Ok(options)
    }

    pub(crate) fn has_propagation_policy(&self) -> bool {
        self.propagation.is_some()
    }

    pub(crate) fn clamp_grace_period(self) -> Self {
        // As in kube-apiserver, a negative value means one second, because zero would force the deletion.
        Self {
            grace_seconds: self
                .grace_seconds
                .map(|grace_seconds| if grace_seconds < 0 { 1 } else { grace_seconds.min(MAX_GRACE_SECONDS) }),
            ..self
        }
    }

    fn set_orphan_dependents(&mut self, orphan: bool) {
        self.propagation = Some(if orphan { Propagation::Orphan } else { Propagation::Background });
    }

    pub(crate) fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    /// Merges in a `DeleteOptions` object from a request body.
    pub(crate) fn merge_body(&mut self, body: &Value) -> Result<(), ApiError> {
        if !body.is_object() {
            return Err(ApiError::bad_request("the body is not a DeleteOptions object"));
        }
        let kind = meta::string_field(body, "kind");
        if !matches!(kind, "" | "DeleteOptions") {
            return Err(ApiError::bad_request(format!("{kind} cannot be handled as a DeleteOptions")));
        }
        match body.get("gracePeriodSeconds") {
            None | Some(Value::Null) => {}
            Some(grace_seconds) => {
                let grace_seconds = grace_seconds.as_i64().ok_or_else(|| {
                    ApiError::bad_request("DeleteOptions.gracePeriodSeconds is not an integer of 64 bits")
                })?;
                self.grace_seconds = Some(grace_seconds);
            }
        }
        match body.get("propagationPolicy") {
            None | Some(Value::Null) => {
                if let Some(orphan) = body.get("orphanDependents").and_then(Value::as_bool) {
                    self.set_orphan_dependents(orphan);
                }
            }
            Some(policy) => self.propagation = Some(Propagation::parse(policy.as_str().unwrap_or_default())?),
        }
        if let Some(preconditions) = body.get("preconditions") {
            self.expected_uid = meta::string_field(preconditions, "uid").to_owned();
            self.expected_version = meta::string_field(preconditions, "resourceVersion").to_owned();
        }
        for value in body.get("dryRun").and_then(Value::as_array).into_iter().flatten() {
            let value = value.as_str().unwrap_or("invalid");
            query::check_dry_run(value)?;
            self.dry_run = true;
        }
        Ok(())
    }

    /// Serializes the options for an AdmissionRequest.
    fn to_value(&self) -> Value {
        let mut options = json!({"kind": "DeleteOptions", "apiVersion": "meta.k8s.io/v1"});
        if let Some(fields) = options.as_object_mut() {
            meta::set(fields, "gracePeriodSeconds", self.grace_seconds.map(Value::from));
            meta::set(fields, "propagationPolicy", self.propagation.map(|policy| format!("{policy:?}").into()));
            meta::set(fields, "dryRun", self.dry_run.then(|| json!(["All"])));
            let conditions = [("uid", &self.expected_uid), ("resourceVersion", &self.expected_version)];
            let conditions: Map<String, Value> = conditions
                .into_iter()
                .filter(|(_, expected)| !expected.is_empty())
                .map(|(name, expected)| (name.to_owned(), expected.as_str().into()))
                .collect();
            meta::set(fields, "preconditions", (!conditions.is_empty()).then(|| conditions.into()));
        }
        options
    }

    /// Parses the `deleteOptions` of an Eviction.
    pub(crate) fn from_eviction(scope: &RequestScope<'_>, eviction: &Value) -> Result<Self, ApiError> {
        let mut options = Self { dry_run: query::dry_run(scope.info)?, ..Self::default() };
        if let Some(body) = eviction.get("deleteOptions").filter(|body| !body.is_null()) {
            options.merge_body(body)?;
        }
        Ok(options.clamp_grace_period())
    }
}

/// The result of a delete.
pub(crate) struct Deleted {
    pub(crate) object: Value,
    /// False if the object was only marked as terminating.
    pub(crate) removed: bool,
    pub(crate) warnings: Vec<String>,
}

impl Registry {
    /// Deletes an object, subject to admission.
    pub(crate) async fn delete(
        &self,
        scope: &RequestScope<'_>,
        target: &Target<'_>,
        options: &DeleteOptions,
    ) -> Result<Deleted, ApiError> {
        let reviewer = self.reviewer(scope, Operation::Delete, target.name).await?;
        let reviewer = reviewer.map(|reviewer| reviewer.with_options(options.to_value(), options.dry_run));
        self.delete_object(target, options, reviewer.as_ref(), Author::of(scope.user, &target.record.name)).await
    }

    /// Deletes the selected objects of one page, and passes each to `on_deleted` with its stored form. Returns the
    /// token of the next page.
    pub(crate) async fn delete_collection(
        &self,
        scope: &RequestScope<'_>,
        selection: &Selection,
        list_options: &ListOptions,
        options: &DeleteOptions,
        mut on_deleted: impl FnMut(Value, &Object),
    ) -> Result<Option<ContinueToken>, ApiError> {
        let page = self.storage().list_page(scope.kind, Some(scope.cluster_record), selection, list_options).await?;
        let reviewer = self.reviewer(scope, Operation::Delete, "").await?;
        let reviewer = reviewer.map(|reviewer| reviewer.with_options(options.to_value(), options.dry_run));
        let author = Author::of(scope.user, &scope.cluster_record.name);
        for item in &page.items {
            let Some(key_parts) = item.key_parts() else { continue };
            match self.delete_object(&scope.target(key_parts.name), options, reviewer.as_ref(), author).await {
                Ok(deleted) => on_deleted(deleted.object, &item.object),
                Err(error) if error.reason == "NotFound" => {}
                Err(error) => return Err(error),
            }
        }
        Ok(page.next_page)
    }

    /// Removes an object, or marks it as terminating if it has finalizers or a grace period.
    pub(crate) async fn delete_object(
        &self,
        target: &Target<'_>,
        options: &DeleteOptions,
        reviewer: Option<&Reviewer<'_>>,
        author: Author,
    ) -> Result<Deleted, ApiError> {
        for _ in 0..self.options().attempts.max(1) {
            let current = self.storage().read_state_for_deletion(target).await?;
            let old = current.value.as_ref().ok_or_else(|| target.not_found())?;
            target.check_uid(&options.expected_uid, old)?;
            target.check_revision(&options.expected_version, current.revision)?;
            self.strategies(target.kind).try_for_each(|strategy| strategy.validate_delete(target, old))?;
            let mut warnings = match reviewer {
                Some(reviewer) => reviewer.admit_delete(old).await?,
                None => Vec::new(),
            };
            let terminating = mark_terminating(self, target.kind, old, options, meta::now());
            if !self.is_removable(target.kind, &terminating) {
                match self.store_update(target, &current, terminating, Writer::Server, author, options.dry_run).await? {
                    Some(updated) => {
                        warnings.extend(updated.warnings);
                        if !options.dry_run {
                            warnings.extend(record_repeated_deletion(self.storage(), target, author, old).await?);
                        }
                        return Ok(Deleted { object: updated.object, removed: false, warnings });
                    }
                    None => continue,
                }
            }
            if options.dry_run {
                return Ok(Deleted { object: old.clone(), removed: true, warnings });
            }
            let mut transaction = Transaction::new(self, *target, false);
            transaction.author = author;
            if let Outcome::Committed { revision, warning, .. } = transaction.commit(&current, None).await? {
                warnings.extend(warning);
                return Ok(Deleted { object: with_resource_version(old.clone(), revision), removed: true, warnings });
            }
        }
        Err(target.stale_version_error())
    }

    /// Whether an object is terminating and has no finalizers and no grace period left.
    pub(crate) fn is_removable(&self, kind: &Kind, object: &Value) -> bool {
        meta::is_deleting(object)
            && meta::finalizers(object).is_empty()
            && object["metadata"]["deletionGracePeriodSeconds"].as_i64().unwrap_or(0) == 0
            && !self.strategies(kind).any(|strategy| strategy.blocks_removal(object))
    }
}

/// Returns the object with its deletion timestamp, grace period and propagation finalizer set.
fn mark_terminating(registry: &Registry, kind: &Kind, old: &Value, options: &DeleteOptions, now: Timestamp) -> Value {
    let mut new = old.clone();
    // Kinds that the garbage collector ignores get no propagation finalizer, because nothing would remove it.
    let is_garbage_collected = kind.is_collected() && !kind.has_internal_group();
    let mut finalizers = meta::finalizers(old);
    let is_policy_finalizer =
        |finalizer: &String| matches!(finalizer.as_str(), FOREGROUND_FINALIZER | ORPHAN_FINALIZER);
    // The policy of an earlier delete request takes precedence over the default.
    let default =
        (orphans_by_default(kind) && !finalizers.iter().any(is_policy_finalizer)).then_some(Propagation::Orphan);
    let propagation = options.propagation.or(default);
    if propagation.is_some() || !is_garbage_collected {
        finalizers.retain(|finalizer| !is_policy_finalizer(finalizer));
        let finalizer = propagation.filter(|_| is_garbage_collected).and_then(Propagation::finalizer);
        finalizers.extend(finalizer.map(str::to_owned));
        let finalizers = (!finalizers.is_empty()).then(|| json!(finalizers));
        meta::set(meta::metadata_mut(&mut new), "finalizers", finalizers);
    }
    let grace_seconds =
        registry.strategies(kind).find_map(|strategy| strategy.grace_period_seconds(old, options.grace_seconds));
    let grace_seconds = grace_seconds.unwrap_or(0).clamp(0, MAX_GRACE_SECONDS);
    let was_terminating = meta::is_deleting(old);
    if was_terminating {
        let old_grace = old["metadata"]["deletionGracePeriodSeconds"].as_i64().unwrap_or(0);
        if grace_seconds >= old_grace {
            return new;
        }
    }
    let start = if was_terminating {
        // A shortened grace period starts at the time of the first delete request.
        let old_grace = old["metadata"]["deletionGracePeriodSeconds"].as_i64().unwrap_or(0);
        meta::field(old, "deletionTimestamp")
            .parse::<Timestamp>()
            .ok()
            .and_then(|deadline| deadline.checked_sub(SignedDuration::from_secs(old_grace)).ok())
            .unwrap_or(now)
    } else {
        now
    };
    let deadline = start.checked_add(SignedDuration::from_secs(grace_seconds)).unwrap_or(now);
    let generation = old["metadata"]["generation"].as_i64();
    let metadata = meta::metadata_mut(&mut new);
    metadata.insert("deletionTimestamp".into(), meta::rfc3339(deadline).into());
    metadata.insert("deletionGracePeriodSeconds".into(), grace_seconds.into());
    if !was_terminating
        && has_generation(kind)
        && let Some(generation) = generation
    {
        metadata.insert("generation".into(), (generation + 1).into());
    }
    for strategy in registry.strategies(kind) {
        strategy.mark_terminating(&mut new);
    }
    new
}
