//! Makes a server's secrets engines, policies and auth methods match an [`OpenBaoServerSpec`].

use crate::Error;
use crate::client::Client;
use crate::error::optional;
use crate::kinds::{Mount, OpenBaoServerSpec, Policy, Setting};
use serde_json::{Map, Value, json};
use std::collections::HashMap;

/// The KV v2 engine for this program's secrets, in a server that it runs.
pub(crate) const KV_MOUNT: &str = "socialweb";
/// The transit engine that wraps the store's key, in a server that this program runs.
pub(crate) const TRANSIT_MOUNT: &str = "socialweb-transit";
pub(crate) const TRANSIT_KEY: &str = "store";

/// Failures, each with the API path that it concerns.
pub(crate) type Failures = Vec<(String, Error)>;

/// The location of one type of mount in OpenBao's API.
#[derive(Clone, Copy)]
struct Table {
    /// The path that lists and creates the mounts.
    path: &'static str,
    /// The prefix of the mounts' own paths.
    prefix: &'static str,
}

const ENGINES: Table = Table { path: "sys/mounts", prefix: "" };
const AUTH_METHODS: Table = Table { path: "sys/auth", prefix: "auth/" };

/// Returns the engines that this program needs.
pub(crate) fn builtin() -> OpenBaoServerSpec {
    let mount = |path: &str, type_: &str, setting: String, data: Map<String, Value>| Mount {
        path: path.to_owned(),
        type_: type_.to_owned(),
        description: "Managed by socialweb-computer".to_owned(),
        settings: vec![Setting { path: setting, data }],
        ..Mount::default()
    };
    let mounts = vec![
        mount(KV_MOUNT, "kv-v2", "config".to_owned(), Map::from_iter([("max_versions".to_owned(), 1.into())])),
        mount(TRANSIT_MOUNT, "transit", format!("keys/{TRANSIT_KEY}"), Map::new()),
    ];
    OpenBaoServerSpec { mounts, ..OpenBaoServerSpec::default() }
}

/// Applies specs, and writes only the items that differ.
#[derive(Default)]
pub(crate) struct Synchronizer {
    /// For each setting, the data that was written and the response to a read directly afterwards. The two cannot be
    /// compared with each other, because OpenBao normalizes values: it returns `1h` as `3600`.
    written: HashMap<String, (Value, Value)>,
}

impl Synchronizer {
    /// Creates and corrects the declared items. The failure of one item does not affect the others.
    pub(crate) async fn apply(&mut self, client: &Client, spec: &OpenBaoServerSpec) -> Failures {
        let mut failures = Failures::new();
        for policy in &spec.policies {
            failures.extend(apply_policy(client, policy).await.err().map(|error| (policy_path(policy), error)));
        }
        for (table, mounts) in [(ENGINES, &spec.mounts), (AUTH_METHODS, &spec.auth_methods)] {
            match client.read(table.path).await {
                Ok(existing) => {
                    for mount in mounts {
                        let current = &existing[format!("{}/", mount.path)];
                        self.apply_mount(client, table, mount, current, &mut failures).await;
                    }
                }
                Err(error) => failures.push((table.path.to_owned(), error)),
            }
        }
        let declared = managed_paths(spec);
        self.written.retain(|path, _| declared.contains(path));
        failures
    }

    async fn apply_mount(
        &mut self,
        client: &Client,
        table: Table,
        mount: &Mount,
        current: &Value,
        failures: &mut Failures,
    ) {
        let path = format!("{}/{}", table.path, mount.path);
        let enable = async {
            if let Some((suffix, body)) = plan_mount(mount, current)? {
                client.write(&format!("{path}{suffix}"), &body).await?;
            }
            ensure_root_ca(client, mount).await
        };
        if let Err(error) = enable.await {
            return failures.push((path, error));
        }
        for setting in &mount.settings {
            let path = setting_path(table, mount, setting);
            if let Err(error) = self.apply_setting(client, &path, setting).await {
                failures.push((path, error));
            }
        }
    }

