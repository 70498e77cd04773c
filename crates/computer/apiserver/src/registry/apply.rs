//! Server-side apply: a configuration is put over the newest state, or creates the object.
//!
//! Source: the Kubernetes documentation of server-side apply, and KEP-555.

use super::create::New;
use super::input::{self, Input};
use super::manage::Tracking;
use super::query::{self, FieldValidation};
use super::update::{Attempts, Change, Part, check_names};
use super::write::Target;
use super::{Call, Registry, meta, scale};
use crate::admission::Operation;
use crate::bodies;
use apimachinery::definition::Scale;
use apimachinery::managed::{ApplyError, Comparison, FieldSet, ManagedFields, Manager, Write, compare, fields_of};
use apimachinery::parse;
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::Response;
use serde_json::{Value, json};

/// Media type of a configuration that is applied.
pub(crate) const MEDIA_TYPE: &str = "application/apply-patch+yaml";
/// The manager of `kubectl apply`, whose configurations of old are in an annotation.
const KUBECTL: &str = "kubectl";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Bytes of annotations that an object may have.
const MAX_ANNOTATIONS: usize = 256 << 10;

/// A configuration that is to be applied.
struct Configuration<'a> {
    object: Value,
    part: Part,
    manager: &'a Manager,
    force: bool,
    validation: FieldValidation,
}

impl Registry {
    pub(super) async fn serve_apply(
        &self,
        call: &Call<'_>,
        target: &Target<'_>,
        part: Part,
    ) -> Result<Response<Body>, ApiError> {
        let dry_run = query::dry_run(call.info)?;
        let validation = FieldValidation::parse(call.info)?;
        let manager = call.applier()?;
        let (object, duplicates) = read(call, &call.kind.gvk.api_version()).await?;
        let force = query::flag(call.info, "force");
        let configuration = Configuration { object, part, manager: &manager, force, validation };
        for _ in 0..self.options().attempts.max(1) {
            let exists = self.slot(target).await?.value.is_some();
            let done = if exists {
                let change = Change { part, attempts: Attempts::Many, dry_run, manager: &manager };
                self.replace(call, target, change, |old| configuration.over(target, old, &duplicates)).await
            } else {
                self.create_applied(call, target, &configuration, &duplicates, dry_run).await
            };
            match done {
                // It came, or went, between the two looks at it.
                Err(error) if !exists && error.reason == "AlreadyExists" => {}
                Err(error) if exists && error.reason == "NotFound" => {}
                done => return done,
            }
        }
        Err(target.modified())
    }

    /// Applies a configuration of an object's `Scale`; `as_object` says what it means for the object.
    pub(super) async fn apply_scale(
        &self,
        call: &Call<'_>,
        target: &Target<'_>,
        scale: &Scale,
        api_version: &str,
        as_object: impl Fn(Value) -> Result<Value, ApiError>,
    ) -> Result<Value, ApiError> {
        let dry_run = query::dry_run(call.info)?;
        let manager = call.applier()?;
        let configuration = Configuration {
            object: as_object(read(call, api_version).await?.0)?,
            part: Part::Own,
            manager: &manager,
            force: query::flag(call.info, "force"),
            validation: FieldValidation::Ignore,
        };
        let reviewer = self.reviewer(call, Operation::Update, target.name).await?;
        for _ in 0..self.options().attempts.max(1) {
            let slot = self.slot(target).await?;
            let old = slot.value.as_ref().ok_or_else(|| target.not_found())?;
            let mut input = configuration.over(target, old, &[])?;
            scale::review(reviewer.as_ref(), target, scale, old, &mut input.object).await?;
            let tracking = Tracking::As(input.managed.unwrap_or_default());
            let new = self.prepare_update(target, old, input.object, &tracking).await?;
            if let Some(updated) = self.store_update(target, &slot, new, dry_run).await? {
                return Ok(updated);
            }
        }
        Err(target.modified())
    }

    async fn create_applied(
        &self,
        call: &Call<'_>,
        target: &Target<'_>,
        configuration: &Configuration<'_>,
        duplicates: &[String],
        dry_run: bool,
    ) -> Result<Response<Body>, ApiError> {
        if configuration.part != Part::Main {
            return Err(target.not_found());
        }
        if let Some(refusal) = call.create_refusal {
            return Err(refusal.clone());
        }
        let uid = meta::field(&configuration.object, "uid");
        if !uid.is_empty() {
            let why =
                format!("uid mismatch: the provided object specified uid {uid}, and no existing object was found");
            return Err(target.conflict(&why));
        }
        let Input { mut object, warnings, managed } = configuration.over(target, &json!({}), duplicates)?;
        // Of a backup, whose object is gone.
        meta::of(&mut object).remove("resourceVersion");
        let new = New { object, dry_run, tracking: Tracking::As(managed.unwrap_or_default()), call };
        self.create(new).await?.answer(call, warnings)
    }
}

