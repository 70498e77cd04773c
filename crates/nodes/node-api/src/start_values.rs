//! Identifies the values of ConfigMaps and Secrets that a container may read only at its start: its variables and its
//! files. A sleep must not change them.
//!
//! A node remembers their digests, and reports them only through its [tunnel](crate::tunnel). Pod specs and objects are
//! JSON as the API serves it. An absent object is `null`.

use ring::digest::{Context, SHA256};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// With the value `true`, this annotation of a Pod lets its replacement start with the current values after a sleep.
pub const RELOAD_ON_WAKE_ANNOTATION: &str = "socialweb.computer/reload-on-wake";

/// The query parameter with which a node names the Pod for which it gets an object. If a sleep has kept a copy for that
/// Pod, the server responds with the copy.
pub const KEPT_FOR_PARAMETER: &str = "keptFor";

/// Every Pod mounts this ConfigMap, which the server maintains.
pub const ROOT_CA: &str = "kube-root-ca.crt";

/// Controllers renew certificates, and programs reload them, so keys with these endings in a whole volume are no input.
const CERTIFICATE_ENDINGS: [&str; 3] = [".crt", ".key", ".pem"];

/// The [`Input::digest`] of the values with which a Pod's containers have last started, by [`Input::id`].
pub type Digests = BTreeMap<String, String>;

/// The kind of an [`Object`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A ConfigMap.
    ConfigMap,
    /// A Secret.
    Secret,
}

impl Kind {
    /// Returns the name of its resource in the API.
    pub fn resource(self) -> &'static str {
        match self {
            Self::ConfigMap => "configmaps",
            Self::Secret => "secrets",
        }
    }
}

/// A ConfigMap or Secret in a Pod's namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Object {
    /// Its kind.
    pub kind: Kind,
    /// Its name.
    pub name: String,
}

impl Object {
    /// Returns `None` if no object can have this name. The API does not validate the names in a Pod's volumes.
    pub fn new(kind: Kind, name: &str) -> Option<Self> {
        let is_valid = name.len() <= 253
            && name.starts_with(|character: char| character.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.');
        is_valid.then(|| Self { kind, name: name.to_owned() })
    }

    /// Identifies the object in its cluster.
    pub fn path(&self, namespace: &str) -> String {
        format!("{}/{namespace}/{}", self.kind.resource(), self.name)
    }

    /// Returns the API path of the copy that is kept for a Pod. Without a copy, it serves the current object.
    pub fn kept_url(&self, namespace: &str, pod: &str) -> String {
        format!("/api/v1/namespaces/{namespace}/{}/{}?{KEPT_FOR_PARAMETER}={pod}", self.kind.resource(), self.name)
    }
}

impl fmt::Display for Object {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?} {}", self.kind, self.name)
    }
}

/// How a container receives values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Usage {
    /// Through `env` or `envFrom`.
    Environment,
    /// Through a volume, or a `subPath` of one.
    Mount,
}

/// The keys of one object that one container reads at its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Input {
    /// The container's name.
    pub container: String,
    /// How the container receives the values.
    pub usage: Usage,
    /// The object that has the values.
    pub object: Object,
    keys: Keys,
}

/// Selects keys of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Keys {
    all: bool,
    all_but_certificates: bool,
    named: BTreeSet<String>,
}

impl Keys {
    fn contains(&self, key: &str) -> bool {
        self.all || self.named.contains(key) || (self.all_but_certificates && !is_certificate(key))
    }
}

impl Input {
    /// Identifies this input among those of its Pod.
    pub fn id(&self) -> String {
        let usage = match self.usage {
            Usage::Environment => "env",
            Usage::Mount => "mount",
        };
        format!("{}/{usage}/{}", self.container, self.object)
    }

    /// Hashes the selected keys of `content`, the whole object. Agents of other releases must get the same result.
    pub fn digest(&self, content: &Value) -> String {
        let fields: &[&str] = match self.usage {
            Usage::Environment => &["data"],
            Usage::Mount => &["data", "binaryData"],
        };
        let mut context = Context::new(&SHA256);
        for field in fields {
            let entries: BTreeMap<&String, &Value> = content[*field].as_object().into_iter().flatten().collect();
            for (key, value) in entries {
                if !self.keys.contains(key) {
                    continue;
                }
                for part in [*field, key.as_str(), text(value)] {
                    context.update(&(part.len() as u64).to_be_bytes());
                    context.update(part.as_bytes());
                }
            }
        }
        data_encoding::HEXLOWER.encode(context.finish().as_ref())
    }
}

