//! Tests of PersistentVolume, PersistentVolumeClaim, ResourceQuota, LimitRange and ReplicationController.
//!
//! `assert_valid` and `errors_for` default and validate an object, and return the result or the error messages. Their
//! last argument is the stored object for an update, or `None` for a create.

use super::*;

fn claim() -> Value {
    json!({
        "metadata": {"name": "c"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1024Mi"}}},
    })
}

fn volume(spec: Value) -> Value {
    let mut volume = json!({
        "metadata": {"name": "v"}, "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}},
    });
    volume["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    volume
}

#[test]
fn new_claims_are_defaulted_and_pending() {
    let stored = assert_valid("PersistentVolumeClaim", claim(), None);
    assert_eq!(stored["status"], json!({"phase": "Pending"}));
    assert_eq!(stored["spec"]["volumeMode"], "Filesystem");
    assert_eq!(stored["spec"]["resources"]["requests"]["storage"], "1Gi");
    assert_eq!(assert_valid("PersistentVolumeClaim", stored.clone(), Some(&stored)), stored);
    let snapshot = json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "s"});
    for (written_field, synced_field) in [("dataSource", "dataSourceRef"), ("dataSourceRef", "dataSource")] {
        let stored = assert_valid("PersistentVolumeClaim", with_spec(claim(), written_field, snapshot.clone()), None);
        assert_eq!(stored["spec"][synced_field], snapshot, "{written_field}");
    }
    for ignored in [json!({"kind": "Pod", "name": "p"}), json!({"apiGroup": "a.b", "kind": "Backup", "name": "b"})] {
        let stored = assert_valid("PersistentVolumeClaim", with_spec(claim(), "dataSource", ignored), None);
        assert!(stored["spec"].get("dataSource").is_none() && stored["spec"].get("dataSourceRef").is_none());
    }
}

/// Claim templates get the same defaults as claims.
#[test]
fn stateful_set_claim_templates_are_defaulted() {
    let mut stateful_set = with_spec(workload(), "volumeClaimTemplates", json!([claim()]));
    let container = &mut stateful_set["spec"]["template"]["spec"]["containers"][0];
    container["volumeMounts"] = json!([{"name": "c", "mountPath": "/data"}]);
    let stored = assert_valid("StatefulSet", stateful_set, None);
    let template = &stored["spec"]["volumeClaimTemplates"][0];
    assert_eq!(
        (&template["kind"], &template["spec"]["volumeMode"]),
        (&"PersistentVolumeClaim".into(), &"Filesystem".into())
    );
}

#[test]
fn most_claim_fields_are_immutable() {
    let mut stored = assert_valid("PersistentVolumeClaim", claim(), None);
    let resized = |size: &str| json!({"requests": {"storage": size}});
    let immutable_error = "spec: Forbidden: spec is immutable after creation except resources.requests and volumeAttributesClassName for \
         bound claims";
    let grown = with_spec(stored.clone(), "resources", resized("2Gi"));
    assert_eq!(errors_for("PersistentVolumeClaim", grown, Some(&stored)), [immutable_error], "before it is bound");
    assert_valid("PersistentVolumeClaim", with_spec(stored.clone(), "storageClassName", json!("fast")), Some(&stored));
    stored["spec"]["volumeName"] = "v".into();
    stored["status"] = json!({"phase": "Bound", "capacity": {"storage": "1Gi"}});
    assert_valid("PersistentVolumeClaim", with_spec(stored.clone(), "resources", resized("2Gi")), Some(&stored));
    let shrunk = with_spec(stored.clone(), "resources", resized("1Mi"));
    assert_eq!(
        errors_for("PersistentVolumeClaim", shrunk, Some(&stored)),
        ["spec.resources.requests.storage: Forbidden: field can not be less than status.capacity"]
    );
    let rebound = with_spec(stored.clone(), "volumeName", json!("w"));
    assert_eq!(errors_for("PersistentVolumeClaim", rebound, Some(&stored)), [immutable_error]);
}

