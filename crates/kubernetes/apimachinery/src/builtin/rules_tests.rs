//! Tests of the built-in kinds' defaulting, preparation, validation and table columns.

mod access;
mod cluster;
mod core;
mod extension;
mod nested_fields;
mod services;
mod versions;
mod workloads;

use super::groups::batch::job::{CONTROLLER_UID_LABEL, JOB_NAME_LABEL};
use super::printer_tests::{cells, table_row};
use super::*;
use crate::definition::ResourceDefinition;
use serde_json::{Value, json};

const UID: &str = "00000000-0000-4000-8000-000000000000";

/// Looks up a kind by name, with an optional API version: `events.k8s.io/v1 Event`.
fn definition(kind: &str) -> &'static ResourceDefinition {
    let (version, kind) = kind.split_once(' ').unwrap_or(("", kind));
    let mut candidates = all().iter().filter(|definition| definition.gvk.kind == kind);
    candidates.find(|definition| version.is_empty() || definition.gvk.api_version() == version).unwrap()
}

/// Runs the write hooks and returns the resulting object and error messages.
fn run_write_hooks(kind: &str, mut object: Value, old: Option<&Value>) -> (Value, Vec<String>) {
    let definition = definition(kind);
    object["apiVersion"] = definition.gvk.api_version().into();
    object["kind"] = definition.gvk.kind.as_str().into();
    let metadata = object["metadata"].as_object_mut().unwrap();
    metadata.insert("uid".into(), UID.into());
    metadata.entry("namespace").or_insert("n".into());
    definition.schema.apply_defaults(&mut object);
    if let Some(default) = definition.rules.default {
        default(&mut object);
    }
    if let Some(prepare) = definition.rules.prepare {
        prepare(&mut object, old);
    }
    let mut errors = definition.rules.validate.map(|validate| validate(&object, old)).unwrap_or_default();
    for error in definition.schema.validate(&object) {
        if !errors.iter().any(|known| known.field == error.field) {
            errors.push(error);
        }
    }
    (object, errors.iter().map(ToString::to_string).collect())
}

fn assert_valid(kind: &str, object: Value, old: Option<&Value>) -> Value {
    let (stored, errors) = run_write_hooks(kind, object, old);
    assert!(errors.is_empty(), "{kind}: {errors:?}");
    stored
}

fn errors_for(kind: &str, object: Value, old: Option<&Value>) -> Vec<String> {
    run_write_hooks(kind, object, old).1
}

fn pod_template(restart_policy: Option<&str>) -> Value {
    let mut spec = json!({"containers": [{"name": "c", "image": "i"}]});
    if let Some(policy) = restart_policy {
        spec["restartPolicy"] = policy.into();
    }
    json!({"metadata": {"labels": {"app": "a"}}, "spec": spec})
}

fn workload() -> Value {
    json!({
        "metadata": {"name": "w"},
        "spec": {"selector": {"matchLabels": {"app": "a"}}, "template": pod_template(None)},
    })
}

/// Sets one field of the spec.
fn with_spec(mut object: Value, key: &str, value: Value) -> Value {
    object["spec"][key] = value;
    object
}

