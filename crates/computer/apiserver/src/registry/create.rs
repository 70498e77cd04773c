//! Create.

use super::accept::Accept;
use super::admission::{Asking, forbidden};
use super::custom::is_definition;
use super::logical::{LogicalClusterKind, LogicalClusterRecord, new_authority};
use super::manage::{Tracking, track};
use super::review::Reviewer;
use super::services::Claims;
use super::update::Part;
use super::value::{Object, Stored};
use super::write::{Open, Target, Wrote, written};
use super::{Call, Kind, Registry, input, meta, query, respond};
use crate::admission::{Operation, Reinvocation};
use apimachinery::builtin::{self, admission::Surroundings};
use apimachinery::definition::GroupResource;
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use controller_runtime::Body;
use http::{Response, StatusCode};
use serde_json::{Value, json};
use std::fmt::Write as _;
use store::{Op, Revision, Txn};

/// Fields of metadata that a client does not choose.
const SYSTEM_FIELDS: [&str; 6] =
    ["creationTimestamp", "deletionGracePeriodSeconds", "deletionTimestamp", "generation", "selfLink", "uid"];

/// An object to create.
pub(super) struct New<'a> {
    /// As [`input::admit`] let it pass.
    pub(super) object: Value,
    /// Whether only to tell what would be created.
    pub(super) dry_run: bool,
    /// Who manages what of it.
    pub(super) tracking: Tracking<'a>,
    /// The request for it.
    pub(super) call: &'a Call<'a>,
}

/// What was created.
pub(super) struct Created {
    object: Value,
    /// The same as it is kept, if clients see it so, and its revision.
    kept: Option<(Object, Revision)>,
    /// What to warn the client of.
    warnings: Vec<String>,
}

impl Created {
    /// The answer to who created it.
    pub(super) fn answer(self, call: &Call<'_>, mut warnings: Vec<String>) -> Result<Response<Body>, ApiError> {
        warnings.extend(self.warnings);
        let plain = Accept::of(call.headers, call.kind).is_ok_and(Accept::is_plain);
        if let Some((object, revision)) = self.kept.filter(|_| plain) {
            let mut json = Vec::new();
            object.write(&mut json, revision, None);
            return Ok(respond::warned(respond::json_bytes(StatusCode::CREATED, json), &warnings));
        }
        respond::object(StatusCode::CREATED, call.kind, call.info, call.headers, &self.object, &warnings)
    }
}

/// Whether the generation of its objects counts the changes of what is wanted.
pub(super) fn has_generation(kind: &Kind) -> bool {
    let GroupResource { group, resource } = kind.resource();
    match group.as_str() {
        _ if !kind.is_built_in() => true,
        "admissionregistration.k8s.io" | "apiextensions.k8s.io" | "flowcontrol.apiserver.k8s.io" => true,
        "networking.k8s.io" => true,
        "apps" | "batch" | "policy" => kind.subresources.status,
        "resource.k8s.io" => matches!(resource.as_str(), "deviceclasses" | "resourceslices"),
        "" => matches!(resource.as_str(), "pods" | "replicationcontrollers"),
        _ => false,
    }
}

impl Registry {
    pub(super) async fn serve_create(&self, call: &Call<'_>) -> Result<Response<Body>, ApiError> {
        let dry_run = query::dry_run(call.info)?;
        let manager = call.updater()?;
        let input = input::read_object(call)?;
        let new = New { object: input.object, dry_run, tracking: Tracking::By(&manager), call };
        self.create(new).await?.answer(call, input.warnings)
    }

