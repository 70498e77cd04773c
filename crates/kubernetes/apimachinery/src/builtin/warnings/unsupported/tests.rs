//! Walks upstream's schemas of `PodSpec` and `ServiceSpec`, so that no field is silently ignored.

use super::{CONTAINER, LOAD_BALANCER, POD, POD_OR_CONTAINER, SERVICE};
use crate::builtin::warnings;
use crate::definition::GroupResource;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

const SCHEMAS: &str = include_str!("../../../../tests/data/openapi-components.jsonl");
const SUPPORTED_FIELDS: &str = include_str!("../../../../tests/data/supported-fields.txt");
/// The walk stops at this type, because its fields belong to a PersistentVolumeClaim.
const CLAIM_TEMPLATE: &str = "io.k8s.api.core.v1.PersistentVolumeClaimTemplate";

fn warnings_for(resource: &str, spec: Value) -> Vec<String> {
    warnings(&GroupResource { group: String::new(), resource: resource.into() }, &json!({"spec": spec}), None)
}

/// Sets each field of a type in turn, and collects those that cause no warning as `Type.field`. `warnings_with` embeds
/// a value of the type in a whole object, and returns that object's warnings.
fn collect_silent_fields(
    schemas: &Map<String, Value>,
    type_name: &str,
    warnings_with: &dyn Fn(Value) -> Vec<String>,
    silent: &mut BTreeSet<String>,
) {
    for (field, schema) in schemas[type_name]["properties"].as_object().into_iter().flatten() {
        let with_field = |value: Value| {
            warnings_with(json!({field: if schema["type"] == "array" { json!([value]) } else { value }}))
        };
        if with_field(json!("example")).iter().any(|warning| warning.contains(&format!(".{field}: not supported"))) {
            continue;
        }
        silent.insert(format!("{}.{field}", type_name.rsplit('.').next().unwrap()));
        if let Some(child) =
            schema.get("items").unwrap_or(schema)["$ref"].as_str().filter(|child| *child != CLAIM_TEMPLATE)
        {
            collect_silent_fields(schemas, child, &with_field, silent);
        }
    }
}

#[test]
fn every_field_is_supported_or_causes_a_warning() {
    let schemas = SCHEMAS.lines().flat_map(|line| serde_json::from_str::<Map<_, _>>(line).unwrap()).collect();
    let mut silent = BTreeSet::new();
    collect_silent_fields(&schemas, "io.k8s.api.core.v1.PodSpec", &|spec| warnings_for("pods", spec), &mut silent);
    let load_balancer_warnings = |mut spec: Value| {
        spec["type"] = "LoadBalancer".into();
        warnings_for("services", spec)
    };
    collect_silent_fields(&schemas, "io.k8s.api.core.v1.ServiceSpec", &load_balancer_warnings, &mut silent);
    let mut supported = BTreeSet::new();
    for (type_name, fields) in
        SUPPORTED_FIELDS.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(": "))
    {
        supported.extend(fields.split(' ').map(|field| format!("{type_name}.{field}")));
    }
    let misclassified: Vec<_> = silent.symmetric_difference(&supported).collect();
    assert!(misclassified.is_empty(), "must either warn or be in supported-fields.txt: {misclassified:?}");
}

#[test]
fn the_compatibility_page_lists_every_warning() {
    let page = std::fs::read_to_string("../../../docs/reference/compatibility.md").unwrap();
    for unsupported in [POD, POD_OR_CONTAINER, CONTAINER, SERVICE, LOAD_BALANCER].into_iter().flatten() {
        let words: Vec<_> = unsupported.path.split(['.', '|']).chain(unsupported.values.iter().copied()).collect();
        assert!(page.lines().any(|row| words.iter().all(|word| row.contains(word))), "no row mentions {words:?}");
    }
}

#[test]
fn only_unsupported_values_cause_a_warning() {
    let pod = |host_users: bool, seccomp: &str, app_armor: &str| {
        let container = json!({"securityContext": {"seccompProfile": {"type": seccomp}, "seLinuxOptions": {}}});
        let security = json!({"appArmorProfile": {"type": app_armor}});
        warnings_for(
            "pods",
            json!({"hostUsers": host_users, "securityContext": security, "initContainers": [container]}),
        )
    };
    assert!(pod(true, "RuntimeDefault", "Unconfined").is_empty());
    assert_eq!(
        pod(false, "Localhost", "Localhost"),
        [
            "spec.hostUsers: false is not supported; the Pod will not start",
            "spec.securityContext.appArmorProfile.type: \"Localhost\" is not supported; the Pod will not start",
            "spec.initContainers[0].securityContext.seccompProfile.type: \"Localhost\" is not supported; the \
             Pod will not start",
        ]
    );
    assert_eq!(
        warnings_for("services", json!({"ports": [{"protocol": "UDP"}, {"protocol": "SCTP"}]})),
        ["spec.ports[1].protocol: \"SCTP\" is not supported; nodes carry only TCP and UDP"]
    );
    assert_eq!(
        warnings_for("services", json!({"type": "LoadBalancer", "ports": [{"protocol": "UDP"}]})),
        ["spec.ports[0].protocol: \"UDP\" is not supported; the built-in load balancer forwards only TCP"]
    );
}

#[test]
fn an_added_ephemeral_container_is_checked() {
    let containers = ["first", "second"].map(|name| json!({"name": name, "resources": {"claims": [{"name": "a"}]}}));
    let pod = |count: usize| json!({"spec": {"ephemeralContainers": containers[..count]}});
    let messages = warnings(&GroupResource { group: String::new(), resource: "pods".into() }, &pod(2), Some(&pod(1)));
    assert!(
        matches!(&messages[..], [only] if only.starts_with("spec.ephemeralContainers[1].resources.claims")),
        "{messages:?}"
    );
}
