//! The secret values of an app.
//!
//! The Pods of a release read an immutable *release Secret*, `NAME-env-ID`. The *shared Secret*, `NAME-env`, has the values
//! of the release that works. Users edit it, and other workloads read it. A run changes it only once its release has
//! worked, or if no release has.

use crate::objects::{ARGUMENT_KEY_PREFIX, Kind, app_labels, is_managed};
use crate::releases::Record;
use crate::{NAMESPACE, elements, text};
use controller_runtime::{Client, ClientError, DeleteOptions};
use jiff::Timestamp;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

const ID_DIGITS: usize = 16;
/// Starts the key of a configuration file. Unlike a secret's value, its content belongs to the release.
pub(crate) const CONFIG_KEY_PREFIX: &str = ".config-";

/// The `data` of a Secret.
pub(crate) type Values = Map<String, Value>;

/// The shared Secret of an app, and the Secret of one of its releases.
#[derive(Default)]
pub(crate) struct Secrets {
    app: String,
    /// `None` if it is missing, or if it has another origin and the release reads no secret.
    pub(crate) shared: Option<Value>,
    /// The name and the values.
    release: Option<(String, Values)>,
}

impl Secrets {
    pub(crate) async fn read(client: &Client, app: &str, release: Option<&Record>) -> Result<Self, ClientError> {
        let shared = client.dynamic(Kind::Secret.api_kind()).get(NAMESPACE, &shared_name(app)).await?;
        // A Secret that the user has created again lacks the labels.
        let is_in_use = release.is_some_and(|record| !references(&record.template, app).is_empty());
        let shared = shared.filter(|secret| is_in_use || is_managed(secret));
        let mut secrets = Self { app: app.to_owned(), shared, release: None };
        if let Some(name) = release.and_then(|record| record.description.secret.as_ref()) {
            secrets.release = read_values(client, app, name).await?.map(|values| (name.clone(), values));
        }
        Ok(secrets)
    }

    /// The arguments of commands are those of the release, because a user who replaces the shared Secret omits them.
    pub(crate) fn shared_values(&self) -> Option<Values> {
        let mut values = values_of(self.shared.as_ref()?);
        if let Some(release) = self.release_values() {
            values.retain(|key, _| !key.starts_with(ARGUMENT_KEY_PREFIX));
            let arguments = release.iter().filter(|(key, _)| key.starts_with(ARGUMENT_KEY_PREFIX));
            values.extend(arguments.map(|(key, value)| (key.clone(), value.clone())));
        }
        Some(values)
    }

    pub(crate) fn release_values(&self) -> Option<&Values> {
        self.release.as_ref().map(|(_, values)| values)
    }

    /// The values from which a run starts. `release` is the one that was read.
    pub(crate) fn current_values(&self, release: Option<&Record>) -> Option<Values> {
        let Some(mut values) = self.shared_values() else { return self.release_values().cloned() };
        // The controller updates the shared Secret only after it has stored the record.
        if release.is_some_and(|record| record.object_name.is_none()) {
            values.extend(self.release_values().cloned().unwrap_or_default());
        }
        Some(values)
    }

    /// Returns the name of a release Secret with these values, which it creates if the one that was read differs.
    pub(crate) async fn store(&self, client: &Client, values: &Values) -> Result<String, ClientError> {
        if let Some((name, existing)) = &self.release
            && existing == values
        {
            return Ok(name.clone());
        }
        // A hash of the values would reveal them to those who may only read the Deployment.
        let name = format!("{}-{:0ID_DIGITS$x}", shared_name(&self.app), Timestamp::now().as_nanosecond());
        let mut secret = new_secret(&self.app, &name, values);
        secret["immutable"] = true.into();
        client.dynamic(Kind::Secret.api_kind()).create(NAMESPACE, &secret).await?;
        Ok(name)
    }

    /// Undoes [`Self::store`] if the write that names the Secret was refused. The controller deletes any that remain.
    pub(crate) async fn discard(&self, client: &Client, name: &str, error: &ClientError) {
        let is_refused = error.api().is_some_and(|error| error.code < 500);
        if is_refused && self.release.as_ref().is_none_or(|(existing, _)| existing != name) {
            let _ = client.dynamic(Kind::Secret.api_kind()).delete(NAMESPACE, name, &DeleteOptions::default()).await;
        }
    }

    /// Gives the `keys` of the shared Secret the entries of `values`. A missing Secret gets all of `values`.
    pub(crate) async fn update_shared(
        &self,
        client: &Client,
        keys: &[String],
        values: &Values,
    ) -> Result<(), ClientError> {
        let api = client.dynamic(Kind::Secret.api_kind());
        let name = shared_name(&self.app);
        let Some(shared) = &self.shared else {
            // A Secret of another origin stays as it is.
            if api.get_summary(NAMESPACE, &name).await?.is_none() {
                api.create(NAMESPACE, &new_secret(&self.app, &name, values)).await?;
            }
            return Ok(());
        };
        let updated = with_entries(values_of(shared), keys, values);
        if updated != values_of(shared) {
            let mut secret = shared.clone();
            secret["data"] = updated.into();
            api.update(NAMESPACE, &name, &secret).await?;
        }
        Ok(())
    }
}

