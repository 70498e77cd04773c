//! Builds the objects of a deployment from its settings and its current objects.
//!
//! An existing object is edited rather than generated again, so that changes from kubectl or the console are kept.

pub(crate) mod arguments;
mod container;
mod image_volumes;
mod network;
mod project;
mod volumes;

pub(crate) use arguments::ARGUMENT_KEY_PREFIX;
pub(crate) use container::unescape;
pub(crate) use image_volumes::{check_moved_volumes, mount_volumes, reported_volumes};
pub(crate) use network::{has_url, http_port, main_port, remove_ingress_port};
pub(crate) use project::{GIVEN_VARIABLES_ANNOTATION, IMAGE_ANNOTATION, PROJECT_LABEL};
pub(crate) use volumes::{
    JOINING_CPU_MILLIS, JOINING_MEMORY_MIB, OUTGROWN_ANNOTATION, claim_name, has_claims, keep_volumes,
    persistent_mounts, replaced_mount, short_hash, volume_warnings,
};

use crate::apply::{SOURCE_ANNOTATION, repository};
use crate::command::{RELEASE_COMMAND_ANNOTATION, runs_once};
use crate::hosts::{Address, FRONT_ANNOTATION};
use crate::releases::pause;
use crate::{Error, NAMESPACE, Settings, elements, private_urls, secrets, short_names, text, urls};
use api::Cluster;
use api::volumes::GROW_ANNOTATION;
use container::edit_container;
use data_encoding::BASE64;
use jiff::Timestamp;
use node_api::apps::{PROBE_EARLY_ANNOTATION, START_AFTER_ANNOTATION};
use node_api::volume::SEED_VOLUMES_ANNOTATION;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use volumes::{adopt_claim, edit_claim, edit_volumes, replacement_claim};

pub(crate) const NAME_LABEL: &str = "app.kubernetes.io/name";
pub(crate) const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";
pub(crate) const MANAGER: &str = "socialweb-computer";
/// Changes the Pod template at each run, so that the Pods also get new secret values and a tag's new image.
pub(crate) const DEPLOYED_AT_ANNOTATION: &str = "socialweb.computer/deployed-at";
/// On a Deployment, lists the earlier releases whose rollouts have finished, newest first and separated by commas.
/// The first records of an app take their outcomes from it.
const COMPLETE_RELEASES_ANNOTATION: &str = "socialweb.computer/complete-releases";
/// A Deployment keeps this many earlier releases by default.
const MAX_COMPLETE_RELEASES: usize = 10;
const REDIRECT_ANNOTATION: &str = "nginx.ingress.kubernetes.io/ssl-redirect";
pub(crate) const CONTAINER: &str = "app";
pub(crate) const PORT_NAME: &str = "http";
/// The annotation of an Ingress that lists the domains from a project's file, so that a later run can remove them.
const DECLARED_DOMAINS_ANNOTATION: &str = "socialweb.computer/declared-domains";
const DEFAULT_VOLUME_MIB: u32 = 1024;
pub(crate) const DEFAULT_CPU_MILLIS: u32 = 100;
const DEFAULT_MEMORY: &str = "64Mi";

/// The kinds of a deployment's objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Secret,
    PersistentVolumeClaim,
    Deployment,
    Service,
    Ingress,
}

impl Kind {
    pub(crate) fn api_kind(self) -> controller_runtime::ApiKind {
        let (group, plural) = match self {
            Self::Secret => ("", "secrets"),
            Self::PersistentVolumeClaim => ("", "persistentvolumeclaims"),
            Self::Deployment => ("apps", "deployments"),
            Self::Service => ("", "services"),
            Self::Ingress => ("networking.k8s.io", "ingresses"),
        };
        let kind = format!("{self:?}").into();
        controller_runtime::ApiKind {
            group: group.into(),
            version: "v1".into(),
            kind,
            plural: plural.into(),
            namespaced: true,
        }
    }
}

/// Objects by kind and name. The order is that in which they are written.
pub(crate) type Objects = BTreeMap<(Kind, String), Value>;