/// Reads a configuration; duplicate fields are named.
async fn read(call: &Call<'_>, expected: &str) -> Result<(Value, Vec<String>), ApiError> {
    input::check_size(call)?;
    // JSON is YAML, and quicker.
    let (object, duplicates) = match parse::strict(call.body) {
        Ok(read) => read,
        Err(_) => {
            let undecodable = |why| ApiError::bad_request(format!("error decoding YAML: {why}"));
            let json = bodies::from_yaml(call.body.clone()).await.map_err(undecodable)?;
            parse::strict(&json).map_err(undecodable)?
        }
    };
    if !object.is_object() {
        return Err(ApiError::bad_request("error decoding YAML: the configuration is not an object"));
    }
    let given = meta::text(&object, "apiVersion");
    if given != expected {
        return Err(ApiError::bad_request(format!(
            "Incorrect version specified in apply patch. Specified patch version: {given}, expected: {expected}"
        )));
    }
    if object["metadata"].get("managedFields").is_some_and(|managed| !managed.is_null()) {
        return Err(ApiError::bad_request("metadata.managedFields must be nil"));
    }
    Ok((object, duplicates))
}

impl Configuration<'_> {
    /// What it makes of an object.
    fn over(&self, target: &Target<'_>, old: &Value, duplicates: &[String]) -> Result<Input, ApiError> {
        let kind = target.kind;
        let mut live = old.clone();
        let managed = live.get_mut("metadata").and_then(Value::as_object_mut).and_then(|m| m.remove("managedFields"));
        let managed = ManagedFields::decode(managed.as_ref()).unwrap_or_default();
        let now = meta::rfc3339(meta::now());
        let write =
            Write { schema: kind.managed_schema(), manager: self.manager, ignored: kind.ignored(self.part), now: &now };
        let mut wanted = self.object.clone();
        kind.normalise_wanted(&mut wanted);
        let applied = match write.apply(&live, &wanted, managed.clone(), self.force) {
            Err(ApplyError::Conflicts(conflicts)) if self.manager.name == KUBECTL => {
                // What kubectl itself applied before, by other means, is no conflict.
                match last_applied(target, &live) {
                    Some(fields) if conflicts.clone().without(&fields).is_empty() => {
                        write.apply(&live, &wanted, managed, true)
                    }
                    _ => Err(ApplyError::Conflicts(conflicts)),
                }
            }
            applied => applied,
        };
        let mut applied = applied.map_err(|error| match error {
            ApplyError::Conflicts(conflicts) => conflicts.into(),
            ApplyError::Configuration(why) => untyped(target, &why),
        })?;
        if self.manager.name == KUBECTL && self.part == Part::Main {
            remember(&mut applied.object, &self.object);
        }
        let mut input = input::admit(kind, applied.object, duplicates, self.validation)?;
        check_names(target, &input.object)?;
        input.managed = Some(applied.managed);
        Ok(input)
    }
}

fn untyped(target: &Target<'_>, why: &str) -> ApiError {
    let gvk = &target.kind.gvk;
    let (namespace, name) = (target.namespace.unwrap_or_default(), target.name);
    let what = format!("{namespace}/{name}; {}/{}, Kind={}", gvk.group, gvk.version, gvk.kind);
    // Upstream's code and reason for it, although it is the client's mistake.
    ApiError::new(500, "", format!("failed to create typed patch object ({what}): {why}"))
}

/// The fields of the configuration in the annotation of `kubectl apply` that are as it says: those that
/// somebody changed since are not kubectl's any more.
fn last_applied(target: &Target<'_>, live: &Value) -> Option<FieldSet> {
    let text = live["metadata"]["annotations"].get(LAST_APPLIED)?.as_str()?;
    let (configuration, _) = parse::value(text.as_bytes()).ok()?;
    let schema = target.kind.managed_schema();
    let Comparison { added, removed, modified } = compare(schema, &configuration, live);
    let fields = fields_of(schema, &configuration).ok()?;
    Some(fields.difference(&added).difference(&removed).difference(&modified))
}

/// Keeps the annotation of `kubectl apply` true where there is one.
fn remember(object: &mut Value, configuration: &Value) {
    let Some(annotations) = object.get_mut("metadata").and_then(|metadata| metadata.get_mut("annotations")) else {
        return;
    };
    let Some(annotations) = annotations.as_object_mut().filter(|annotations| annotations.contains_key(LAST_APPLIED))
    else {
        return;
    };
    let mut configuration = configuration.clone();
    if let Some(annotations) = configuration["metadata"].get_mut("annotations").and_then(Value::as_object_mut) {
        annotations.remove(LAST_APPLIED);
    }
    let text = format!("{configuration}\n");
    let others: usize = annotations
        .iter()
        .filter(|(key, _)| *key != LAST_APPLIED)
        .map(|(key, value)| key.len() + value.as_str().map_or(0, str::len))
        .sum();
    if others + LAST_APPLIED.len() + text.len() <= MAX_ANNOTATIONS {
        annotations.insert(LAST_APPLIED.into(), text.into());
    }
}