/// Reads a release Secret. A record may name any Secret, so the name is checked.
pub(crate) async fn read_values(client: &Client, app: &str, name: &str) -> Result<Option<Values>, ClientError> {
    if !is_release_name(app, name) {
        return Ok(None);
    }
    let secret = client.dynamic(Kind::Secret.api_kind()).get(NAMESPACE, name).await?;
    Ok(secret.as_ref().map(values_of))
}

pub(crate) fn shared_name(app: &str) -> String {
    format!("{app}-env")
}

pub(crate) fn is_release_name(app: &str, name: &str) -> bool {
    let id = name.strip_prefix(app).and_then(|rest| rest.strip_prefix("-env-"));
    id.is_some_and(|id| id.len() == ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

pub(crate) fn values_of(secret: &Value) -> Values {
    secret["data"].as_object().cloned().unwrap_or_default()
}

pub(crate) fn new_secret(app: &str, name: &str, values: &Values) -> Value {
    let metadata = json!({"name": name, "namespace": NAMESPACE, "labels": app_labels(app)});
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": values})
}

/// Sets or removes the `keys`, so that they are as in `source`.
pub(crate) fn with_entries(mut values: Values, keys: &[String], source: &Values) -> Values {
    for key in keys {
        match source.get(key) {
            Some(value) => values.insert(key.clone(), value.clone()),
            None => values.remove(key),
        };
    }
    values
}

/// Returns the keys whose entries differ.
pub(crate) fn differing_keys(one: &Values, other: &Values) -> Vec<String> {
    let keys: BTreeSet<&String> = one.keys().chain(other.keys()).collect();
    keys.into_iter().filter(|key| one.get(*key) != other.get(*key)).cloned().collect()
}

/// Returns the Secret and the key of each variable and file of a template that reads one of the app's Secrets.
pub(crate) fn references<'a>(template: &'a Value, app: &str) -> Vec<(&'a str, &'a str)> {
    let pod = &template["spec"];
    let containers = elements(&pod["containers"]).iter().chain(elements(&pod["initContainers"]));
    let sources = containers.flat_map(|container| elements(&container["env"]));
    let sources = sources.map(|variable| &variable["valueFrom"]["secretKeyRef"]);
    let mut references: Vec<_> = sources.map(|source| (text(&source["name"]), text(&source["key"]))).collect();
    for source in elements(&pod["volumes"]).iter().map(|volume| &volume["secret"]).filter(|source| has_files(source)) {
        references
            .extend(elements(&source["items"]).iter().map(|item| (text(&source["secretName"]), text(&item["key"]))));
    }
    references.retain(|(name, _)| is_own(app, name));
    references
}

/// Whether a Secret volume has the files of a project's service. One that the user has added keeps its Secret.
fn has_files(source: &Value) -> bool {
    text(&source["items"][0]["key"]).starts_with('.')
}

/// Whether a template reads the shared Secret, as those of version 0.1.4 do.
pub(crate) fn reads_shared(template: &Value, app: &str) -> bool {
    let shared = shared_name(app);
    references(template, app).iter().any(|(name, _)| *name == shared)
}

/// Makes the variables read the shared Secret. Such a template is complete without the records.
pub(crate) fn refer_to_shared(template: &mut Value, app: &str) {
    edit_references(template, app, |source, name_field| {
        if is_release_name(app, text(&source[name_field])) {
            source[name_field] = shared_name(app).into();
            source["optional"] = true.into();
        }
    });
}

/// Makes the variables read a release Secret. A Pod does not start without the values that the release has.
pub(crate) fn refer_to_release(template: &mut Value, app: &str, secret: &str, values: &Values) {
    edit_references(template, app, |source, name_field| {
        source[name_field] = secret.into();
        source["optional"] = source["key"].as_str().is_some_and(|key| !values.contains_key(key)).into();
    });
}

fn is_own(app: &str, name: &str) -> bool {
    name == shared_name(app) || is_release_name(app, name)
}

/// Calls `edit` with each reference to one of the app's Secrets, and its field that has the Secret's name.
fn edit_references(template: &mut Value, app: &str, edit: impl Fn(&mut Value, &str)) {
    for volume in template.pointer_mut("/spec/volumes").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(source) = volume.get_mut("secret")
            && has_files(source)
            && is_own(app, text(&source["secretName"]))
        {
            edit(source, "secretName");
        }
    }
    for list in ["/spec/containers", "/spec/initContainers"] {
        for container in template.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            for variable in container.get_mut("env").and_then(Value::as_array_mut).into_iter().flatten() {
                if let Some(source) = variable.pointer_mut("/valueFrom/secretKeyRef")
                    && is_own(app, text(&source["name"]))
                {
                    edit(source, "name");
                }
            }
        }
    }
}
