//! Subresources that the registry itself serves: status, scale, binding, eviction, finalize, and those with which
//! a part of the object is written.

use super::accept::Accept;
use super::delete::DeleteOptions;
use super::manage::Tracking;
use super::review::Reviewer;
use super::update::{Part, check_names, is_namespace};
use super::write::Target;
use super::{Call, Kind, Registry, input, meta, query, respond};
use crate::admission::Operation;
use apimachinery::builtin::disruption;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{Response, StatusCode};
use serde_json::{Value, json};

impl Registry {
    pub(super) async fn serve_subresource(
        &self,
        call: &Call<'_>,
        target: &Target<'_>,
        subresource: &str,
    ) -> Result<Response<Body>, ApiError> {
        let known = &call.kind.subresources;
        let resource = call.kind.resource();
        let is_pod = resource.group.is_empty() && resource.resource == "pods";
        if let Some(edit) = call.kind.edit(subresource) {
            return match call.info.verb.as_str() {
                "get" => self.serve_get(call, target).await,
                "update" => self.update_part(call, target, Part::Edit(edit.name)).await,
                "patch" => self.patch_part(call, target, Part::Edit(edit.name)).await,
                verb => {
                    let path = format!("{}/{subresource}", resource.resource);
                    Err(ApiError::method_not_supported(&resource.group, &path, verb))
                }
            };
        }
        match (call.info.verb.as_str(), subresource) {
            ("update", "status") if known.status => self.update_part(call, target, Part::Status).await,
            ("patch", "status") if known.status => self.patch_part(call, target, Part::Status).await,
            ("get" | "update" | "patch", "scale") => match &known.scale {
                Some(scale) => self.serve_scale(call, target, scale).await,
                None => Err(ApiError::no_such_path()),
            },
            ("create", "binding") if is_pod => self.bind(call, target).await,
            ("create", "eviction") if is_pod => self.evict(call, target).await,
            ("update", "finalize") if is_namespace(call.kind) => self.finalize(call, target).await,
            _ if known.connect.iter().any(|known| known.name == subresource)
                || subresource == "status" && known.status =>
            {
                let path = format!("{}/{subresource}", resource.resource);
                Err(ApiError::method_not_supported(&resource.group, &path, &call.info.verb))
            }
            _ => Err(ApiError::no_such_path()),
        }
    }

    /// Assigns the Pod that the metadata of a `Binding` names to a node.
    pub(super) async fn serve_binding(&self, call: &Call<'_>) -> Result<Response<Body>, ApiError> {
        let pods = GroupResource { group: String::new(), resource: "pods".into() };
        let kind = self.definitions().resource(&pods).ok_or_else(ApiError::no_such_path)?;
        let binding = input::parse_body(call, "Binding")?.0;
        let name = meta::field(&binding, "name");
        if name.is_empty() {
            return Err(ApiError::bad_request("metadata.name must name a Pod"));
        }
        self.bind(call, &Target { kind, ..call.target(name) }).await
    }