/// Lists the objects that a run with these settings may write.
pub(crate) fn possible_keys(settings: &Settings) -> BTreeSet<(Kind, String)> {
    let image_volumes = image_volumes::declared(settings);
    let claims = image_volumes.iter().map(|volume| (Kind::PersistentVolumeClaim, claim_name(settings, volume)));
    keys(settings).into_iter().chain(claims).collect()
}

fn keys(settings: &Settings) -> Vec<(Kind, String)> {
    let mut keys = vec![(Kind::Secret, secret_name(settings))];
    keys.extend(settings.volumes.iter().map(|volume| (Kind::PersistentVolumeClaim, claim_name(settings, volume))));
    keys.extend([Kind::Deployment, Kind::Service, Kind::Ingress].map(|kind| (kind, settings.name.clone())));
    keys
}

/// Returns the desired objects. `current` holds those of [`possible_keys`] that exist.
pub(crate) fn build(
    settings: &Settings,
    cluster: &Cluster,
    current: &Objects,
    now: Timestamp,
) -> Result<Objects, Error> {
    let mut remaining = settings.clone();
    remaining.volumes.retain(|volume| replacement_claim(settings, volume, current).is_none());
    let deployment = current.get(&(Kind::Deployment, settings.name.clone())).unwrap_or(&Value::Null);
    if settings.service.is_none() && !settings.is_literal {
        image_volumes::add_declared(&mut remaining, &deployment["spec"]["template"])?;
    }
    let secret = current.get(&(Kind::Secret, secret_name(settings))).unwrap_or(&Value::Null);
    add_stored_values(&mut remaining, secret, deployment.is_null());
    let hides_arguments = !settings.is_literal || arguments::secret_of(&deployment["spec"]["template"]).is_some();
    let settings = &remaining;
    let mut desired = Objects::new();
    let mut template = Value::Null;
    let mut mounts = settings.service.iter().flat_map(|service| &service.mounts);
    let has_secrets = !settings.secrets.is_empty() || mounts.any(|(path, mount)| !mount.files(path).is_empty());
    for key in keys(settings) {
        let (kind, name) = &key;
        let existing = current.get(&key);
        let is_needed = match kind {
            Kind::Secret => has_secrets || existing.is_some_and(is_managed),
            Kind::Service => !runs_once(&template),
            Kind::Ingress => has_url(&template),
            Kind::PersistentVolumeClaim | Kind::Deployment => true,
        };
        if !is_needed {
            continue;
        }
        let mut object = match existing {
            Some(claim) if *kind == Kind::PersistentVolumeClaim => adopt_claim(name, claim, settings)?,
            Some(object) => check_editable(*kind, name, object)?.clone(),
            None => new_object(*kind, name, settings),
        };
        match kind {
            Kind::Secret => edit_secret(&mut object, settings),
            Kind::PersistentVolumeClaim => edit_claim(&mut object, name, settings)?,
            Kind::Deployment => {
                arguments::reveal(&mut object["spec"]["template"], &secrets::values_of(secret));
                edit_deployment(&mut object, settings, now)?;
                template = object["spec"]["template"].clone();
            }
            Kind::Service => network::edit_service(&mut object, settings, &template),
            Kind::Ingress => edit_ingress(&mut object, settings, cluster),
        }
        desired.insert(key, object);
    }
    if hides_arguments {
        hide_arguments(settings, current, &mut desired)?;
    }
    if let Some(access) = settings.url_access {
        private_urls::set_access(&mut desired, &settings.name, access);
    }
    Ok(desired)
}

/// Takes values from the app's Secret, which can outlast the app. A project's service gets those of its variables without a
/// value, and any other new app all that the run does not name.
fn add_stored_values(settings: &mut Settings, secret: &Value, is_new: bool) {
    for (name, value) in secret["data"].as_object().into_iter().flatten() {
        let is_wanted = if let Some(service) = &settings.service {
            service.variables.get(name).is_some_and(Option::is_none)
        } else {
            let is_named = [&settings.env, &settings.secrets, &settings.url_variables]
                .iter()
                .any(|given| given.contains_key(name));
            is_new && is_managed(secret) && !is_named && !settings.is_unset(name) && !name.starts_with('.')
        };
        let bytes = BASE64.decode(text(value).as_bytes()).ok();
        if is_wanted && let Some(value) = bytes.and_then(|bytes| String::from_utf8(bytes).ok()) {
            settings.secrets.insert(name.clone(), value);
        }
    }
}