#[test]
fn claim_and_volume_errors_match_upstream() {
    let host_path = || json!({"hostPath": {"path": "/data"}});
    let volume_with = |mut spec: Value, field: &str, value: Value| {
        spec[field] = value;
        volume(spec)
    };
    for (kind, object, expected) in [
        (
            "PersistentVolumeClaim",
            with_spec(claim(), "accessModes", json!([])),
            "spec.accessModes: Required value: at least 1 access mode is required",
        ),
        (
            "PersistentVolumeClaim",
            with_spec(claim(), "accessModes", json!(["ReadWriteOnce", "ReadWriteOncePod"])),
            "spec.accessModes: Forbidden: may not use ReadWriteOncePod with other access modes",
        ),
        (
            "PersistentVolumeClaim",
            with_spec(claim(), "resources", json!({})),
            "spec.resources[storage]: Required value",
        ),
        (
            "PersistentVolumeClaim",
            with_spec(claim(), "resources", json!({"requests": {"storage": "0"}})),
            "spec.resources[storage]: Invalid value: \"0\": must be greater than zero",
        ),
        (
            "PersistentVolumeClaim",
            with_spec(claim(), "dataSourceRef", json!({"kind": "Pod", "name": "p"})),
            "spec.dataSource: Invalid value: \"Pod\": must be 'PersistentVolumeClaim' when referencing the default \
             apiGroup",
        ),
        ("PersistentVolume", volume(json!({})), "spec: Required value: must specify a volume type"),
        (
            "PersistentVolume",
            volume_with(host_path(), "nfs", json!({"server": "s", "path": "/"})),
            "spec.nfs: Forbidden: may not specify more than 1 volume type",
        ),
        ("PersistentVolume", volume_with(host_path(), "capacity", json!({})), "spec.capacity: Required value"),
        (
            "PersistentVolume",
            volume(json!({"local": {"path": "/data"}})),
            "spec.nodeAffinity: Required value: Local volume requires node affinity",
        ),
        (
            "PersistentVolume",
            volume_with(host_path(), "persistentVolumeReclaimPolicy", json!("Keep")),
            "spec.persistentVolumeReclaimPolicy: Unsupported value: \"Keep\": supported values: \"Delete\", \"Recycle\", \
             \"Retain\"",
        ),
    ] {
        assert_eq!(errors_for(kind, object, None).first().map(String::as_str), Some(expected), "{kind}");
    }
    let stored = assert_valid("PersistentVolume", volume(host_path()), None);
    assert_eq!(stored["spec"]["hostPath"]["type"], "");
    let changed_path = with_spec(stored.clone(), "hostPath", json!({"path": "/other"}));
    assert_eq!(
        errors_for("PersistentVolume", changed_path, Some(&stored)),
        ["spec.persistentvolumesource: Forbidden: spec.persistentvolumesource is immutable after creation"]
    );
}

