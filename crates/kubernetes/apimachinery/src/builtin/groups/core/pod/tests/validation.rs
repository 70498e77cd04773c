//! Checks that Pod validation errors match upstream.

use super::{create_pod, spec_with_container};
use serde_json::{Value, json};

/// A minimal Pod spec with extra fields.
fn spec_with(extra: Value) -> Value {
    let mut spec = spec_with_container(json!({}));
    spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    spec
}

fn assert_errors(table: Vec<(Value, &[&str])>) {
    for (spec, expected) in table {
        let (_, errors) = create_pod(spec.clone());
        assert_eq!(errors, expected, "{spec}");
    }
}

const RESOURCES_PATH: &str = "spec.containers[0].resources";

#[test]
fn validates_container_resources() {
    let resources = |resources: Value| spec_with_container(json!({"resources": resources}));
    let errors_for = |resources: Value, spec: Value| {
        let mut spec = spec;
        spec["containers"][0]["resources"] = resources;
        create_pod(spec).1.iter().map(|error| error.replace(RESOURCES_PATH, "")).collect::<Vec<_>>()
    };
    for (requested, expected) in [
        (
            json!({"requests": {"nvidia.com/gpu": "1"}}),
            vec![".limits: Required value: Limit must be set for non overcommitable resources"],
        ),
        (
            json!({"requests": {"a.b/gpu": "1"}, "limits": {"a.b/gpu": "2"}}),
            vec![".requests: Invalid value: \"1\": must be equal to a.b/gpu limit of 2"],
        ),
        (
            json!({"limits": {"a.b/gpu": "1.5"}}),
            vec![
                ".limits[a.b/gpu]: Invalid value: \"1500m\": must be an integer",
                ".requests[a.b/gpu]: Invalid value: \"1500m\": must be an integer",
            ],
        ),
        (json!({"limits": {"hugepages-2Mi": "4Mi"}}), vec![": Forbidden: HugePages require cpu or memory"]),
        (json!({"limits": {"hugepages-2Mi": "4Mi", "cpu": "1"}}), vec![]),
        (
            json!({"claims": [{"name": "x"}]}),
            vec![".claims[0]: Not found: \"x\": must be one of the names in pod.spec.resourceClaims which is empty"],
        ),
    ] {
        assert_eq!(errors_for(requested.clone(), resources(json!({}))), expected, "{requested}");
    }
    let claims = spec_with(
        json!({"resourceClaims": [{"name": "b", "resourceClaimName": "c"}, {"name": "a", "resourceClaimName": "c"}]}),
    );
    let unknown = ".claims[1]: Not found: \"x\": must be one of the names in pod.spec.resourceClaims: a, b";
    assert_eq!(errors_for(json!({"claims": [{"name": "a"}, {"name": "x"}]}), claims), [unknown]);
}

#[test]
fn validates_probes_hooks_env_and_resize_policy() {
    let probe_with_grace = |grace: i64| json!({"tcpSocket": {"port": 1}, "terminationGracePeriodSeconds": grace});
    let resize =
        |resource: &str, action: &str| json!({"resizePolicy": [{"resourceName": resource, "restartPolicy": action}]});
    let env_from_resource = |resource: &str| {
        spec_with_container(json!({"env": [{"name": "A", "valueFrom": {"resourceFieldRef": {"resource": resource}}}]}))
    };
    let mut never_restarting = spec_with_container(resize("cpu", "RestartContainer"));
    never_restarting["restartPolicy"] = "Never".into();
    assert_errors(vec![
        (
            spec_with_container(resize("foo", "X")),
            &[
                "spec.containers[0].resizePolicy: Unsupported value: \"foo\": supported values: \"cpu\", \"memory\"",
                "spec.containers[0].resizePolicy: Unsupported value: \"X\": supported values: \"NotRequired\", \"RestartContainer\"",
            ],
        ),
        (
            never_restarting,
            &[
                "spec.containers[0].resizePolicy: Invalid value: \"RestartContainer\": must be 'NotRequired' when `restartPolicy` is 'Never'",
            ],
        ),
        (
            spec_with_container(json!({"livenessProbe": probe_with_grace(0)})),
            &[
                "spec.containers[0].livenessProbe.terminationGracePeriodSeconds: Invalid value: 0: must be greater than 0",
            ],
        ),
        (spec_with_container(json!({"livenessProbe": probe_with_grace(5)})), &[]),
        (
            spec_with_container(json!({"readinessProbe": probe_with_grace(5)})),
            &[
                "spec.containers[0].readinessProbe.terminationGracePeriodSeconds: Invalid value: 5: must not be set for readinessProbes",
            ],
        ),
        (spec_with_container(json!({"lifecycle": {"preStop": {"sleep": {"seconds": 30}}}})), &[]),
        (
            spec_with_container(json!({"lifecycle": {"preStop": {"sleep": {"seconds": 31}}}})),
            &[
                "spec.containers[0].lifecycle.preStop.sleep: Invalid value: 31: must be non-negative and less than terminationGracePeriodSeconds (30)",
            ],
        ),
        (env_from_resource("limits.hugepages-2Mi"), &[]),
        (
            env_from_resource("limits.foo"),
            &[
                "spec.containers[0].env[0].valueFrom.resourceFieldRef.resource: Unsupported value: \"limits.foo\": supported values: \"limits.cpu\", \"limits.ephemeral-storage\", \"limits.memory\", \"requests.cpu\", \"requests.ephemeral-storage\", \"requests.memory\"",
            ],
        ),
    ]);
}