/// Applies [`arguments::hide`]. The app gets a Secret if only its commands need one.
fn hide_arguments(settings: &Settings, current: &Objects, desired: &mut Objects) -> Result<(), Error> {
    let key = (Kind::Secret, secret_name(settings));
    let before = desired.get(&key).map(secrets::values_of).unwrap_or_default();
    let mut values = before.clone();
    if let Some(deployment) = desired.get_mut(&(Kind::Deployment, settings.name.clone())) {
        arguments::hide(&mut deployment["spec"]["template"], &mut values, settings)?;
    }
    if values != before {
        if let Some(existing) = current.get(&key) {
            check_editable(Kind::Secret, &key.1, existing)?;
        }
        let missing = new_object(Kind::Secret, &key.1, settings);
        desired.entry(key).or_insert(missing)["data"] = values.into();
    }
    Ok(())
}

/// Removes the fields that the server sets, and the secret values that `settings` does not contain.
pub(crate) fn to_manifest(mut object: Value, settings: &Settings) -> Value {
    remove(&mut object, "status");
    for field in ["creationTimestamp", "generation", "managedFields", "resourceVersion", "uid"] {
        remove(&mut object["metadata"], field);
    }
    if let Some(data) = object.get_mut("data").and_then(Value::as_object_mut) {
        data.retain(|key, _| settings.secrets.contains_key(key) || arguments::is_given(key, settings));
        // kubectl's record of the last apply contains the values too.
        remove(&mut object["metadata"], "annotations");
    }
    arguments::require_values(&mut object);
    object
}

pub(crate) fn owner_reference(deployment: &Value) -> Value {
    let metadata = &deployment["metadata"];
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": metadata["name"], "uid": metadata["uid"], "controller": true})
}

pub(crate) fn app_labels(name: &str) -> Value {
    json!({NAME_LABEL: name, MANAGED_BY_LABEL: MANAGER})
}

pub(crate) fn managed_selector() -> String {
    format!("{MANAGED_BY_LABEL}={MANAGER}")
}

pub(crate) fn is_managed(object: &Value) -> bool {
    object["metadata"]["labels"][MANAGED_BY_LABEL] == MANAGER
}

pub(crate) fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

pub(crate) fn check_editable<'a>(kind: Kind, name: &str, object: &'a Value) -> Result<&'a Value, Error> {
    let problem = if !is_managed(object) {
        "exists, and belongs to no app; choose another name or another cluster"
    } else if is_terminating(object) {
        "is being deleted; try again when it is gone"
    } else {
        return Ok(object);
    };
    Err(Error::Conflict(format!("{kind:?} {name:?} {problem}")))
}

pub(crate) fn new_object(kind: Kind, name: &str, settings: &Settings) -> Value {
    let labels = app_labels(&settings.name);
    let mut object = match kind {
        Kind::Secret => json!({"data": {}}),
        Kind::PersistentVolumeClaim => json!({"spec": {
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": format!("{DEFAULT_VOLUME_MIB}Mi")}},
        }}),
        Kind::Deployment => json!({"spec": {
            "replicas": 1,
            "selector": {"matchLabels": labels},
            "strategy": rolling_update(),
            "template": {"metadata": {"labels": labels}, "spec": {
                // The variables of a Service named `redis` would include REDIS_PORT, which many programs read.
                "enableServiceLinks": false,
                "containers": [{
                    "name": CONTAINER,
                    "resources": {"requests": {"cpu": format!("{DEFAULT_CPU_MILLIS}m"), "memory": DEFAULT_MEMORY}},
                }],
            }},
        }}),
        Kind::Service => json!({"spec": {"selector": labels}}),
        Kind::Ingress => json!({"spec": {}}),
    };
    object["apiVersion"] = kind.api_kind().api_version().into();
    object["kind"] = format!("{kind:?}").into();
    object["metadata"] = json!({"name": name, "namespace": NAMESPACE, "labels": labels});
    if kind == Kind::PersistentVolumeClaim {
        set_annotation(&mut object, GROW_ANNOTATION, "true");
    }
    object
}