    async fn apply_setting(&mut self, client: &Client, path: &str, setting: &Setting) -> Result<(), Error> {
        let data = Value::Object(setting.data.clone());
        let current = match optional(client.read(path).await) {
            Err(error) if error.has_status(405) => {
                return Err(Error::Invalid(
                    "this path is an action, not a setting; run it with `bao write`".to_owned(),
                ));
            }
            result => result?,
        };
        if self.begin_write(path, &data, current.as_ref()) {
            client.write(path, &data).await?;
            let response = client.read(path).await?;
            self.written.insert(path.to_owned(), (data, response));
        }
        Ok(())
    }

    /// Returns whether a setting that reads as `current` must be written. If so, it forgets the last write, because the
    /// next one may be applied although it fails, and a read does not show every parameter.
    fn begin_write(&mut self, path: &str, data: &Value, current: Option<&Value>) -> bool {
        let is_unchanged = |(written, response): &(Value, Value)| written == data && Some(response) == current;
        if self.written.get(path).is_some_and(is_unchanged) {
            return false;
        }
        self.written.remove(path);
        true
    }
}

/// Returns the request that creates or tunes a mount, as a suffix of its path and a body. `current` is its entry in the
/// mount table, or null.
fn plan_mount(mount: &Mount, current: &Value) -> Result<Option<(&'static str, Value)>, Error> {
    let (mut type_, mut options) = (mount.type_.as_str(), mount.options.clone());
    if type_ == "kv-v2" {
        type_ = "kv";
        options.insert("version".to_owned(), "2".to_owned());
    }
    let leases = [("default_lease_ttl", mount.default_lease_seconds), ("max_lease_ttl", mount.max_lease_seconds)];
    let mut config = Map::new();
    let mut matches = current["description"] == mount.description;
    for (name, seconds) in leases.into_iter().filter_map(|(name, seconds)| Some((name, seconds?))) {
        config.insert(name.to_owned(), format!("{seconds}s").into());
        matches &= current["config"][name] == seconds;
    }
    let Some(current_type) = current["type"].as_str() else {
        let body = json!({"type": type_, "description": mount.description, "options": options, "config": config});
        return Ok(Some(("", body)));
    };
    if current_type != type_ {
        let message = format!("it has the type {current_type}; disable it with `bao`, which deletes its data");
        return Err(Error::Invalid(message));
    }
    options.retain(|name, value| current["options"][name] != *value);
    if matches && options.is_empty() {
        return Ok(None);
    }
    config.insert("description".to_owned(), mount.description.as_str().into());
    config.extend((!options.is_empty()).then(|| ("options".to_owned(), json!(options))));
    Ok(Some(("/tune", config.into())))
}

async fn ensure_root_ca(client: &Client, mount: &Mount) -> Result<(), Error> {
    let issuers = format!("{}/issuers", mount.path);
    if mount.root_common_name.is_empty() || optional(client.list(&issuers).await)?.is_some() {
        return Ok(());
    }
    let ttl = mount.max_lease_seconds.map(|seconds| format!("{seconds}s"));
    let body = json!({"common_name": mount.root_common_name, "key_type": "ec", "ttl": ttl.unwrap_or_default()});
    client.write(&format!("{}/root/generate/internal", mount.path), &body).await.map(drop)
}

async fn apply_policy(client: &Client, policy: &Policy) -> Result<(), Error> {
    let path = policy_path(policy);
    if optional(client.read(&path).await)?.is_some_and(|current| current["policy"] == policy.rules) {
        return Ok(());
    }
    client.write(&path, &json!({"policy": policy.rules})).await.map(drop)
}

fn policy_path(policy: &Policy) -> String {
    format!("sys/policies/acl/{}", policy.name)
}

fn setting_path(table: Table, mount: &Mount, setting: &Setting) -> String {
    format!("{}{}/{}", table.prefix, mount.path, setting.path)
}