#[test]
fn validates_mounts_and_devices() {
    let spec = |container: Value, volume: Value| {
        let mut spec = spec_with_container(container);
        let mut volume = volume;
        volume["name"] = "v".into();
        spec["volumes"] = json!([volume]);
        spec
    };
    let device = json!({"volumeDevices": [{"name": "v", "devicePath": "/d"}]});
    let mount = |privileged: bool| {
        json!({
            "securityContext": {"privileged": privileged},
            "volumeMounts": [{"name": "v", "mountPath": "/v", "mountPropagation": "Bidirectional"}],
        })
    };
    assert_errors(vec![
        (spec_with_container(device.clone()), &["spec.containers[0].volumeDevices[0].name: Not found: \"v\""]),
        (spec(device.clone(), json!({"persistentVolumeClaim": {"claimName": "c"}})), &[]),
        (
            spec(device, json!({"emptyDir": {}})),
            &[
                "spec.containers[0].volumeDevices[0].name: Invalid value: \"v\": can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode",
            ],
        ),
        (spec(mount(true), json!({"emptyDir": {}})), &[]),
        (
            spec(mount(false), json!({"emptyDir": {}})),
            &[
                "spec.containers[0].volumeMounts.mountPropagation: Forbidden: Bidirectional mount propagation is available only to privileged containers",
            ],
        ),
    ]);
}

#[test]
fn validates_volumes() {
    let volume = |volume: Value| {
        let mut volume = volume;
        volume["name"] = "v".into();
        spec_with(json!({"volumes": [volume]}))
    };
    let claim = |spec: Value| volume(json!({"ephemeral": {"volumeClaimTemplate": {"spec": spec}}}));
    let downward_item = |downward_item: Value| volume(json!({"downwardAPI": {"items": [downward_item]}}));
    assert_errors(vec![
        (
            volume(json!({"nfs": {"server": "s", "path": "a"}})),
            &["spec.volumes[0].nfs.path: Invalid value: \"a\": must be an absolute path"],
        ),
        (volume(json!({"csi": {"driver": "a.b"}})), &[]),
        (
            volume(json!({"csi": {"driver": "a".repeat(64)}})),
            &["spec.volumes[0].csi.driver: Too long: may not be more than 63 bytes"],
        ),
        (
            claim(json!({})),
            &[
                "spec.volumes[0].ephemeral.volumeClaimTemplate.spec.accessModes: Required value: at least 1 access mode is required",
                "spec.volumes[0].ephemeral.volumeClaimTemplate.spec.resources[storage]: Required value",
            ],
        ),
        (claim(json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}})), &[]),
        (downward_item(json!({"path": "a/b", "fieldRef": {"fieldPath": "metadata.labels"}})), &[]),
        (
            downward_item(json!({"path": "../a"})),
            &[
                "spec.volumes[0].downwardAPI.path: Invalid value: \"../a\": must not contain '..'",
                "spec.volumes[0].downwardAPI: Required value: one of fieldRef and resourceFieldRef is required",
            ],
        ),
        (
            downward_item(json!({"path": "..a", "resourceFieldRef": {"resource": "limits.cpu"}})),
            &[
                "spec.volumes[0].downwardAPI.path: Invalid value: \"..a\": must not start with '..'",
                "spec.volumes[0].downwardAPI.resourceFieldRef.containerName: Required value",
            ],
        ),
    ]);
}

#[test]
fn validates_affinity() {
    let affinity = |kind: &str, rule: &str, value: Value| {
        spec_with(json!({"affinity": {kind: {format!("{rule}DuringSchedulingIgnoredDuringExecution"): value}}}))
    };
    let expression =
        |operator: &str| json!({"matchExpressions": [{"key": "a", "operator": operator, "values": ["b"]}]});
    assert_errors(vec![
        (
            affinity("nodeAffinity", "required", json!({"nodeSelectorTerms": []})),
            &[
                "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms: Required value: must have at least one node selector term",
            ],
        ),
        (affinity("nodeAffinity", "preferred", json!([{"weight": 100, "preference": expression("In")}])), &[]),
        (
            affinity("nodeAffinity", "preferred", json!([{"weight": 0, "preference": expression("Exists")}])),
            &[
                "spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].weight: Invalid value: 0: must be in the range 1-100",
                "spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].preference.matchExpressions[0].values: Forbidden: may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
            ],
        ),
        (affinity("podAffinity", "required", json!([{"topologyKey": "a", "labelSelector": expression("In")}])), &[]),
        (
            affinity(
                "podAntiAffinity",
                "preferred",
                json!([{"weight": 101, "podAffinityTerm": {"topologyKey": "a b"}}]),
            ),
            &[
                "spec.affinity.podAntiAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].weight: Invalid value: 101: must be in the range 1-100",
                "spec.affinity.podAntiAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].podAffinityTerm.topologyKey: Invalid value: \"a b\": name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')",
            ],
        ),
        (
            affinity("podAffinity", "required", json!([{"topologyKey": "a", "matchLabelKeys": ["b"]}])),
            &[
                "spec.affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].matchLabelKeys: Forbidden: must not be specified when labelSelector is not set",
            ],
        ),
    ]);
}