#[test]
fn workloads_get_defaults_and_keep_their_selector() {
    for (kind, status) in [
        ("Deployment", json!({})),
        ("ReplicaSet", json!({"replicas": 0})),
        (
            "DaemonSet",
            json!({
                "currentNumberScheduled": 0, "desiredNumberScheduled": 0, "numberMisscheduled": 0, "numberReady": 0,
            }),
        ),
    ] {
        let mut written = workload();
        written["status"] = json!({"observedGeneration": 7});
        let stored = assert_valid(kind, written, None);
        assert_eq!(stored["status"], status, "{kind}: create resets the status");
        assert_eq!(stored["spec"]["template"]["spec"]["restartPolicy"], "Always");
        assert!(
            stored["spec"]["template"]["spec"].get("tolerations").is_none(),
            "{kind}: only Pods get default tolerations"
        );
        assert_eq!(
            assert_valid(kind, stored.clone(), Some(&stored)),
            stored,
            "{kind}: writing it again changes nothing"
        );
        let mut changed_selector = workload();
        changed_selector["spec"]["selector"] = json!({"matchLabels": {"app": "b"}});
        changed_selector["spec"]["template"]["metadata"]["labels"]["app"] = "b".into();
        assert!(errors_for(kind, changed_selector, Some(&stored))[0].ends_with("field is immutable"), "{kind}");
    }
    let deployment = assert_valid("Deployment", workload(), None);
    let rolling = json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": "25%"}});
    assert_eq!(deployment["spec"]["strategy"], rolling);
    assert_eq!(deployment["spec"]["replicas"], 1);
    assert_eq!(deployment["spec"]["revisionHistoryLimit"], 10);
    let rolling = json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}});
    let daemon_set = assert_valid("DaemonSet", workload(), None);
    assert_eq!(daemon_set["spec"]["updateStrategy"], rolling);

    let generation =
        |daemon_set: &Value| daemon_set["metadata"]["annotations"]["deprecated.daemonset.template.generation"].clone();
    assert_eq!(generation(&daemon_set), "1");
    let mut updated = daemon_set.clone();
    updated["metadata"]["annotations"] = json!({"a": "b"});
    assert_eq!(
        generation(&assert_valid("DaemonSet", updated.clone(), Some(&daemon_set))),
        "1",
        "the annotation cannot be removed"
    );
    updated["spec"]["template"]["spec"]["containers"][0]["image"] = "other".into();
    assert_eq!(generation(&assert_valid("DaemonSet", updated, Some(&daemon_set))), "2");
}

#[test]
fn workload_errors_match_upstream() {
    let zero_surge_and_unavailable = json!({"rollingUpdate": {"maxSurge": 0, "maxUnavailable": "0%"}});
    for (kind, object, expected) in [
        (
            "Deployment",
            with_spec(workload(), "selector", json!({"matchLabels": {"app": "b"}})),
            "spec.template.metadata.labels: Invalid value: {\"app\":\"a\"}: `selector` does not match template `labels`",
        ),
        (
            "ReplicaSet",
            with_spec(workload(), "selector", json!({})),
            "spec.selector: Invalid value: {}: empty selector is invalid for replicaset",
        ),
        (
            "Deployment",
            with_spec(workload(), "replicas", json!(-1)),
            "spec.replicas: Invalid value: -1: must be greater than or equal to 0",
        ),
        (
            "DaemonSet",
            with_spec(workload(), "template", pod_template(Some("Never"))),
            "spec.template.spec.restartPolicy: Unsupported value: \"Never\": supported values: \"Always\"",
        ),
        (
            "Deployment",
            with_spec(workload(), "strategy", zero_surge_and_unavailable),
            "spec.strategy.rollingUpdate.maxUnavailable: Invalid value: \"0%\": may not be 0 when `maxSurge` is 0",
        ),
    ] {
        assert_eq!(errors_for(kind, object, None), [expected], "{kind}");
    }
}

#[test]
fn jobs_find_their_pods_by_generated_labels() {
    let job = json!({"metadata": {"name": "j"}, "spec": {"template": pod_template(Some("Never"))}});
    let stored = assert_valid("Job", job, None);
    let spec = &stored["spec"];
    assert_eq!(spec["selector"], json!({"matchLabels": {CONTROLLER_UID_LABEL: UID}}));
    let labels = json!({
        "app": "a", "controller-uid": UID, "job-name": "j", CONTROLLER_UID_LABEL: UID, JOB_NAME_LABEL: "j",
    });
    assert_eq!(spec["template"]["metadata"]["labels"], labels);
    assert_eq!(stored["metadata"]["labels"], labels, "a Job without labels takes its template's");
    assert_eq!((&spec["completions"], &spec["parallelism"], &spec["backoffLimit"]), (&json!(1), &json!(1), &json!(6)));
    assert_eq!(assert_valid("Job", stored.clone(), Some(&stored)), stored);

    let unlabelled = json!({
        "metadata": {"name": "j"},
        "spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}},
    });
    let stored = assert_valid("Job", unlabelled, None);
    assert_eq!(stored["metadata"]["labels"][JOB_NAME_LABEL], "j");
    let mut changed_image = stored.clone();
    changed_image["spec"]["template"]["spec"]["containers"][0]["image"] = "other".into();
    assert!(errors_for("Job", changed_image, Some(&stored))[0].ends_with("field is immutable"));
    let errors = errors_for("Job", with_spec(stored.clone(), "completions", json!(2)), Some(&stored));
    assert_eq!(errors, ["spec.completions: Invalid value: 2: field is immutable"]);
    assert_valid("Job", with_spec(stored.clone(), "parallelism", json!(2)), Some(&stored));
    assert_valid("Job", with_spec(stored.clone(), "suspend", json!(true)), Some(&stored));
}