/// Returns the API paths that are deleted when they are no longer declared. Secrets engines are not among them.
pub(crate) fn managed_paths(spec: &OpenBaoServerSpec) -> Vec<String> {
    let mut paths: Vec<_> = spec.policies.iter().map(policy_path).collect();
    paths.extend(spec.auth_methods.iter().map(|method| format!("{}/{}", AUTH_METHODS.path, method.path)));
    for (table, mounts) in [(ENGINES, &spec.mounts), (AUTH_METHODS, &spec.auth_methods)] {
        for mount in mounts {
            paths.extend(mount.settings.iter().map(|setting| setting_path(table, mount, setting)));
        }
    }
    paths
}

/// Returns the paths in `previous` that `spec` no longer declares, except the settings of undeclared mounts.
fn obsolete_paths<'a>(previous: &'a [String], spec: &OpenBaoServerSpec) -> Vec<&'a String> {
    let declared = managed_paths(spec);
    let mut parents = vec!["sys/policies/acl/".to_owned(), format!("{}/", AUTH_METHODS.path)];
    for (table, mounts) in [(ENGINES, &spec.mounts), (AUTH_METHODS, &spec.auth_methods)] {
        parents.extend(mounts.iter().map(|mount| format!("{}{}/", table.prefix, mount.path)));
    }
    let has_parent = |path: &String| parents.iter().any(|parent| path.starts_with(parent));
    previous.iter().filter(|path| !declared.contains(path) && has_parent(path)).collect()
}

/// Deletes the items in `previous`, an earlier result of [`managed_paths`], that are no longer declared.
pub(crate) async fn prune(client: &Client, previous: &[String], spec: &OpenBaoServerSpec) -> Failures {
    let mut failures = Failures::new();
    for path in obsolete_paths(previous, spec) {
        match client.delete(path).await {
            // Some settings, such as `config`, cannot be deleted.
            Err(error) if !error.has_status(404) && !error.has_status(405) => failures.push((path.clone(), error)),
            _ => {}
        }
    }
    failures
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_is_created_or_tuned_but_never_replaced() {
        let mount = Mount { type_: "kv-v2".into(), max_lease_seconds: Some(60), ..Mount::default() };
        let (suffix, body) = plan_mount(&mount, &Value::Null).unwrap().unwrap();
        assert_eq!((suffix, &body["type"], &body["options"]), ("", &json!("kv"), &json!({"version": "2"})));
        let mut current =
            json!({"type": "kv", "description": "", "options": {"version": "2"}, "config": {"max_lease_ttl": 60}});
        assert_eq!(plan_mount(&mount, &current), Ok(None));
        current["config"]["max_lease_ttl"] = 1.into();
        let tune = json!({"description": "", "max_lease_ttl": "60s"});
        assert_eq!(plan_mount(&mount, &current), Ok(Some(("/tune", tune))));
        current["type"] = "pki".into();
        assert!(plan_mount(&mount, &current).unwrap_err().to_string().contains("has the type pki"));
    }

    #[test]
    fn a_setting_is_written_again_after_a_write_without_a_response() {
        let response = json!({"url": "https://db.test"});
        let data = |write_only: u32| json!({"url": "https://db.test", "write_only": write_only});
        let mut synchronizer = Synchronizer::default();
        synchronizer.written.insert("db/config".to_owned(), (data(1), response.clone()));
        assert!(!synchronizer.begin_write("db/config", &data(1), Some(&response)));
        assert!(synchronizer.begin_write("db/config", &data(2), Some(&response)));
        assert!(synchronizer.begin_write("db/config", &data(1), Some(&response)));
    }

    #[test]
    fn the_settings_of_a_removed_engine_are_kept() {
        let spec = serde_json::from_value(json!({
            "mounts": [{"path": "pki", "type": "pki", "settings": [{"path": "roles/kept"}]}],
        }));
        let previous = ["pki/roles/kept", "pki/roles/old", "transit/keys/a", "sys/auth/jwt", "auth/jwt/config"];
        assert_eq!(obsolete_paths(&previous.map(String::from), &spec.unwrap()), ["pki/roles/old", "sys/auth/jwt"]);
    }
}
