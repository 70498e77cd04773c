//! Builds the objects of a deployment from its settings and its current objects.
//!
//! An existing object is edited rather than generated again, so that changes from kubectl or the console are kept.

mod volumes;

pub(crate) use volumes::{has_claims, keep_volumes, persistent_mounts, volume_warnings};

use crate::hosts::Address;
use crate::{Error, NAMESPACE, Settings, elements, short_names, text};
use api::Cluster;
use data_encoding::BASE64;
use jiff::Timestamp;
use node_api::volume::SEED_VOLUMES_ANNOTATION;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use volumes::{adopt_claim, claim_name, edit_claim, edit_volumes, replacement_claim};

pub(crate) const NAME_LABEL: &str = "app.kubernetes.io/name";
pub(crate) const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";
pub(crate) const MANAGER: &str = "socialweb-computer";
/// Changes the Pod template at each run, so that the Pods also get new secret values and a tag's new image.
pub(crate) const DEPLOYED_AT_ANNOTATION: &str = "socialweb.computer/deployed-at";
/// On a Deployment, lists the earlier releases whose rollouts have finished, newest first and separated by commas.
/// The first records of an app take their outcomes from it, and clients of version 0.1.4 read it.
const COMPLETE_RELEASES_ANNOTATION: &str = "socialweb.computer/complete-releases";
/// A Deployment keeps this many earlier releases by default.
const MAX_COMPLETE_RELEASES: usize = 10;
const REDIRECT_ANNOTATION: &str = "nginx.ingress.kubernetes.io/ssl-redirect";
pub(crate) const CONTAINER: &str = "app";
pub(crate) const PORT_NAME: &str = "http";
const PORT_VARIABLE: &str = "PORT";
const DEFAULT_VOLUME_MIB: u32 = 1024;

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
pub(crate) fn keys(settings: &Settings) -> Vec<(Kind, String)> {
    let mut keys = vec![(Kind::Secret, secret_name(settings))];
    keys.extend(settings.volumes.iter().map(|volume| (Kind::PersistentVolumeClaim, claim_name(settings, volume))));
    keys.extend([Kind::Deployment, Kind::Service, Kind::Ingress].map(|kind| (kind, settings.name.clone())));
    keys
}

/// Returns the desired objects. `current` holds those of [`keys`] that exist.
pub(crate) fn build(
    settings: &Settings,
    cluster: &Cluster,
    current: &Objects,
    now: Timestamp,
) -> Result<Objects, Error> {
    let mut remaining = settings.clone();
    remaining.volumes.retain(|volume| replacement_claim(settings, volume, current).is_none());
    let settings = &remaining;
    let mut desired = Objects::new();
    for key in keys(settings) {
        let (kind, name) = &key;
        let existing = current.get(&key);
        if *kind == Kind::Secret && settings.secrets.is_empty() && !existing.is_some_and(is_managed) {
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
            Kind::Deployment => edit_deployment(&mut object, settings, now)?,
            Kind::Service => {}
            Kind::Ingress => edit_ingress(&mut object, settings, cluster),
        }
        desired.insert(key, object);
    }
    Ok(desired)
}

/// Removes the fields that the server sets, and the secret values that `settings` does not contain.
pub(crate) fn to_manifest(mut object: Value, settings: &Settings) -> Value {
    remove(&mut object, "status");
    for field in ["creationTimestamp", "generation", "managedFields", "resourceVersion", "uid"] {
        remove(&mut object["metadata"], field);
    }
    if let Some(data) = object.get_mut("data").and_then(Value::as_object_mut) {
        data.retain(|key, _| settings.secrets.contains_key(key));
        // kubectl's record of the last apply contains the values too.
        remove(&mut object["metadata"], "annotations");
    }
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

pub(crate) fn check_editable<'a>(kind: Kind, name: &str, object: &'a Value) -> Result<&'a Value, Error> {
    let problem = if !is_managed(object) {
        "exists, and `deploy` did not create it; choose another name or another cluster"
    } else if !object["metadata"]["deletionTimestamp"].is_null() {
        "is being deleted; try again when it is gone"
    } else {
        return Ok(object);
    };
    Err(Error::Conflict(format!("{kind:?} {name:?} {problem}")))
}

fn new_object(kind: Kind, name: &str, settings: &Settings) -> Value {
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
                    "readinessProbe": readiness_probe(""),
                    "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}},
                }],
            }},
        }}),
        Kind::Service => {
            json!({"spec": {"selector": labels, "ports": [{"name": PORT_NAME, "port": 80, "targetPort": PORT_NAME}]}})
        }
        Kind::Ingress => json!({"spec": {}}),
    };
    object["apiVersion"] = kind.api_kind().api_version().into();
    object["kind"] = format!("{kind:?}").into();
    object["metadata"] = json!({"name": name, "namespace": NAMESPACE, "labels": labels});
    object
}

fn readiness_probe(health_path: &str) -> Value {
    if health_path.is_empty() {
        return json!({"tcpSocket": {"port": PORT_NAME}, "periodSeconds": 1});
    }
    json!({"httpGet": {"port": PORT_NAME, "path": health_path}, "periodSeconds": 1, "timeoutSeconds": 5})
}

fn rolling_update() -> Value {
    json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 0, "maxSurge": "25%"}})
}

fn secret_name(settings: &Settings) -> String {
    crate::secrets::shared_name(&settings.name)
}