/// Lists the inputs of the containers and init containers in a Pod's `spec`.
pub fn inputs(spec: &Value) -> Vec<Input> {
    let mut inputs = Vec::new();
    for container in items(&spec["initContainers"]).iter().chain(items(&spec["containers"])) {
        let mut selection = Selection::default();
        selection.add_environment(container);
        for mount in items(&container["volumeMounts"]) {
            if let Some(volume) = items(&spec["volumes"]).iter().find(|volume| volume["name"] == mount["name"]) {
                selection.add_mount(mount, volume);
            }
        }
        for ((usage, object), keys) in selection.0 {
            inputs.push(Input { container: text(&container["name"]).to_owned(), usage, object, keys });
        }
    }
    inputs
}

/// Lists the objects in the volumes of a Pod's `spec`.
pub fn objects_in_volumes(spec: &Value) -> Vec<Object> {
    items(&spec["volumes"]).iter().flat_map(volume_sources).map(|(object, _)| object).collect()
}

/// Whether the response for an [`Object::kept_url`] is a copy. Only a stored object has a resource version.
pub fn is_copy(content: &Value) -> bool {
    content.is_object() && content["metadata"]["resourceVersion"].is_null()
}

/// The keys that one container reads.
#[derive(Default)]
struct Selection(BTreeMap<(Usage, Object), Keys>);

impl Selection {
    /// `None` stands for all keys.
    fn add(&mut self, usage: Usage, object: Object, key: Option<&str>) {
        let keys = self.0.entry((usage, object)).or_default();
        if let Some(key) = key {
            keys.named.insert(key.to_owned());
        } else {
            keys.all = true;
        }
    }

    fn add_environment(&mut self, container: &Value) {
        for (kind, object_field, key_field) in
            [(Kind::ConfigMap, "configMapRef", "configMapKeyRef"), (Kind::Secret, "secretRef", "secretKeyRef")]
        {
            for source in items(&container["envFrom"]) {
                if let Some(object) = Object::new(kind, text(&source[object_field]["name"])) {
                    self.add(Usage::Environment, object, None);
                }
            }
            for variable in items(&container["env"]) {
                let selector = &variable["valueFrom"][key_field];
                if let Some(object) = Object::new(kind, text(&selector["name"])) {
                    self.add(Usage::Environment, object, Some(text(&selector["key"])));
                }
            }
        }
    }

    /// The node refreshes these files, but cannot tell whether the program reads them again.
    fn add_whole_volume(&mut self, volume: &Value) {
        for (object, source) in volume_sources(volume) {
            if object.kind == Kind::ConfigMap && object.name == ROOT_CA {
                continue;
            }
            let keys = self.0.entry((Usage::Mount, object)).or_default();
            let files = items(&source["items"]);
            keys.all_but_certificates |= files.is_empty();
            let named = files.iter().map(|file| text(&file["key"]));
            keys.named.extend(named.filter(|key| !is_certificate(key)).map(str::to_owned));
        }
    }

    fn add_mount(&mut self, mount: &Value, volume: &Value) {
        if text(&mount["subPath"]).is_empty() && text(&mount["subPathExpr"]).is_empty() {
            self.add_whole_volume(volume);
            return;
        }
        // It is empty for a `subPathExpr`, which can select any file.
        let sub_path = segments(text(&mount["subPath"]));
        for (object, source) in volume_sources(volume) {
            let files = items(&source["items"]);
            if files.is_empty() {
                self.add(Usage::Mount, object, sub_path.first().copied());
                continue;
            }
            for file in files.iter().filter(|file| segments(text(&file["path"])).starts_with(&sub_path)) {
                self.add(Usage::Mount, object.clone(), Some(text(&file["key"])));
            }
        }
    }
}