#[test]
fn validates_quota_resources_and_scopes() {
    let quota = |spec: Value| json!({"metadata": {"name": "q"}, "spec": spec});
    let stored = assert_valid("ResourceQuota", quota(json!({"hard": {"cpu": "0.5", "example.com/gpu": "1"}})), None);
    assert_eq!(stored["spec"]["hard"]["cpu"], "500m");
    for (spec, expected) in [
        (
            json!({"hard": {"gpus": "1"}}),
            "spec.hard[gpus]: Invalid value: \"gpus\": must be a standard resource for quota",
        ),
        (json!({"hard": {"pods": "500m"}}), "spec.hard[pods]: Invalid value: \"500m\": must be an integer"),
        (json!({"hard": {"cpu": "-1"}}), "spec.hard[cpu]: Invalid value: \"-1\": must be greater than or equal to 0"),
        (
            json!({"hard": {"cpu": "1"}, "scopes": ["BestEffort"]}),
            "spec.scopes: Invalid value: [\"BestEffort\"]: unsupported scope applied to resource",
        ),
        (
            json!({"scopes": ["Terminating", "NotTerminating"]}),
            "spec.scopes: Invalid value: [\"Terminating\",\"NotTerminating\"]: conflicting scopes",
        ),
        (
            json!({"scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "operator": "In"}]}}),
            "spec.scopeSelector.matchExpressions.values: Required value: must be at least one value when `operator` is \
             'In' or 'NotIn' for scope selector",
        ),
    ] {
        assert_eq!(errors_for("ResourceQuota", quota(spec), None), [expected]);
    }
    let scoped = with_spec(stored.clone(), "scopes", json!(["Terminating"]));
    assert!(errors_for("ResourceQuota", scoped, Some(&stored))[0].ends_with("field is immutable"));
}

#[test]
fn limit_range_defaults_and_validation() {
    let range = |limit: Value| json!({"metadata": {"name": "l"}, "spec": {"limits": [limit]}});
    let limit = json!({"type": "Container", "max": {"cpu": "2"}, "min": {"memory": "1Mi"}});
    let stored = assert_valid("LimitRange", range(limit), None);
    let defaulted = &stored["spec"]["limits"][0];
    assert_eq!(defaulted["default"], json!({"cpu": "2"}));
    assert_eq!(defaulted["defaultRequest"], json!({"cpu": "2", "memory": "1Mi"}));
    for (limit, expected) in [
        (
            json!({"type": "Pod", "default": {"cpu": "1"}}),
            "spec.limits[0].default: Forbidden: may not be specified when `type` is 'Pod'",
        ),
        (
            json!({"type": "Pod", "min": {"cpu": "2"}, "max": {"cpu": "1"}}),
            "spec.limits[0].min[cpu]: Invalid value: \"2\": min value 2 is greater than max value 1",
        ),
        (
            json!({"type": "Container", "default": {"cpu": "2"}, "defaultRequest": {"cpu": "1"}, "max": {"cpu": "1"}}),
            "spec.limits[0].default[cpu]: Invalid value: \"1\": default value 2 is greater than max value 1",
        ),
        (
            json!({"type": "PersistentVolumeClaim"}),
            "spec.limits[0].limits: Required value: either minimum or maximum storage value is required, but neither was \
             provided",
        ),
        (
            json!({"type": "Pod", "maxLimitRequestRatio": {"cpu": "500m"}}),
            "spec.limits[0].maxLimitRequestRatio[cpu]: Invalid value: \"500m\": ratio 500m is less than 1",
        ),
    ] {
        assert_eq!(errors_for("LimitRange", range(limit), None), [expected]);
    }
}

#[test]
fn replication_controllers_select_by_their_templates_labels() {
    let minimal = json!({"metadata": {"name": "r"}, "spec": {"template": pod_template(None)}});
    let stored = assert_valid("ReplicationController", minimal, None);
    let labels = json!({"app": "a"});
    assert_eq!((&stored["spec"]["selector"], &stored["metadata"]["labels"]), (&labels, &labels));
    assert_eq!((&stored["spec"]["replicas"], &stored["status"]), (&json!(1), &json!({"replicas": 0})));
    let mismatched = with_spec(stored, "selector", json!({"app": "b"}));
    assert_eq!(
        errors_for("ReplicationController", mismatched, None),
        ["spec.template.metadata.labels: Invalid value: {\"app\":\"a\"}: `selector` does not match template `labels`"]
    );
    let row = table_row("PodTemplate", json!({"metadata": {}, "template": pod_template(None)}));
    assert_eq!(cells(&row, &["Containers", "Images", "Pod Labels"]), ["c", "i", "app=a"]);
}

#[test]
fn volume_and_quota_columns() {
    let mut bound = claim();
    let headings = ["Status", "Volume", "Capacity", "Access Modes", "StorageClass", "VolumeMode"];
    assert_eq!(cells(&table_row("PersistentVolumeClaim", bound.clone()), &headings), ["", "", "", "", "", "<unset>"]);
    bound["spec"]["volumeName"] = "v".into();
    bound["spec"]["storageClassName"] = "fast".into();
    bound["status"] = json!({
        "phase": "Bound", "capacity": {"storage": "1Gi"}, "accessModes": ["ReadOnlyMany", "ReadWriteOnce"],
    });
    assert_eq!(
        cells(&table_row("PersistentVolumeClaim", bound), &headings),
        ["Bound", "v", "1Gi", "RWO,ROX", "fast", "<unset>"]
    );
    let mut claimed = volume(json!({"claimRef": {"namespace": "n", "name": "c"}}));
    claimed["metadata"]["deletionTimestamp"] = "2026-01-01T00:04:00Z".into();
    assert_eq!(
        cells(&table_row("PersistentVolume", claimed), &["Capacity", "Access Modes", "Status", "Claim"]),
        ["1Gi", "RWO", "Terminating", "n/c"]
    );
    let quota = json!({"metadata": {}, "status": {
        "hard": {"pods": "10", "limits.cpu": "2", "configmaps": "5"}, "used": {"pods": "3", "limits.cpu": "500m"},
    }});
    assert_eq!(
        cells(&table_row("ResourceQuota", quota), &["Request", "Limit"]),
        ["configmaps: 0/5, pods: 3/10", "limits.cpu: 500m/2"]
    );
    let component = json!({"metadata": {}, "conditions": [{"type": "Healthy", "status": "True", "message": "ok"}]});
    assert_eq!(cells(&table_row("ComponentStatus", component), &["Status", "Message", "Error"]), ["Healthy", "ok", ""]);
}
