//! Assigns a Pod's ServiceAccount and mounts its token. Source: upstream's plugin `ServiceAccount`.

use super::append;
use crate::builtin::base::{DEFAULT_SERVICE_ACCOUNT, ROOT_CA_CONFIG_MAP};
use crate::builtin::common::value::{each, existing, is_empty, is_set, list, set, text};
use serde_json::{Value, json};

/// Where containers find the token of their ServiceAccount.
pub const TOKEN_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Annotation that marks the mirror of a static Pod.
pub(crate) const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
/// Token lifetime in seconds. The extra 7 distinguish it from an explicit request for one hour.
const TOKEN_LIFETIME: i64 = 3607;
/// Letters and digits that are hard to mistake and spell no words.
const ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";

pub(super) fn is_mirror(pod: &Value) -> bool {
    is_set(&pod["metadata"]["annotations"], MIRROR_ANNOTATION)
}

/// The account that a Pod runs as.
pub(super) fn name(pod: &Value) -> &str {
    let name = text(&pod["spec"], "serviceAccountName");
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
    let name = name(pod).to_owned();
    if account.is_none() && name != DEFAULT_SERVICE_ACCOUNT {
        let namespace = text(&pod["metadata"], "namespace");
        return Err(format!("error looking up service account {namespace}/{name}: serviceaccount {name:?} not found"));
    }
    let suffix = suffix(text(&pod["metadata"], "uid"));
    let Some(spec) = existing(pod, "spec") else {
        return Ok(());
    };
    set(spec, "serviceAccountName", name.as_str());
    set(spec, "serviceAccount", name.as_str());
    if let Some(secrets) = account.map(|account| list(account, "imagePullSecrets"))
        && !secrets.is_empty()
        && is_empty(spec, "imagePullSecrets")
    {
        set(spec, "imagePullSecrets", secrets.to_vec());
    }
    if wants_token(spec, account) {
        mount_token(spec, &format!("kube-api-access-{suffix}"));
    }
    Ok(())
}

/// The Pod's setting overrides the ServiceAccount's. The default is true.
fn wants_token(spec: &Value, service_account: Option<&Value>) -> bool {
    let automount = |object: &Value| object.get("automountServiceAccountToken").and_then(Value::as_bool);
    automount(spec).or_else(|| service_account.and_then(automount)).unwrap_or(true)
}

fn mount_token(spec: &mut Value, volume: &str) {
    let mut mounted = false;
    for containers in ["initContainers", "containers"] {
        for container in each(spec, containers) {
            if list(container, "volumeMounts").iter().any(|mount| text(mount, "mountPath") == TOKEN_PATH) {
                continue;
            }
            mounted = true;
            append(container, "volumeMounts", json!({"name": volume, "mountPath": TOKEN_PATH, "readOnly": true}));
        }
    }
    if mounted && !list(spec, "volumes").iter().any(|existing| text(existing, "name") == volume) {
        append(spec, "volumes", token_volume(volume));
    }
}

fn token_volume(name: &str) -> Value {
    let namespace = json!({"apiVersion": "v1", "fieldPath": "metadata.namespace"});
    json!({
        "name": name,
        "projected": {
            "defaultMode": 0o644,
            "sources": [
                {"serviceAccountToken": {"expirationSeconds": TOKEN_LIFETIME, "path": "token"}},
                {"configMap": {"name": ROOT_CA_CONFIG_MAP, "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
                {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": namespace}]}},
            ],
        },
    })
}

/// Derives a five-character name suffix from a UID.
fn suffix(uid: &str) -> String {
    let digits: Vec<u32> = uid.chars().filter_map(|c| c.to_digit(16)).take(10).collect();
    digits
        .chunks(2)
        .map(|pair| {
            let byte = pair.iter().fold(0, |byte, digit| byte * 16 + digit);
            char::from(ALPHABET[byte as usize % ALPHABET.len()])
        })
        .collect()
}