/// Returns the objects of a volume, each with the source that names it.
fn volume_sources(volume: &Value) -> Vec<(Object, &Value)> {
    let mut sources = Vec::new();
    for parent in items(&volume["projected"]["sources"]).iter().chain([volume]) {
        for (kind, field) in [(Kind::ConfigMap, "configMap"), (Kind::Secret, "secret")] {
            let source = &parent[field];
            let name = source.get("secretName").unwrap_or(&source["name"]);
            if let Some(object) = Object::new(kind, text(name)) {
                sources.push((object, source));
            }
        }
    }
    sources
}

fn is_certificate(key: &str) -> bool {
    CERTIFICATE_ENDINGS.iter().any(|ending| key.ends_with(ending))
}

/// Splits a path in a volume. `..data` is a link to the volume's files.
fn segments(path: &str) -> Vec<&str> {
    path.split('/').filter(|segment| !matches!(*segment, "" | "." | "..data")).collect()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn digests(container: &Value, content: &Value) -> Vec<String> {
        let files = json!([{"key": "a", "path": "dir/one"}, {"key": "b", "path": "dir2"}]);
        let spec = json!({"initContainers": [container], "volumes": [
            {"name": "all", "secret": {"secretName": "x"}},
            {"name": "some", "projected": {"sources": [{"configMap": {"name": "x", "items": files}}]}},
        ]});
        inputs(&spec).iter().map(|input| input.digest(content)).collect()
    }

    #[test]
    fn only_a_change_of_a_consumed_key_changes_a_digest() {
        let before = json!({"data": {"a": "1", "b": "2"}});
        let changes = [
            json!({"data": {"a": "9", "b": "2"}}),
            json!({"data": {"a": "1", "b": "9"}}),
            json!({"data": {"a": "1", "b": "2", "c": ""}}),
            json!({"data": {"a": "1", "b": "2"}, "binaryData": {"c": "AA=="}}),
            json!({"data": {"a": "1", "b": "2"}, "metadata": {"labels": {"a": "b"}}}),
            Value::Null,
        ];
        let variable = |key: &str| json!({"env": [{"valueFrom": {"secretKeyRef": {"name": "x", "key": key}}}]});
        let mount = |volume: &str, field: &str, path: &str| json!({"volumeMounts": [{"name": volume, field: path}]});
        for (container, expected) in [
            (variable("a"), [true, false, false, false, false, true]),
            (variable("c"), [false, false, true, false, false, false]),
            (json!({"envFrom": [{"configMapRef": {"name": "x"}}]}), [true, true, true, false, false, true]),
            (mount("all", "subPath", "b"), [false, true, false, false, false, true]),
            (mount("all", "subPath", "c"), [false, false, true, true, false, false]),
            (mount("all", "subPathExpr", "$(A)"), [true, true, true, true, false, true]),
            (mount("some", "subPath", "dir"), [true, false, false, false, false, true]),
            (mount("all", "subPath", ""), [true, true, true, true, false, true]),
            (mount("some", "subPath", ""), [true, true, false, false, false, true]),
        ] {
            let differs = changes.each_ref().map(|after| digests(&container, after) != digests(&container, &before));
            assert_eq!(differs, expected, "{container}");
        }
    }

    #[test]
    fn a_renewed_certificate_is_a_change_only_in_a_sub_path() {
        for (sub_path, expected) in [("", false), ("tls.crt", true)] {
            let container = json!({"volumeMounts": [{"name": "all", "subPath": sub_path}]});
            let digests_with = |certificate: &str| digests(&container, &json!({"data": {"tls.crt": certificate}}));
            assert_eq!(digests_with("old") != digests_with("new"), expected, "{sub_path}");
        }
    }

    #[test]
    fn the_id_and_the_digest_are_those_of_other_releases() {
        let spec = json!({"containers": [{"name": "main", "envFrom": [{"secretRef": {"name": "x"}}]}]});
        let input = inputs(&spec).remove(0);
        assert_eq!(input.id(), "main/env/Secret x");
        assert_eq!(
            input.digest(&json!({"data": {"a": "b"}})),
            "99c8c09579312e170fb0f8d31e7ec0baaaf1bcdf8c9bc1520fe04c7c9404cd83"
        );
    }

    #[test]
    fn a_name_that_would_change_a_path_is_no_object() {
        for name in ["", "..", "a/b", "a?b"] {
            assert_eq!(Object::new(Kind::Secret, name), None, "{name}");
        }
    }
}