    /// Creates an object.
    pub(super) async fn create(&self, new: New<'_>) -> Result<Created, ApiError> {
        let New { mut object, dry_run, tracking, call } = new;
        let Call { record, kind, namespace, user, notes, .. } = *call;
        let metadata = meta::of(&mut object);
        if let Some(namespace) = namespace {
            let given = metadata.get("namespace").and_then(Value::as_str).unwrap_or_default();
            if !given.is_empty() && given != namespace {
                return Err(ApiError::bad_request(
                    "the namespace of the provided object does not match the namespace sent on the request",
                ));
            }
            metadata.insert("namespace".into(), namespace.into());
        } else {
            // Charts give one to everything.
            metadata.remove("namespace");
        }
        if metadata.remove("resourceVersion").is_some_and(|version| version.as_str().is_some_and(|v| !v.is_empty())) {
            return Err(ApiError::bad_request("resourceVersion should not be set on objects to be created"));
        }
        for field in SYSTEM_FIELDS {
            metadata.remove(field);
        }
        let generate = if meta::field(&object, "name").is_empty() {
            Some(meta::field(&object, "generateName").to_owned()).filter(|base| !base.is_empty())
        } else {
            None
        };
        for _ in 0..self.options().attempts.max(1) {
            let mut object = object.clone();
            if let Some(base) = &generate {
                meta::of(&mut object).insert("name".into(), meta::generate_name(base).into());
            }
            let name = meta::field(&object, "name").to_owned();
            if !kind.verbs.iter().any(|verb| verb == "create") {
                let why = "create not allowed while custom resource definition is terminating";
                return Err(forbidden(kind, &name, why));
            }
            let open = match namespace {
                Some(namespace) => self.open_namespace(record, namespace, kind, &name).await?,
                None => None,
            };
            let asking = Asking { record, kind, user, notes, namespace: open.as_ref().map(|open| &open.namespace) };
            begin(kind, &mut object, &tracking);
            let given = if generate.is_some() { "" } else { &name };
            let reviewer = self.reviewer(call, Operation::Create, given).await?;
            let (around, mut warnings) = self.complete_and_mutate(asking, reviewer.as_ref(), &mut object).await?;
            let name = meta::field(&object, "name").to_owned();
            kind.prepare(&mut object, None);
            self.check_claim(kind, &object)?;
            self.violations(record, kind, &object, None).await?;
            warnings.extend(builtin::warnings(kind.resource(), &object, None));
            warnings.extend(self.check_new(asking, &around, &mut object).await?);
            if let Some(reviewer) = &reviewer {
                warnings.extend(reviewer.validate(None, Some(&object)).await?);
            }
            let target = Target { record, kind, namespace, name: &name };
            match self.try_create(&target, object, open, dry_run, generate.is_some()).await? {
                Some(created) => return Ok(Created { warnings, ..created }),
                None => continue,
            }
        }
        let name = meta::field(&object, "name");
        let name = if name.is_empty() { meta::field(&object, "generateName") } else { name };
        Err(ApiError::too_many_requests(format!("{name:?} could not be created, please try again"), 1))
    }

    /// Completes a new object and has it changed by who reviews it; what changed is completed once more.
    async fn complete_and_mutate(
        &self,
        asking: Asking<'_>,
        reviewer: Option<&Reviewer<'_>>,
        object: &mut Value,
    ) -> Result<(Surroundings, Vec<String>), ApiError> {
        let mut around = self.complete_new(asking, object).await?;
        let Some(reviewer) = reviewer else { return Ok((around, Vec::new())) };
        let mut rounds = Reinvocation::default();
        let mut warnings = reviewer.mutate(None, object, &mut rounds).await?;
        if rounds.end_first(object) {
            around = self.complete_new(asking, object).await?;
            rounds.begin_second(object);
            warnings.extend(reviewer.mutate(None, object, &mut rounds).await?);
            drop_status(asking.kind, object);
        }
        Ok((around, warnings))
    }