fn rolling_update() -> Value {
    json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 0, "maxSurge": "25%"}})
}

fn secret_name(settings: &Settings) -> String {
    secrets::shared_name(&settings.name)
}

/// Returns the keys of the secrets whose values a run replaces or removes.
pub(crate) fn changed_secrets(settings: &Settings, current: &Objects, desired: &Objects) -> Vec<String> {
    let key = (Kind::Secret, secret_name(settings));
    let Some((before, after)) = current.get(&key).zip(desired.get(&key)) else { return Vec::new() };
    let values = before["data"].as_object().into_iter().flatten().filter(|(name, _)| !name.starts_with('.'));
    values.filter(|(name, value)| after["data"][name.as_str()] != **value).map(|(name, _)| name.clone()).collect()
}

fn edit_secret(secret: &mut Value, settings: &Settings) {
    if let Some(data) = secret.get_mut("data").and_then(Value::as_object_mut) {
        data.retain(|key, _| !settings.is_unset(key) && !settings.env.contains_key(key));
    }
    for (key, value) in &settings.secrets {
        secret["data"][key] = BASE64.encode(value.as_bytes()).into();
    }
    if let Some(service) = &settings.service {
        project::edit_secret(secret, service);
    }
}

fn edit_deployment(deployment: &mut Value, settings: &Settings, now: Timestamp) -> Result<(), Error> {
    record_complete_release(deployment);
    if let Some(project) = &settings.project {
        deployment["metadata"]["labels"][PROJECT_LABEL] = project.as_str().into();
    }
    let spec = &mut deployment["spec"];
    let had_url = has_url(&spec["template"]);
    let last_port = network::last_port(&spec["template"]);
    let has_url = network::wants_url(settings, &spec["template"])?;
    set_annotation(&mut spec["template"], network::NO_URL_ANNOTATION, if has_url { "" } else { "true" });
    edit_start(&mut spec["template"], settings);
    image_volumes::edit_requirement(&mut spec["template"], settings);
    if !settings.image.is_empty() {
        edit_image_source(&mut spec["template"], settings);
    }
    urls::edit_sources(&mut spec["template"], settings)?;
    if settings.service.is_some() && spec["replicas"] == 0 {
        spec["replicas"] = 1.into();
    }
    if let Some(replicas) = settings.replicas {
        spec["replicas"] = replicas.into();
    }
    spec["template"]["metadata"]["annotations"][DEPLOYED_AT_ANNOTATION] = now.to_string().into();
    if !settings.volumes.is_empty() {
        spec["template"]["metadata"]["annotations"][SEED_VOLUMES_ANNOTATION] = "true".into();
    }
    let pod = &mut spec["template"]["spec"];
    if let Some(architecture) = settings.architecture {
        pod["nodeSelector"]["kubernetes.io/arch"] = json!(architecture);
    }
    let index = elements(&pod["containers"]).iter().position(|container| container["name"] == CONTAINER);
    let index = index.ok_or_else(|| {
        Error::Conflict(format!("Deployment {:?} has no container named {CONTAINER:?}; rename it back", settings.name))
    })?;
    edit_container(&mut pod["containers"][index], settings, had_url, has_url, last_port)?;
    let had_claims = has_claims(pod);
    match &settings.service {
        Some(service) => project::edit_template(&mut spec["template"], index, settings, service),
        None => edit_volumes(pod, index, settings),
    }
    network::record_former_port(&mut spec["template"], last_port);
    if runs_once(&spec["template"]) {
        spec["replicas"] = 0.into();
    }
    update_strategy(spec, had_claims);
    Ok(())
}

/// An uploaded image keeps its source while runs name it by its reference.
fn edit_image_source(template: &mut Value, settings: &Settings) {
    let earlier = repository(text(&find_container(&template["spec"]["containers"])["image"]));
    match &settings.image_source {
        Some(source) => set_annotation(template, SOURCE_ANNOTATION, &repository(source)),
        None if earlier == repository(&settings.image) => {}
        None => set_annotation(template, SOURCE_ANNOTATION, ""),
    }
}

