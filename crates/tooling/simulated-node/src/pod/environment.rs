//! Resolves a container's environment, and reads the ConfigMaps and Secrets that a Pod refers to.

use super::state::PodState;
use super::{items, text};
use crate::agent::Node;
use crate::container::Process;
use controller_runtime::ClientError;
use node_api::start_values::{self, Object, Usage};
use runtime::BoxError;
use serde_json::Value;
use std::collections::BTreeMap;

pub(super) type DataKind = start_values::Kind;

pub(super) async fn resolve(node: &Node, pod: &PodState, spec: &Value) -> Result<BTreeMap<String, String>, BoxError> {
    let mut variables = BTreeMap::from([("HOSTNAME".to_owned(), pod.hostname())]);
    for source in items(&spec["envFrom"]) {
        for (field, kind) in [("configMapRef", DataKind::ConfigMap), ("secretRef", DataKind::Secret)] {
            let Some(reference) = source.get(field) else { continue };
            for (key, value) in
                read_data(node, pod, kind, text(&reference["name"]), reference, Usage::Environment).await?
            {
                variables.insert(format!("{}{key}", text(&source["prefix"])), String::from_utf8(value)?);
            }
        }
    }
    for variable in items(&spec["env"]) {
        let value = match variable.get("valueFrom") {
            Some(source) => resolve_source(node, pod, source).await?,
            None => Some(unescape(&variable["value"])),
        };
        variables.extend(value.map(|value| (text(&variable["name"]).to_owned(), value)));
    }
    Ok(variables)
}

/// Replaces `$$` in a value or an argument. `$(NAME)` is not expanded.
pub(super) fn unescape(value: &Value) -> String {
    text(value).replace("$$", "$")
}

/// Returns the value of a word that refers to a variable with an argument.
pub(super) fn argument(process: &Process, word: &Value) -> Option<String> {
    process.environment.get(node_api::apps::argument_variable(text(word))?).cloned()
}

/// Returns `None` for an optional key that is absent.
async fn resolve_source(node: &Node, pod: &PodState, source: &Value) -> Result<Option<String>, BoxError> {
    for (field, kind) in [("configMapKeyRef", DataKind::ConfigMap), ("secretKeyRef", DataKind::Secret)] {
        let Some(reference) = source.get(field) else { continue };
        let key = text(&reference["key"]);
        return match read_data(node, pod, kind, text(&reference["name"]), reference, Usage::Environment)
            .await?
            .remove(key)
        {
            Some(value) => Ok(Some(String::from_utf8(value)?)),
            None if reference["optional"] == true => Ok(None),
            None => Err(format!("couldn't find key {key} in {}", reference["name"]).into()),
        };
    }
    downward_value(node, pod, source).map(Some)
}

/// Returns the value of a source with a `fieldRef`.
pub(super) fn downward_value(node: &Node, pod: &PodState, source: &Value) -> Result<String, BoxError> {
    match text(&source["fieldRef"]["fieldPath"]) {
        "metadata.name" => Ok(pod.name.clone()),
        "metadata.namespace" => Ok(pod.namespace.clone()),
        "metadata.uid" => Ok(pod.uid.clone()),
        "spec.nodeName" => Ok(node.options.name.clone()),
        "status.hostIP" => Ok(node.ip().to_string()),
        "status.podIP" => Ok(pod.ip.to_string()),
        _ => Err(node.guest.host.report_unsupported(&format!("the downward API source {source}")).into()),
    }
}

/// Returns the data of a ConfigMap or a Secret. It is empty if the object is absent and `reference` is optional.
pub(super) async fn read_data(
    node: &Node,
    pod: &PodState,
    kind: DataKind,
    name: &str,
    reference: &Value,
    usage: Usage,
) -> Result<BTreeMap<String, Vec<u8>>, BoxError> {
    let (singular, base64_field) = match kind {
        DataKind::ConfigMap => ("configmap", "binaryData"),
        DataKind::Secret => ("secret", "data"),
    };
    let not_found = || format!("{singular} {name:?} not found");
    let target = Object::new(kind, name).ok_or_else(not_found)?;
    let object = get_object(node, &target.kept_url(&pod.namespace, &pod.name)).await?;
    if object.is_null() && reference["optional"] != true {
        return Err(not_found().into());
    }
    for input in start_values::inputs(&pod.object()["spec"]) {
        if input.usage == usage && input.object == target {
            pod.start_digests.lock().insert(input.id(), input.digest(&object));
        }
    }
    let mut data = BTreeMap::new();
    for field in ["data", "binaryData"] {
        for (key, value) in object[field].as_object().into_iter().flatten() {
            let value = text(value).as_bytes();
            let value = if field == base64_field { data_encoding::BASE64.decode(value)? } else { value.to_vec() };
            data.insert(key.clone(), value);
        }
    }
    Ok(data)
}

/// Returns `null` if the object is absent.
async fn get_object(node: &Node, path: &str) -> Result<Value, ClientError> {
    match node.client.get_json(path).await {
        Err(error) if error.is_not_found() => Ok(Value::Null),
        result => result,
    }
}