/// Returns the keys of the secrets whose values a run replaces or removes.
pub(crate) fn changed_secrets(settings: &Settings, current: &Objects, desired: &Objects) -> Vec<String> {
    let key = (Kind::Secret, secret_name(settings));
    let Some((before, after)) = current.get(&key).zip(desired.get(&key)) else { return Vec::new() };
    let values = before["data"].as_object().into_iter().flatten();
    values.filter(|(name, value)| after["data"][name.as_str()] != **value).map(|(name, _)| name.clone()).collect()
}

fn edit_secret(secret: &mut Value, settings: &Settings) {
    if let Some(data) = secret.get_mut("data").and_then(Value::as_object_mut) {
        data.retain(|key, _| !settings.is_unset(key) && !settings.env.contains_key(key));
    }
    for (key, value) in &settings.secrets {
        secret["data"][key] = BASE64.encode(value.as_bytes()).into();
    }
}

fn edit_deployment(deployment: &mut Value, settings: &Settings, now: Timestamp) -> Result<(), Error> {
    record_complete_release(deployment);
    let spec = &mut deployment["spec"];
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
    edit_container(&mut pod["containers"][index], settings)?;
    let had_claims = has_claims(pod);
    edit_volumes(pod, index, settings);
    update_strategy(spec, had_claims);
    Ok(())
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

fn edit_container(container: &mut Value, settings: &Settings) -> Result<(), Error> {
    if settings.image.is_empty() && container["image"].is_null() {
        return Err(Error::Invalid(format!("the app {} does not exist yet, so it needs an image", settings.name)));
    }
    if !settings.image.is_empty() && container["image"] != settings.image.as_str() {
        container["image"] = settings.image.as_str().into();
        // The server's default depends on the tag.
        remove(container, "imagePullPolicy");
    }
    if let Some(command) = &settings.command {
        remove(container, "args");
        edit_list(container, "command", |words| *words = command.iter().map(|word| escape(word).into()).collect());
    }
    if let Some(memory_mib) = settings.memory_mib {
        for bound in ["requests", "limits"] {
            container["resources"][bound]["memory"] = format!("{memory_mib}Mi").into();
        }
    }
    if let Some(cpu_millis) = settings.cpu_millis {
        container["resources"]["requests"]["cpu"] = format!("{cpu_millis}m").into();
    }
    if let Some(path) = &settings.health_path {
        container["readinessProbe"] = readiness_probe(path);
    }
    edit_port(container, settings)?;
    edit_list(container, "env", |variables| {
        variables.retain(|variable| !settings.is_unset(text(&variable["name"])));
        for (name, value) in &settings.env {
            upsert(variables, "name", json!({"name": name, "value": escape(value)}));
        }
        for name in settings.secrets.keys() {
            let source = json!({"secretKeyRef": {"name": secret_name(settings), "key": name, "optional": true}});
            upsert(variables, "name", json!({"name": name, "valueFrom": source}));
        }
    });
    Ok(())
}

/// Sets the port. The variable `PORT` follows it, unless the user has changed or removed that variable.
fn edit_port(container: &mut Value, settings: &Settings) -> Result<(), Error> {
    let old_port = http_port(container);
    let port = match (settings.port, old_port) {
        (Some(port), _) => port,
        (None, Some(_)) => return Ok(()),
        (None, None) => settings.image_defaults.clone().unwrap_or_default().only_port()?,
    };
    edit_list(container, "ports", |ports| upsert(ports, "name", json!({"name": PORT_NAME, "containerPort": port})));
    edit_list(container, "env", |variables| {
        let variable = |port: u64| json!({"name": PORT_VARIABLE, "value": port.to_string()});
        if old_port.is_none_or(|old_port| variables.contains(&variable(old_port))) {
            upsert(variables, "name", variable(port.into()));
        }
    });
    Ok(())
}

pub(crate) fn http_port(container: &Value) -> Option<u64> {
    elements(&container["ports"]).iter().find(|port| port["name"] == PORT_NAME)?["containerPort"].as_u64()
}

/// Returns the address for which an Ingress gets a rule.
pub(crate) fn address(cluster: &Cluster, name: &str, ingress: &Value) -> Option<Address> {
    Address::requested(cluster, ingress).or_else(|| Address::of(cluster, name))
}

/// With a short name, an app gets no new host in the cluster's subdomain, which might need a certificate of its own.
fn edit_ingress(ingress: &mut Value, settings: &Settings, cluster: &Cluster) {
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
    edit_list(&mut ingress["spec"], "rules", |rules| {
        rules.retain(|rule| !settings.is_unset(text(&rule["host"])));
        for host in address.map(|address| &address.host).into_iter().chain(&settings.domains) {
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
fn escape(value: &str) -> String {
    if value.contains("$(") || value.contains("$$") { value.replace('$', "$$") } else { value.to_owned() }
}

/// Edits a list that may be absent, and removes it if it is empty afterwards.
fn edit_list(object: &mut Value, field: &str, edit: impl FnOnce(&mut Vec<Value>)) {
    let mut list = elements(&object[field]).to_vec();
    edit(&mut list);
    if list.is_empty() { remove(object, field) } else { object[field] = list.into() }
}

/// Replaces the element that has the same `key` field as `item`, or else appends `item`.
fn upsert(list: &mut Vec<Value>, key: &str, item: Value) {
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