/// Sets the annotations that decide when a Pod starts, and when it is ready.
fn edit_start(template: &mut Value, settings: &Settings) {
    if let Some(apps) = &settings.depends_on {
        set_annotation(template, START_AFTER_ANNOTATION, &apps.join(","));
    }
    if let Some(command) = &settings.release_command {
        let json = if command.is_empty() { String::new() } else { json!(command).to_string() };
        set_annotation(template, RELEASE_COMMAND_ANNOTATION, &json);
    }
    if let Some(check) = &settings.health_check {
        set_annotation(template, PROBE_EARLY_ANNOTATION, if check.command.is_empty() { "" } else { "true" });
    }
}

/// Returns an annotation of an object or a Pod template. A missing one is empty.
pub(crate) fn annotation<'a>(object: &'a Value, key: &str) -> &'a str {
    text(&object["metadata"]["annotations"][key])
}

/// Sets an annotation, or removes it if `value` is empty.
pub(crate) fn set_annotation(object: &mut Value, key: &str, value: &str) {
    if !value.is_empty() {
        object["metadata"]["annotations"][key] = value.into();
    } else if let Some(annotations) = object.pointer_mut("/metadata/annotations") {
        remove(annotations, key);
    }
}

/// Makes a template that names only a tag run the image with this digest.
pub(crate) fn pin_image(template: &mut Value, digest: Option<&str>) {
    let containers = template.pointer_mut("/spec/containers").and_then(Value::as_array_mut);
    let container = containers.into_iter().flatten().find(|container| container["name"] == CONTAINER);
    if let Some((container, digest)) = container.zip(digest)
        && !text(&container["image"]).contains('@')
    {
        container["image"] = format!("{}@{digest}", text(&container["image"])).into();
    }
}

pub(crate) fn replace_template(deployment: &mut Value, template: Value) {
    pause::resume(deployment);
    record_complete_release(deployment);
    let spec = &mut deployment["spec"];
    let had_claims = has_claims(&spec["template"]["spec"]);
    spec["template"] = template;
    update_strategy(spec, had_claims);
}

/// Two releases must not write to a volume at the same time.
fn update_strategy(spec: &mut Value, had_claims: bool) {
    match (had_claims, has_claims(&spec["template"]["spec"])) {
        (false, true) => spec["strategy"] = json!({"type": "Recreate"}),
        (true, false) => spec["strategy"] = rolling_update(),
        _ => {}
    }
}

/// The condition stays while the cluster sleeps.
pub(crate) fn has_finished_rollout(deployment: &Value) -> bool {
    let mut conditions = elements(&deployment["status"]["conditions"]).iter();
    is_observed(deployment) && conditions.any(|condition| condition["reason"] == "NewReplicaSetAvailable")
}

/// Call this before the release is replaced.
fn record_complete_release(deployment: &mut Value) {
    if has_finished_rollout(deployment) {
        let current = deployed_at(deployment);
        let mut releases = complete_releases(deployment);
        releases.retain(|release| *release != current);
        releases.insert(0, current);
        releases.truncate(MAX_COMPLETE_RELEASES);
        deployment["metadata"]["annotations"][COMPLETE_RELEASES_ANNOTATION] = releases.join(",").into();
    }
}

pub(crate) fn complete_releases(deployment: &Value) -> Vec<&str> {
    let list = text(&deployment["metadata"]["annotations"][COMPLETE_RELEASES_ANNOTATION]);
    list.split_terminator(',').take(MAX_COMPLETE_RELEASES).collect()
}

pub(crate) fn is_observed(deployment: &Value) -> bool {
    deployment["status"]["observedGeneration"].as_i64() >= deployment["metadata"]["generation"].as_i64()
}

/// Identifies the release of a Deployment or a ReplicaSet.
pub(crate) fn deployed_at(workload: &Value) -> &str {
    template_deployed_at(&workload["spec"]["template"])
}

/// Like [`deployed_at`], for a Pod template or a Pod.
pub(crate) fn template_deployed_at(template: &Value) -> &str {
    text(&template["metadata"]["annotations"][DEPLOYED_AT_ANNOTATION])
}