#[test]
fn validates_topology_spread() {
    let spread = |extra: Value| {
        let mut constraint = json!({"maxSkew": 1, "topologyKey": "a", "whenUnsatisfiable": "ScheduleAnyway"});
        constraint.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        spec_with(json!({"topologySpreadConstraints": [constraint]}))
    };
    assert_errors(vec![
        (spread(json!({})), &[]),
        (
            spread(json!({"maxSkew": 0, "topologyKey": ""})),
            &[
                "spec.topologySpreadConstraints[0].maxSkew: Invalid value: 0: must be greater than zero",
                "spec.topologySpreadConstraints[0].topologyKey: Required value: can not be empty",
            ],
        ),
        (
            spread(json!({"minDomains": 2})),
            &[
                "spec.topologySpreadConstraints[0].minDomains: Invalid value: 2: can only use minDomains if whenUnsatisfiable=DoNotSchedule, not ScheduleAnyway",
            ],
        ),
    ]);
}

#[test]
fn validates_os_and_security_context() {
    let mut windows = spec_with_container(json!({"securityContext": {"privileged": false}}));
    windows["os"] = json!({"name": "windows"});
    windows["hostPID"] = true.into();
    windows["securityContext"] = json!({"runAsUser": 1});
    assert_errors(vec![
        (spec_with(json!({"os": {"name": "linux"}, "securityContext": {"runAsUser": 1}})), &[]),
        (
            spec_with(json!({"os": {"name": "foo"}})),
            &["spec.os: Unsupported value: \"foo\": supported values: \"linux\", \"windows\""],
        ),
        (
            windows,
            &[
                "spec.hostPID: Forbidden: cannot be set for a windows pod",
                "spec.securityContext.runAsUser: Forbidden: cannot be set for a windows pod",
                "spec.containers[0].securityContext.privileged: Forbidden: cannot be set for a windows pod",
            ],
        ),
        (
            spec_with(json!({"hostUsers": false, "hostNetwork": true})),
            &["spec.hostNetwork: Forbidden: when `hostUsers` is false"],
        ),
        (
            spec_with(json!({"securityContext": {"seccompProfile": {"type": "Localhost"}}})),
            &[
                "spec.securityContext.seccompProfile.localhostProfile: Required value: must be set when seccomp type is Localhost",
            ],
        ),
        (
            spec_with_container(
                json!({"securityContext": {"seccompProfile": {"type": "Localhost", "localhostProfile": "../a"}}}),
            ),
            &[
                "spec.containers[0].securityContext.seccompProfile.localhostProfile: Invalid value: \"../a\": must not contain '..'",
            ],
        ),
    ]);
}

#[test]
fn validates_pod_level_resources() {
    let mut oversized = spec_with_container(json!({"resources": {"requests": {"cpu": "2"}}}));
    oversized["resources"] = json!({"requests": {"cpu": "1"}});
    assert_errors(vec![
        (
            spec_with(json!({"resources": {"requests": {"cpu": "3"}, "limits": {"cpu": "2"}}})),
            &["spec.resources.requests: Invalid value: \"3\": must be less than or equal to cpu limit of 2"],
        ),
        (
            spec_with(json!({"resources": {"requests": {"ephemeral-storage": "3"}}})),
            &[
                "spec.resources.requests[ephemeral-storage]: Unsupported value: \"ephemeral-storage\": supported values: \"cpu\", \"hugepages-\", \"memory\"",
            ],
        ),
        (
            oversized,
            &[
                "spec.resources.requests[cpu]: Invalid value: \"1\": must be greater than or equal to aggregate container requests of 2",
            ],
        ),
    ]);
}

#[test]
fn validates_gate_names() {
    const INVALID_NAME: &str = "Invalid value: \"a b\": name part must consist of";
    for (field, name, path) in [
        ("schedulingGates", "name", "spec.schedulingGates[0]"),
        ("readinessGates", "conditionType", "spec.readinessGates[0].conditionType"),
    ] {
        let errors = create_pod(spec_with(json!({field: [{name: "a b"}]}))).1;
        assert!(errors.len() == 1 && errors[0].starts_with(&format!("{path}: {INVALID_NAME}")), "{errors:?}");
    }
}