#[test]
fn jobs_reject_restart_policy_always() {
    let job = json!({"metadata": {"name": "j"}, "spec": {"template": pod_template(None)}});
    let expected =
        "spec.template.spec.restartPolicy: Unsupported value: \"Always\": supported values: \"OnFailure\", \"Never\"";
    assert_eq!(errors_for("Job", job, None), [expected]);
}

#[test]
fn namespaces_have_their_label_and_finalizer() {
    let stored =
        assert_valid("Namespace", json!({"metadata": {"name": "n"}, "status": {"phase": "Terminating"}}), None);
    assert_eq!(stored["metadata"]["labels"], json!({NAMESPACE_NAME_LABEL: "n"}));
    assert_eq!(stored["spec"]["finalizers"], json!([NAMESPACE_FINALIZER]));
    assert_eq!(stored["status"], json!({"phase": "Active"}));
    // An update that omits the spec keeps the finalizer.
    let updated = assert_valid("Namespace", json!({"metadata": {"name": "n"}}), Some(&stored));
    assert_eq!(updated["spec"], stored["spec"]);
}

#[test]
fn nodes_keep_initial_status_and_pod_cidr() {
    let node = json!({
        "metadata": {"name": "n"}, "spec": {"podCIDR": "10.244.1.0/24"},
        "status": {"capacity": {"cpu": "1", "memory": "524288Ki"}},
    });
    let stored = assert_valid("Node", node, None);
    assert_eq!(stored["spec"]["podCIDRs"], json!(["10.244.1.0/24"]));
    assert_eq!(stored["status"]["allocatable"], json!({"cpu": "1", "memory": "512Mi"}));
    let mut changed_cidr = stored.clone();
    changed_cidr["spec"] = json!({"podCIDR": "10.244.2.0/24"});
    assert!(errors_for("Node", changed_cidr, Some(&stored))[0].starts_with("spec.podCIDRs: Forbidden"));
    let duplicate_taints = json!([{"key": "k", "effect": "NoSchedule"}, {"key": "k", "effect": "NoSchedule"}]);
    assert!(
        errors_for("Node", with_spec(stored.clone(), "taints", duplicate_taints), Some(&stored))[0]
            .contains("Duplicate value")
    );
    let unknown_effect = json!([{"key": "k", "effect": "Sometimes"}]);
    assert!(
        errors_for("Node", with_spec(stored.clone(), "taints", unknown_effect), Some(&stored))[0]
            .contains("Unsupported value")
    );
}

#[test]
fn validates_config_maps_and_secrets() {
    for (kind, object, expected) in [
        ("ConfigMap", json!({"data": {"a b": ""}}), "data[a b]: Invalid value: \"a b\""),
        ("ConfigMap", json!({"data": {"a": ""}, "binaryData": {"a": ""}}), "data[a]: Invalid value: \"a\": duplicate"),
        (
            "ConfigMap",
            json!({"data": {"a": "x".repeat(1024 * 1024 + 1)}}),
            "[]: Too long: may not be more than 1048576",
        ),
        ("Secret", json!({"type": "kubernetes.io/tls", "data": {}}), "data[tls.crt]: Required value"),
    ] {
        let mut object = object;
        object["metadata"] = json!({"name": "c"});
        let errors = errors_for(kind, object, None);
        assert!(errors[0].starts_with(expected), "{errors:?}");
    }
    let secret = assert_valid("Secret", json!({"metadata": {"name": "s"}, "stringData": {"a": "b"}}), None);
    assert_eq!((&secret["type"], &secret["data"]), (&json!("Opaque"), &json!({"a": "Yg=="})));
    assert!(secret.get("stringData").is_none());
}