/// Returns the app's container, or its status, in a list of either. Returns null if it is missing.
pub(crate) fn find_container(list: &Value) -> &Value {
    elements(list).iter().find(|container| container["name"] == CONTAINER).unwrap_or(&Value::Null)
}

/// Gives the Service and the Ingress of an app what its URL needs.
pub(crate) fn add_url(service: &mut Value, ingress: &mut Value, settings: &Settings, cluster: &Cluster) {
    network::add_ingress_port(service, settings.project.is_some());
    edit_ingress(ingress, settings, cluster);
}

/// Returns the address for which an Ingress gets a rule.
pub(crate) fn address(cluster: &Cluster, name: &str, ingress: &Value) -> Option<Address> {
    Address::requested(cluster, ingress).or_else(|| Address::in_subdomain(cluster, name, ingress))
}

/// With a short name, an app gets no new host in the cluster's subdomain, which might need a certificate of its own.
fn edit_ingress(ingress: &mut Value, settings: &Settings, cluster: &Cluster) {
    if settings.is_front {
        set_annotation(ingress, FRONT_ANNOTATION, "true");
    }
    if let Some(label) = &settings.short_name {
        short_names::edit_ingress(ingress, cluster, label);
    }
    let address = address(cluster, &settings.name, ingress);
    let address = address.as_ref();
    let is_new = ingress["metadata"]["uid"].is_null();
    if is_new && address.is_some_and(|address| address.url.starts_with("https:")) {
        ingress["metadata"]["annotations"][REDIRECT_ANNOTATION] = "true".into();
    }
    let backend = json!({"service": {"name": settings.name, "port": {"name": PORT_NAME}}});
    let http = json!({"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]});
    let mut domains = settings.domains.clone();
    let mut former = String::new();
    if let Some(service) = &settings.service
        && !crate::cluster_settings::is_preview(cluster)
    {
        annotation(ingress, DECLARED_DOMAINS_ANNOTATION).clone_into(&mut former);
        set_annotation(ingress, DECLARED_DOMAINS_ANNOTATION, &service.domains.join(","));
        domains.extend(service.domains.iter().cloned());
    }
    let withdrawn: BTreeSet<&str> =
        former.split_terminator(',').filter(|host| !domains.iter().any(|domain| domain == host)).collect();
    edit_list(&mut ingress["spec"], "rules", |rules| {
        rules.retain(|rule| !withdrawn.contains(text(&rule["host"])));
        rules.retain(|rule| !settings.is_unset(text(&rule["host"])));
        rules.retain(|rule| !settings.is_unset(&crate::hosts::served_host(cluster, text(&rule["host"]))));
        for host in address.map(|address| &address.host).into_iter().chain(&domains) {
            if !rules.iter().any(|rule| rule["host"] == host.as_str()) {
                rules.push(json!({"host": host, "http": http}));
            }
        }
        // A rule without a host applies to every name of the cluster.
        if rules.is_empty() {
            rules.push(json!({"http": http}));
        }
    });
}

/// Keeps Kubernetes from expanding `$(NAME)` and `$$`.
pub(crate) fn escape(value: &str) -> String {
    if value.contains("$(") || value.contains("$$") { value.replace('$', "$$") } else { value.to_owned() }
}

/// Edits a list that may be absent, and removes it if it is empty afterwards.
pub(crate) fn edit_list(object: &mut Value, field: &str, edit: impl FnOnce(&mut Vec<Value>)) {
    let mut list = elements(&object[field]).to_vec();
    edit(&mut list);
    if list.is_empty() { remove(object, field) } else { object[field] = list.into() }
}

/// Replaces the element that has the same `key` field as `item`, or else appends `item`.
pub(crate) fn upsert(list: &mut Vec<Value>, key: &str, item: Value) {
    match list.iter_mut().find(|existing| existing[key] == item[key]) {
        Some(existing) => *existing = item,
        None => list.push(item),
    }
}

pub(crate) fn remove(object: &mut Value, field: &str) {
    if let Some(fields) = object.as_object_mut() {
        fields.remove(field);
    }
}

#[cfg(test)]
mod tests;