    /// Assigns a Pod to a node.
    async fn bind(&self, call: &Call<'_>, target: &Target<'_>) -> Result<Response<Body>, ApiError> {
        let dry_run = query::dry_run(call.info)?;
        let mut binding = input::parse_body(call, "Binding")?.0;
        expect(&mut binding, "v1", "Binding")?;
        if !matches!(meta::field(&binding, "name"), name if name.is_empty() || name == target.name) {
            return Err(ApiError::bad_request("name in URL does not match name in Binding object"));
        }
        let node = meta::text(&binding["target"], "name").to_owned();
        let kind = meta::text(&binding["target"], "kind");
        if node.is_empty() || !matches!(kind, "" | "Node") {
            return Err(ApiError::bad_request("target.name and target.kind must name a Node"));
        }
        let reviewer = self.reviewer(call, Operation::Create, target.name).await?;
        let (binding, warnings) = review_action(reviewer.as_ref(), binding).await?;
        let uid = meta::field(&binding, "uid");
        let annotations = binding["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
        let conflict = |why: String| ApiError::conflict("", "pods/binding", target.name, &why);
        self.change(target, dry_run, &Tracking::Own, |pod, _| {
            target.check_uid(uid, pod)?;
            if meta::is_deleting(pod) {
                return Err(conflict(format!("pod {} is being deleted, cannot be assigned to a host", target.name)));
            }
            let present = meta::text(&pod["spec"], "nodeName");
            if !present.is_empty() {
                return Err(conflict(format!("pod {} is already assigned to node {present:?}", target.name)));
            }
            if pod["spec"]["schedulingGates"].as_array().is_some_and(|gates| !gates.is_empty()) {
                return Err(conflict(format!("pod {} has non-empty .spec.schedulingGates", target.name)));
            }
            meta::section(pod, "spec").insert("nodeName".into(), node.as_str().into());
            if !annotations.is_empty() {
                let metadata = &mut pod["metadata"];
                meta::section(metadata, "annotations").extend(annotations.clone());
            }
            set_condition(pod, json!({"type": "PodScheduled"}));
            Ok(())
        })
        .await?;
        done(call, &warnings)
    }

    /// Deletes a Pod, if its disruption budget lets it go.
    async fn evict(&self, call: &Call<'_>, target: &Target<'_>) -> Result<Response<Body>, ApiError> {
        let mut eviction = input::parse_body(call, "Eviction")?.0;
        if meta::text(&eviction, "apiVersion") == "policy/v1beta1" {
            // It says the same, and so do older clients.
            eviction["apiVersion"] = "policy/v1".into();
        }
        expect(&mut eviction, "policy/v1", "Eviction")?;
        let name = meta::field(&eviction, "name");
        if !name.is_empty() && name != target.name {
            return Err(ApiError::bad_request("name in URL does not match name in Eviction object"));
        }
        let reviewer = self.reviewer(call, Operation::Create, target.name).await?;
        let (eviction, warnings) = review_action(reviewer.as_ref(), eviction).await?;
        let options = DeleteOptions::of_eviction(call, &eviction)?;
        let pod = self.slot(target).await?.value.ok_or_else(|| target.not_found())?;
        self.take_from_budget(target, &pod, options.is_dry_run()).await?;
        if !meta::is_deleting(&pod) {
            // For who asks afterwards why the Pod has ended.
            let reason = json!({
                "type": "DisruptionTarget", "reason": "EvictionByEvictionAPI", "message": "Eviction API: evicting",
            });
            self.change(target, options.is_dry_run(), &Tracking::Own, |pod, _| {
                set_condition(pod, reason.clone());
                Ok(())
            })
            .await?;
        }
        // The eviction was reviewed, and its deletion is not a second time, as upstream.
        self.delete(target, &options, None).await?;
        done(call, &warnings)
    }

    /// Takes the eviction of a Pod off the budget that has a say in it.
    async fn take_from_budget(&self, target: &Target<'_>, pod: &Value, dry_run: bool) -> Result<(), ApiError> {
        let resource = GroupResource { group: "policy".into(), resource: "poddisruptionbudgets".into() };
        let Some(kind) = self.definitions().resource(&resource) else { return Ok(()) };
        let budgets = self.list_values(kind, target.record, target.namespace).await?;
        let Some(budget) = disruption::budget_of(pod, &budgets)? else { return Ok(()) };
        let of_budget = Target { kind, name: meta::field(budget, "name"), ..*target };
        let now = meta::rfc3339(meta::now());
        let taken =
            self.change(&of_budget, dry_run, &Tracking::Own, |budget, _| disruption::take(budget, target.name, &now));
        match taken.await {
            // It does not say anything any more.
            Err(error) if error.reason == "NotFound" => Ok(()),
            taken => taken.map(|_| ()),
        }
    }

    /// Sets what still holds a Namespace.
    async fn finalize(&self, call: &Call<'_>, target: &Target<'_>) -> Result<Response<Body>, ApiError> {
        let dry_run = query::dry_run(call.info)?;
        let input = input::read_object(call)?;
        check_names(target, &input.object)?;
        let version = meta::field(&input.object, "resourceVersion");
        let mut warnings = input.warnings;
        if let Some(reviewer) = self.reviewer(call, Operation::Update, target.name).await? {
            let old = self.slot(target).await?.value.ok_or_else(|| target.not_found())?;
            warnings.extend(reviewer.validate(Some(&old), Some(&input.object)).await?);
        }
        let finalizers = input.object["spec"].get("finalizers").cloned();
        let updated = self
            .change(target, dry_run, &Tracking::Own, |namespace, slot| {
                target.check_uid(meta::field(&input.object, "uid"), namespace)?;
                target.check_revision(version, slot)?;
                meta::set(meta::section(namespace, "spec"), "finalizers", finalizers.clone());
                Ok(())
            })
            .await?;
        respond::object(StatusCode::OK, call.kind, call.info, call.headers, &updated, &warnings)
    }
}

/// Has what is done to a Pod reviewed, and returns what is left of it with what to warn of.
async fn review_action(reviewer: Option<&Reviewer<'_>>, mut action: Value) -> Result<(Value, Vec<String>), ApiError> {
    let Some(reviewer) = reviewer else { return Ok((action, Vec::new())) };
    let mut warnings = reviewer.mutate_twice(None, &mut action).await?;
    warnings.extend(reviewer.validate(None, Some(&action)).await?);
    Ok((action, warnings))
}

fn done(call: &Call<'_>, warnings: &[String]) -> Result<Response<Body>, ApiError> {
    let encoding = Accept::of(call.headers, call.kind)?.encoding;
    Ok(respond::warned(respond::plain(StatusCode::CREATED, encoding, &respond::success(None))?, warnings))
}

/// Whether a kind's objects bind Pods, and are not kept.
pub(super) fn is_binding(kind: &Kind) -> bool {
    kind.resource().group.is_empty() && kind.resource().resource == "bindings"
}

/// Refuses a body of another kind; what is left out is taken for granted.
fn expect(object: &mut Value, api_version: &str, kind: &str) -> Result<(), ApiError> {
    let (given_version, given_kind) = (meta::text(object, "apiVersion"), meta::text(object, "kind"));
    let fits = |given: &str, wanted: &str| given.is_empty() || given == wanted;
    if object.is_object() && fits(given_version, api_version) && fits(given_kind, kind) {
        object["apiVersion"] = api_version.into();
        object["kind"] = kind.into();
        return Ok(());
    }
    Err(ApiError::bad_request(format!(
        "{given_kind} in version {given_version:?} cannot be handled as a {kind} in version {api_version:?}"
    )))
}

/// Sets a condition of a Pod to true, from now on.
fn set_condition(pod: &mut Value, mut condition: Value) {
    condition["status"] = "True".into();
    condition["lastTransitionTime"] = meta::rfc3339(meta::now()).into();
    let status = meta::section(pod, "status");
    let conditions = status.entry("conditions").or_insert_with(|| json!([]));
    if let Some(conditions) = conditions.as_array_mut() {
        conditions.retain(|known| meta::text(known, "type") != meta::text(&condition, "type"));
        conditions.push(condition);
    }
}
