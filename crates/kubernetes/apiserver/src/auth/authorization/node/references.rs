//! Finds the objects that a Pod references, which its node is allowed to read.

use serde_json::Value;

/// Whether a Pod references the named Secret, ConfigMap, ServiceAccount or PersistentVolumeClaim.
pub(super) fn references(pod: &Value, resource: &str, name: &str) -> bool {
    let spec = &pod["spec"];
    match resource {
        "serviceaccounts" => spec["serviceAccountName"] == name,
        "secrets" => {
            items(spec, "imagePullSecrets").any(|secret| secret["name"] == name)
                || items(spec, "volumes").any(|volume| {
                    volume["secret"]["secretName"] == name
                        || items(&volume["projected"], "sources").any(|source| source["secret"]["name"] == name)
                        || volume["csi"]["nodePublishSecretRef"]["name"] == name
                })
                || in_environment(spec, ["secretKeyRef", "secretRef"], name)
        }
        "configmaps" => {
            items(spec, "volumes").any(|volume| {
                volume["configMap"]["name"] == name
                    || items(&volume["projected"], "sources").any(|source| source["configMap"]["name"] == name)
            }) || in_environment(spec, ["configMapKeyRef", "configMapRef"], name)
        }
        "persistentvolumeclaims" => items(spec, "volumes").any(|volume| {
            volume["persistentVolumeClaim"]["claimName"] == name
                || volume.get("ephemeral").is_some_and(|_| is_ephemeral_claim(pod, volume, name))
        }),
        _ => false,
    }
}

/// Whether `claim` is the name generated for a Pod's generic ephemeral volume.
fn is_ephemeral_claim(pod: &Value, volume: &Value, claim: &str) -> bool {
    let string_or_empty = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    claim == format!("{}-{}", string_or_empty(&pod["metadata"]["name"]), string_or_empty(&volume["name"]))
}

fn in_environment(spec: &Value, [env_field, env_from_field]: [&str; 2], name: &str) -> bool {
    ["initContainers", "containers", "ephemeralContainers"].iter().any(|containers| {
        items(spec, containers).any(|container| {
            items(container, "env").any(|variable| variable["valueFrom"][env_field]["name"] == name)
                || items(container, "envFrom").any(|source| source[env_from_field]["name"] == name)
        })
    })
}

fn items<'a>(value: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> {
    value.get(field).and_then(Value::as_array).into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn finds_every_type_of_reference() {
        let table = [
            (json!({"serviceAccountName": "x"}), "serviceaccounts"),
            (json!({"imagePullSecrets": [{"name": "x"}]}), "secrets"),
            (json!({"volumes": [{"secret": {"secretName": "x"}}]}), "secrets"),
            (json!({"volumes": [{"projected": {"sources": [{"secret": {"name": "x"}}]}}]}), "secrets"),
            (json!({"volumes": [{"csi": {"nodePublishSecretRef": {"name": "x"}}}]}), "secrets"),
            (json!({"containers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "x"}}}]}]}), "secrets"),
            (json!({"initContainers": [{"envFrom": [{"secretRef": {"name": "x"}}]}]}), "secrets"),
            (json!({"volumes": [{"configMap": {"name": "x"}}]}), "configmaps"),
            (json!({"volumes": [{"projected": {"sources": [{"configMap": {"name": "x"}}]}}]}), "configmaps"),
            (json!({"containers": [{"env": [{"valueFrom": {"configMapKeyRef": {"name": "x"}}}]}]}), "configmaps"),
            (json!({"ephemeralContainers": [{"envFrom": [{"configMapRef": {"name": "x"}}]}]}), "configmaps"),
            (json!({"volumes": [{"persistentVolumeClaim": {"claimName": "x"}}]}), "persistentvolumeclaims"),
        ];
        for (spec, resource) in table {
            let pod = json!({"spec": spec});
            for kind in ["secrets", "configmaps", "serviceaccounts", "persistentvolumeclaims", "pods"] {
                assert_eq!(references(&pod, kind, "x"), kind == resource, "{spec} {kind}");
                assert!(!references(&pod, kind, "y"), "{spec} {kind}");
            }
        }
    }
    #[test]
    fn an_ephemeral_volume_references_its_generated_claim() {
        let pod =
            json!({"metadata": {"name": "p"}, "spec": {"volumes": [{"name": "v", "ephemeral": {}}, {"name": "w"}]}});
        for (claim, expected) in [("p-v", true), ("p-w", false), ("v", false), ("q-v", false)] {
            assert_eq!(references(&pod, "persistentvolumeclaims", claim), expected, "{claim}");
        }
    }
}
