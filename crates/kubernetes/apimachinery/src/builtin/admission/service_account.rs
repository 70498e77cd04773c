//! Assigns a Pod's ServiceAccount and mounts its token. Source: upstream's plugin `ServiceAccount`.

use super::append_to_list;
use crate::builtin::base::{DEFAULT_SERVICE_ACCOUNT, ROOT_CA_CONFIG_MAP};
use crate::builtin::common::value::{
    is_empty, is_set, list_field, list_items_mut, object_field_mut, set_field, str_field,
};
use serde_json::{Value, json};

/// Where containers find the token of their ServiceAccount.
pub(crate) const TOKEN_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Annotation that marks the mirror of a static Pod.
pub(crate) const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
/// The extra 7 seconds distinguish this default from an explicit request for one hour.
const TOKEN_LIFETIME_SECONDS: i64 = 3607;
/// Letters and digits that are hard to mistake and spell no words.
const SUFFIX_ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";

pub(super) fn is_mirror(pod: &Value) -> bool {
    is_set(&pod["metadata"]["annotations"], MIRROR_ANNOTATION)
}

/// The account that a Pod runs as.
pub(super) fn account_name(pod: &Value) -> &str {
    let name = str_field(&pod["spec"], "serviceAccountName");
    if name.is_empty() { DEFAULT_SERVICE_ACCOUNT } else { name }
}

/// Sets a new Pod's ServiceAccount, image pull secrets and token volume.
///
/// The `default` account may be missing, because the controller may not have created it in a new namespace yet. It is
/// then treated as empty.
pub(super) fn mutate(pod: &mut Value, account: Option<&Value>) -> Result<(), String> {
    if is_mirror(pod) {
        return Ok(());
    }
    let name = account_name(pod).to_owned();
    if account.is_none() && name != DEFAULT_SERVICE_ACCOUNT {
        let namespace = str_field(&pod["metadata"], "namespace");
        return Err(format!("error looking up service account {namespace}/{name}: serviceaccount {name:?} not found"));
    }
    let suffix = name_suffix(str_field(&pod["metadata"], "uid"));
    let Some(spec) = object_field_mut(pod, "spec") else {
        return Ok(());
    };
    set_field(spec, "serviceAccountName", name.as_str());
    set_field(spec, "serviceAccount", name.as_str());
    if let Some(secrets) = account.map(|account| list_field(account, "imagePullSecrets"))
        && !secrets.is_empty()
        && is_empty(spec, "imagePullSecrets")
    {
        set_field(spec, "imagePullSecrets", secrets.to_vec());
    }
    if should_mount_token(spec, account) {
        mount_token(spec, &format!("kube-api-access-{suffix}"));
    }
    Ok(())
}

/// The Pod's setting overrides the ServiceAccount's. The default is true.
fn should_mount_token(spec: &Value, service_account: Option<&Value>) -> bool {
    let automount = |object: &Value| object.get("automountServiceAccountToken").and_then(Value::as_bool);
    automount(spec).or_else(|| service_account.and_then(automount)).unwrap_or(true)
}

fn mount_token(spec: &mut Value, volume_name: &str) {
    let mut mounted = false;
    for field in ["initContainers", "containers"] {
        for container in list_items_mut(spec, field) {
            if list_field(container, "volumeMounts").iter().any(|mount| str_field(mount, "mountPath") == TOKEN_PATH) {
                continue;
            }
            mounted = true;
            append_to_list(
                container,
                "volumeMounts",
                json!({"name": volume_name, "mountPath": TOKEN_PATH, "readOnly": true}),
            );
        }
    }
    if mounted && !list_field(spec, "volumes").iter().any(|existing| str_field(existing, "name") == volume_name) {
        append_to_list(spec, "volumes", token_volume(volume_name));
    }
}

fn token_volume(name: &str) -> Value {
    let namespace = json!({"apiVersion": "v1", "fieldPath": "metadata.namespace"});
    json!({
        "name": name,
        "projected": {
            "defaultMode": 0o644,
            "sources": [
                {"serviceAccountToken": {"expirationSeconds": TOKEN_LIFETIME_SECONDS, "path": "token"}},
                {"configMap": {"name": ROOT_CA_CONFIG_MAP, "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
                {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": namespace}]}},
            ],
        },
    })
}

/// Derives a five-character name suffix from a UID.
fn name_suffix(uid: &str) -> String {
    let digits: Vec<u32> = uid.chars().filter_map(|c| c.to_digit(16)).take(10).collect();
    digits
        .chunks(2)
        .map(|pair| {
            let byte = pair.iter().fold(0, |byte, digit| byte * 16 + digit);
            char::from(SUFFIX_ALPHABET[byte as usize % SUFFIX_ALPHABET.len()])
        })
        .collect()
}