    /// Without warnings; `None` when another writer was faster and it should be tried again.
    async fn try_create(
        &self,
        target: &Target<'_>,
        mut object: Value,
        open: Option<Open>,
        dry_run: bool,
        generated: bool,
    ) -> Result<Option<Created>, ApiError> {
        let Target { record, kind, name, .. } = *target;
        let resource = kind.resource();
        let already_exists = || ApiError::already_exists(&resource.group, &resource.resource, name);
        let mut txn = Txn::default();
        txn.conditions.extend(open.map(|open| open.condition));
        let slot = self.slot(target).await?;
        if slot.value.is_some() {
            return if generated { Ok(None) } else { Err(already_exists()) };
        }
        let mut claims = Claims::default();
        if is_service(kind) {
            claims = self.claim(target, &mut object, None)?;
        }
        if is_definition(resource) {
            self.accept_names(record, &mut object, &mut txn).await?;
        }
        let hosted = self.options().hosts.as_ref() == Some(resource) && record.kind == LogicalClusterKind::Workspace;
        if hosted {
            let logical = host(&mut object)?;
            if !dry_run {
                let authority = new_authority(&logical)?;
                let record =
                    LogicalClusterRecord::new(&logical, meta::new_uid(), LogicalClusterKind::Cluster, authority);
                let creation = record.creation()?;
                txn.conditions.extend(creation.conditions);
                txn.ops.extend(creation.ops);
            }
        }
        let turn = self.measure(target, None, &mut object, dry_run).await?;
        if dry_run {
            self.charge(target, None, Some(&object), turn, &mut txn).await?;
            return Ok(Some(Created { object, kept: None, warnings: Vec::new() }));
        }
        let key = target.key();
        txn.conditions.push((key.clone(), slot.condition));
        let value = self.keep(kind, record, &object).await?;
        let kept = Stored::decode(&value)?.object().filter(|object| kind.shows(object));
        txn.ops.push(Op::Put { key: key.clone(), value });
        claims.add_to(&mut txn);
        let _turn = self.charge(target, None, Some(&object), turn, &mut txn).await?;
        match self.commit(record, txn).await? {
            Wrote::Done(revision) => {
                let kept = kept.map(|object| (object, revision));
                Ok(Some(Created { object: written(object, revision), kept, warnings: Vec::new() }))
            }
            Wrote::Conflict(conflict) if conflict == key && !generated => Err(already_exists()),
            Wrote::Conflict(conflict) => match claims.refusal(&conflict) {
                Some(refusal) => Err(refusal),
                None => Ok(None),
            },
        }
    }
}

/// Sets what a new object begins with.
fn begin(kind: &Kind, object: &mut Value, tracking: &Tracking<'_>) {
    let metadata = meta::of(object);
    metadata.insert("uid".into(), meta::new_uid().into());
    metadata.insert("creationTimestamp".into(), meta::rfc3339(meta::now()).into());
    if has_generation(kind) {
        metadata.insert("generation".into(), 1.into());
    }
    drop_status(kind, object);
    kind.complete(object);
    let given = meta::of(object).remove("managedFields");
    track(kind, tracking, Part::Main, None, object, given.as_ref());
}

/// A new custom resource has no status yet; built-in kinds see to theirs themselves.
fn drop_status(kind: &Kind, object: &mut Value) {
    if !kind.is_built_in()
        && kind.subresources.status
        && let Some(fields) = object.as_object_mut()
    {
        fields.remove("status");
    }
}

/// Whether a kind's objects take addresses.
pub(super) fn is_service(kind: &Kind) -> bool {
    kind.resource().group.is_empty() && kind.resource().resource == "services"
}

/// Names the logical cluster of a new object of the hosting kind, and holds the object until the
/// cluster is drained.
fn host(object: &mut Value) -> Result<String, ApiError> {
    let name = meta::field(object, "name").to_owned();
    let digest = ring::digest::digest(&ring::digest::SHA256, meta::field(object, "uid").as_bytes());
    let mut logical = format!("{name}-");
    for byte in digest.as_ref().iter().take(4) {
        // Writing to a String cannot fail.
        let _ = write!(logical, "{byte:02x}");
    }
    let wrong = apimachinery::validation::dns1123_label(&logical);
    if let Some(why) = wrong.first() {
        let error = FieldError {
            kind: FieldErrorKind::Invalid,
            field: "metadata.name".into(),
            value: Some(name.as_str().into()),
            detail: why.clone(),
        };
        return Err(ApiError::invalid(api::GROUP, meta::text(object, "kind"), &name, &[error]));
    }
    let mut finalizers = meta::finalizers(object);
    if !finalizers.iter().any(|finalizer| finalizer == api::CLUSTER_FINALIZER) {
        finalizers.push(api::CLUSTER_FINALIZER.into());
    }
    meta::of(object).insert("finalizers".into(), json!(finalizers));
    meta::section(object, "status").insert("logicalCluster".into(), logical.as_str().into());
    Ok(logical)
}
