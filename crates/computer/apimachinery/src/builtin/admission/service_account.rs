//! The ServiceAccount that a Pod runs as, and that account's token. Source: upstream's plugin `ServiceAccount`.

use super::append;
use crate::builtin::base::{DEFAULT_SERVICE_ACCOUNT, ROOT_CA_CONFIG_MAP};
use crate::builtin::value::{each, existing, is_empty, is_set, list, set, text};
use serde_json::{Value, json};

/// Where containers find the token of their ServiceAccount.
pub const TOKEN_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Annotation of a Pod that only mirrors what a node runs by itself.
pub(in crate::builtin) const MIRROR: &str = "kubernetes.io/config.mirror";
/// Lifetime of a token in seconds: an hour, told apart from an hour that somebody asked for.
const TOKEN_LIFETIME: i64 = 3607;
/// Letters and digits that are hard to mistake and spell no words.
const ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";

pub(super) fn is_mirror(pod: &Value) -> bool {
    is_set(&pod["metadata"]["annotations"], MIRROR)
}

/// The account that a Pod runs as.
pub(super) fn name(pod: &Value) -> &str {
    let name = text(&pod["spec"], "serviceAccountName");
    if name.is_empty() { DEFAULT_SERVICE_ACCOUNT } else { name }
}

/// Gives a new Pod its account, the account's pull secrets and its token.
///
/// The account `default` may be missing: its controller may not have come to a new namespace yet,
/// and it says nothing.
pub(super) fn complete(pod: &mut Value, account: Option<&Value>) -> Result<(), String> {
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

/// A Pod's own word counts before its account's; a token is wanted unless one of them says no.
fn wants_token(spec: &Value, service_account: Option<&Value>) -> bool {
    let says = |of: &Value| of.get("automountServiceAccountToken").and_then(Value::as_bool);
    says(spec).or_else(|| service_account.and_then(says)).unwrap_or(true)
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

/// Five characters that follow from a uid.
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
