//! Tests of Pod plans, statuses, environments and volumes.
//!
//! A *plan* is the list of actions, such as starting or stopping a container, that the node agent derives from a Pod's
//! spec, its observed state and the current time.

use super::context::{hostname, hosts_file, resolv_conf};
use super::env::{ReferencedObjects, RuntimeInfo, build_environment, field_value, resource_value, service_variables};
use super::model::{ContainerState, Phase, PodState, SandboxPhase, Terminated};
use super::plan::{Action, Plan, build_plan, crash_backoff, start_retry_delay};
use super::resources::oom_score;
use super::sandbox::token_refresh_time;
use super::status::build_status;
use super::volumes::{Content, validate_sub_path, volume_content, write_volume};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

fn at_second(second: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + second).unwrap()
}

pub(super) fn pod(spec: Value) -> Pod {
    test_support::from_value(json!({
        "metadata": {"name": "p", "namespace": "d", "uid": "u", "labels": {"app": "web"}}, "spec": spec,
    }))
    .unwrap()
}

fn single_container_pod(policy: &str) -> Pod {
    pod(json!({"restartPolicy": policy, "containers": [{"name": "c", "image": "i"}]}))
}

/// Returns the state of a Pod whose sandbox is ready and whose containers are in these phases.
fn state_with(containers: &[(&str, Phase)]) -> PodState {
    let containers = containers
        .iter()
        .map(|(name, phase)| ((*name).to_owned(), ContainerState { phase: phase.clone(), ..ContainerState::default() }))
        .collect();
    PodState { sandbox: SandboxPhase::Ready, containers, accepted_at: Some(at_second(0)), ..PodState::default() }
}

fn exited(code: i32) -> Phase {
    Phase::Terminated(Terminated {
        id: "id".into(),
        code,
        signal: None,
        reason: if code == 0 { "Completed" } else { "Error" }.into(),
        message: String::new(),
        started_at: at_second(0),
        finished_at: at_second(1),
    })
}

fn running() -> Phase {
    Phase::Running { id: "id".into(), started_at: at_second(0), started: true, ready: true, stopping: false }
}

fn start_action(name: &str) -> Vec<Action> {
    vec![Action::Start(name.into())]
}

#[test]
fn containers_start_in_order_and_follow_the_restart_policy() {
    let pod_with_init = pod(json!({
        "restartPolicy": "Never",
        "initContainers": [{"name": "a"}, {"name": "s", "restartPolicy": "Always"}],
        "containers": [{"name": "c"}, {"name": "d"}],
    }));
    let starting = Phase::Starting { image_pulled: false };
    for (case, pod, state, actions) in [
        ("nothing yet", &single_container_pod("Always"), PodState::default(), vec![Action::SetUp]),
        ("set up", &single_container_pod("Always"), state_with(&[]), start_action("c")),
        ("starting", &single_container_pod("Always"), state_with(&[("c", starting)]), vec![]),
        ("running", &single_container_pod("Always"), state_with(&[("c", running())]), vec![]),
        ("always", &single_container_pod("Always"), state_with(&[("c", exited(0))]), start_action("c")),
        ("on failure", &single_container_pod("OnFailure"), state_with(&[("c", exited(1))]), start_action("c")),
        ("success", &single_container_pod("OnFailure"), state_with(&[("c", exited(0))]), vec![Action::TearDown]),
        ("never", &single_container_pod("Never"), state_with(&[("c", exited(1))]), vec![Action::TearDown]),
        ("first init", &pod_with_init, state_with(&[]), start_action("a")),
        ("init failed", &pod_with_init, state_with(&[("a", exited(1))]), vec![Action::TearDown]),
        ("sidecar", &pod_with_init, state_with(&[("a", exited(0))]), start_action("s")),
        (
            "apps",
            &pod_with_init,
            state_with(&[("a", exited(0)), ("s", running())]),
            vec![Action::Start("c".into()), Action::Start("d".into())],
        ),
        (
            "sidecar stops after the apps",
            &pod_with_init,
            state_with(&[("a", exited(0)), ("s", running()), ("c", exited(0)), ("d", exited(0))]),
            vec![Action::Stop { name: "s".into(), grace_seconds: 30 }],
        ),
    ] {
        assert_eq!(build_plan(pod, &state, at_second(10)).actions, actions, "{case}");
    }
}

#[test]
fn crashes_delay_the_next_start() {
    let delays: Vec<i64> = (0..10).map(|n| crash_backoff(n).as_secs()).collect();
    assert_eq!(delays, [0, 0, 10, 20, 40, 80, 160, 300, 300, 300]);
    let mut state = state_with(&[("c", exited(1))]);
    state.containers.get_mut("c").unwrap().retry_at = Some(at_second(20));
    let early = build_plan(&single_container_pod("Always"), &state, at_second(10));
    assert_eq!((early.actions, early.wake_at), (vec![], Some(at_second(20))));
    assert_eq!(build_plan(&single_container_pod("Always"), &state, at_second(20)).actions, start_action("c"));
}

#[test]
fn a_failed_start_is_retried_soon_after_a_possible_fix() {
    assert_eq!(start_retry_delay("ErrImagePull", 9).as_secs(), 300);
    assert_eq!(start_retry_delay("CreateContainerConfigError", 9).as_secs(), 10);
    let failed_pull = Phase::Waiting { reason: "ImagePullBackOff".into(), message: String::new() };
    for (phase, actions) in [(failed_pull, start_action("c")), (exited(1), vec![])] {
        let mut state = state_with(&[("c", phase)]);
        state.containers.get_mut("c").unwrap().retry_at = Some(at_second(300));
        state.retry_failed_starts(at_second(10));
        assert_eq!(build_plan(&single_container_pod("Always"), &state, at_second(10)).actions, actions);
    }
}

#[test]
fn terminating_pod_is_stopped_torn_down_and_deleted() {
    let mut pod = single_container_pod("Always");
    pod.metadata.deletion_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(at_second(5)));
    pod.metadata.deletion_grace_period_seconds = Some(7);
    let stop = vec![Action::Stop { name: "c".into(), grace_seconds: 7 }];
    assert_eq!(build_plan(&pod, &state_with(&[("c", running())]), at_second(5)).actions, stop);
    let pulling = state_with(&[("c", Phase::Starting { image_pulled: false })]);
    assert_eq!(build_plan(&pod, &pulling, at_second(5)).actions, [Action::CancelStart("c".into())]);
    let creating = state_with(&[("c", Phase::Starting { image_pulled: true })]);
    assert_eq!(build_plan(&pod, &creating, at_second(5)).actions, []);
    let mut state = state_with(&[("c", exited(137))]);
    assert_eq!(build_plan(&pod, &state, at_second(5)).actions, [Action::TearDown]);
    state.sandbox = SandboxPhase::Removed;
    assert_eq!(build_plan(&pod, &state, at_second(5)).actions, [Action::Delete]);
    state.retry_delete_at = Some(at_second(6));
    assert_eq!(build_plan(&pod, &state, at_second(5)), Plan { actions: vec![], wake_at: Some(at_second(6)) });
    assert_eq!(build_plan(&pod, &state, at_second(6)).actions, [Action::Delete]);
    state.delete_accepted = true;
    assert_eq!(build_plan(&pod, &state, at_second(5)).actions, []);
}

#[test]
fn ephemeral_container_runs_once_and_does_not_affect_the_pod() {
    let pod = |policy: &str| {
        let ephemeral = json!([{"name": "e", "image": "i"}]);
        pod(json!({"restartPolicy": policy, "containers": [{"name": "c"}], "ephemeralContainers": ephemeral}))
    };
    let restarting_pod = pod("Always");
    let stop = |name: &str| Action::Stop { name: name.into(), grace_seconds: 30 };
    for (case, pod, state, actions) in [
        ("added", &restarting_pod, state_with(&[("c", running())]), start_action("e")),
        ("running", &restarting_pod, state_with(&[("c", running()), ("e", running())]), vec![]),
        ("failed", &restarting_pod, state_with(&[("c", running()), ("e", exited(1))]), vec![]),
        ("the app ended", &pod("Never"), state_with(&[("c", exited(0)), ("e", running())]), vec![stop("e")]),
        ("both ended", &pod("Never"), state_with(&[("c", exited(0)), ("e", exited(1))]), vec![Action::TearDown]),
    ] {
        assert_eq!(build_plan(pod, &state, at_second(10)).actions, actions, "{case}");
    }
    for container in [Phase::Starting { image_pulled: true }, running(), exited(1)] {
        let status =
            build_status(&restarting_pod, &state_with(&[("c", running()), ("e", container)]), "h", at_second(2));
        let is_ready = |condition: &Value| condition["type"] == "Ready" && condition["status"] == "True";
        assert!(status["conditions"].as_array().unwrap().iter().any(is_ready), "{status}");
        assert_eq!(status["phase"], "Running");
        assert_eq!(status["containerStatuses"].as_array().unwrap().len(), 1);
        assert_eq!(status["ephemeralContainerStatuses"][0]["ready"], false);
    }
    let final_status =
        build_status(&pod("Never"), &state_with(&[("c", exited(0)), ("e", exited(1))]), "h", at_second(2));
    assert_eq!(final_status["phase"], "Succeeded");
    assert_eq!(final_status["ephemeralContainerStatuses"][0]["state"]["terminated"]["exitCode"], 1);
}

#[test]
fn an_active_deadline_fails_the_pod() {
    let pod = pod(json!({"activeDeadlineSeconds": 10, "containers": [{"name": "c"}]}));
    let mut state = state_with(&[("c", running())]);
    assert_eq!(build_plan(&pod, &state, at_second(9)).wake_at, Some(at_second(10)));
    assert!(
        matches!(&build_plan(&pod, &state, at_second(10)).actions[..], [Action::Fail { reason, .. }] if reason == "DeadlineExceeded")
    );
    state.failure = Some(("DeadlineExceeded".into(), "m".into()));
    assert_eq!(build_plan(&pod, &state, at_second(10)).actions, [Action::Stop { name: "c".into(), grace_seconds: 30 }]);
    state.containers.get_mut("c").unwrap().phase = exited(143);
    let status = build_status(&pod, &state, "h", at_second(11));
    assert_eq!((&status["phase"], &status["reason"]), (&json!("Failed"), &json!("DeadlineExceeded")));
}

#[test]
fn statuses_match_the_kubelet() {
    let waiting = |reason: &str| Phase::Waiting { reason: reason.into(), message: "m".into() };
    for (case, policy, state, phase, ready_condition, expected_state) in [
        ("new", "Always", PodState::default(), "Pending", "False", "/waiting/reason=ContainerCreating"),
        (
            "pull",
            "Always",
            state_with(&[("c", waiting("ErrImagePull"))]),
            "Pending",
            "False",
            "/waiting/reason=ErrImagePull",
        ),
        (
            "run",
            "Always",
            state_with(&[("c", running())]),
            "Running",
            "True",
            "/running/startedAt=2027-01-15T08:00:00Z",
        ),
        ("done", "Never", state_with(&[("c", exited(0))]), "Succeeded", "False", "/terminated/reason=Completed"),
        ("failed", "Never", state_with(&[("c", exited(3))]), "Failed", "False", "/terminated/reason=Error"),
        ("first crash", "Always", state_with(&[("c", exited(3))]), "Running", "False", "/terminated/reason=Error"),
    ] {
        let status = build_status(&single_container_pod(policy), &state, "10.0.2.15", at_second(2));
        assert_eq!(status["phase"], phase, "{case}");
        let ready = status["conditions"].as_array().unwrap().iter().find(|c| c["type"] == "Ready").unwrap();
        assert_eq!(ready["status"], ready_condition, "{case}");
        // A null clears the previous reason.
        assert_eq!(ready.get("reason").is_some_and(Value::is_null), ready_condition == "True", "{case}");
        let (pointer, value) = expected_state.split_once('=').unwrap();
        assert_eq!(status["containerStatuses"][0]["state"].pointer(pointer).unwrap(), value, "{case}");
    }
    let mut state = state_with(&[("c", exited(3))]);
    state.containers.get_mut("c").unwrap().consecutive_failures = 3;
    let status = build_status(&single_container_pod("Always"), &state, "h", at_second(2));
    let container = &status["containerStatuses"][0];
    assert_eq!(container["state"]["waiting"]["reason"], "CrashLoopBackOff");
    assert_eq!(container["state"]["waiting"]["message"], "back-off 20s restarting failed container=c pod=p_d(u)");
    assert_eq!(container["lastState"]["terminated"]["exitCode"], 3);
}

#[test]
fn qos_class_is_preserved() {
    let mut pod = single_container_pod("Always");
    let class = |pod: &Pod| build_status(pod, &PodState::default(), "h", at_second(2)).get("qosClass").cloned();
    assert_eq!(class(&pod), None);
    pod.status.get_or_insert_default().qos_class = Some("Burstable".to_owned());
    assert_eq!(class(&pod), Some(json!("Burstable")));
}

#[test]
fn the_environment_resolves_references_in_order() {
    let pod = pod(json!({"containers": [{"name": "c",
    "resources": {"limits": {"cpu": "1500m", "memory": "64Mi"}},
    "envFrom": [{"prefix": "P_", "configMapRef": {"name": "m"}}, {"secretRef": {"name": "no", "optional": true}}],
    "env": [
        {"name": "A", "value": "$(P_k)-$(B)-$$(A)-$"},
        {"name": "B", "valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['app']"}}},
        {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
        {"name": "CPU", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}},
        {"name": "MEM", "valueFrom": {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}}},
        {"name": "S", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}},
        {"name": "SKIP", "valueFrom": {"secretKeyRef": {"name": "s", "key": "none", "optional": true}}},
        {"name": "A", "value": "last"},
    ]}]}));
    let mut references = ReferencedObjects::default();
    references.config_maps.insert("m".into(), Some(test_support::from_value(json!({"data": {"k": "v"}})).unwrap()));
    references.secrets.insert("s".into(), Some(test_support::from_value(json!({"data": {"k": "c2Vj"}})).unwrap()));
    let runtime_info = RuntimeInfo {
        host_ip: "h".into(),
        pod_ip: "1.2.3.4".into(),
        node_name: "n".into(),
        node_cpus: 1,
        node_memory_bytes: 1,
        node_storage_bytes: 1,
    };
    let container = &pod.spec.as_ref().unwrap().containers[0];
    let variables =
        build_environment(&pod, container, &[("X".into(), "y".into())], &references, &runtime_info).unwrap();
    let environment = variables.to_environment().unwrap();
    let text: Vec<String> = environment.iter().map(|(name, value)| format!("{name}={}", value.display())).collect();
    assert_eq!(text, ["A=last", "B=web", "CPU=2", "IP=1.2.3.4", "MEM=64", "P_k=v", "S=sec", "X=y"]);
    let error = build_environment(&pod, container, &[], &ReferencedObjects::default(), &runtime_info).err();
    assert_eq!(error.as_deref(), Some("configmap \"m\" not found"));
}

#[test]
fn a_variable_has_the_stored_bytes_or_an_error_names_its_source() {
    let secret_key = json!({"secretKeyRef": {"name": "s", "key": "K"}});
    let file_key = json!({"fileKeyRef": {"volumeName": "v", "path": "f", "key": "K"}});
    for (container, source) in [
        (json!({"name": "c", "envFrom": [{"prefix": "P_", "secretRef": {"name": "s"}}]}), "Secret \"s\""),
        (json!({"name": "c", "env": [{"name": "P_K", "valueFrom": secret_key}]}), "Secret \"s\""),
        (json!({"name": "c", "env": [{"name": "P_K", "valueFrom": file_key}]}), "file \"f\""),
    ] {
        let pod = pod(json!({"containers": [container]}));
        let container = &pod.spec.as_ref().unwrap().containers[0];
        let environment_with = |value: &[u8]| {
            let secret = json!({"data": {"K": k8s_openapi::ByteString(value.to_vec())}});
            let mut references = ReferencedObjects::default();
            references.secrets.insert("s".into(), Some(test_support::from_value(secret).unwrap()));
            references.env_files.insert(("v".into(), "f".into()), [b"K='".as_slice(), value, b"'".as_slice()].concat());
            build_environment(&pod, container, &[], &references, &RuntimeInfo::default()).unwrap().to_environment()
        };
        assert_eq!(environment_with(b" \xff\xe9\r\n").unwrap()[0].1.as_encoded_bytes(), b" \xff\xe9\r\n");
        let error = environment_with(b"hunter\0").unwrap_err();
        let expected = format!("environment variable \"P_K\" from key \"K\" of {source} contains a NUL byte");
        assert!(error.starts_with(&expected) && !error.contains("hunter"), "{error}");
    }
}

#[test]
fn the_downward_api_quotes_annotations_with_go_escapes() {
    let mut pod = Pod::default();
    pod.metadata.annotations = Some([("a".to_owned(), "e\u{301}\u{1b}\"\n".to_owned())].into());
    let field = k8s_openapi::api::core::v1::ObjectFieldSelector {
        api_version: None,
        field_path: "metadata.annotations".into(),
    };
    let text = field_value(&pod, &field, &RuntimeInfo::default()).unwrap();
    assert_eq!(text.lines().next(), Some("a=\"e\u{301}\\x1b\\\"\\n\""));
}

#[test]
fn the_downward_api_has_the_source_annotation_of_the_kubelet() {
    let read = |path: &str| {
        let field = k8s_openapi::api::core::v1::ObjectFieldSelector { api_version: None, field_path: path.into() };
        field_value(&Pod::default(), &field, &RuntimeInfo::default()).unwrap()
    };
    assert_eq!(read("metadata.annotations"), r#"kubernetes.io/config.source="api""#);
    assert_eq!(read("metadata.annotations['kubernetes.io/config.source']"), "api");
    assert_eq!(read("metadata.labels"), "");
}

#[test]
fn services_produce_environment_variables() {
    let service = test_support::from_value(json!({
        "metadata": {"name": "my-db"},
        "spec": {"clusterIP": "10.96.0.9", "ports": [{"name": "sql", "port": 5432}]},
    }))
    .unwrap();
    let variables = service_variables(&service);
    for expected in [
        ("MY_DB_SERVICE_HOST", "10.96.0.9"),
        ("MY_DB_SERVICE_PORT", "5432"),
        ("MY_DB_SERVICE_PORT_SQL", "5432"),
        ("MY_DB_PORT", "tcp://10.96.0.9:5432"),
        ("MY_DB_PORT_5432_TCP_ADDR", "10.96.0.9"),
    ] {
        assert!(variables.iter().any(|(n, v)| (n.as_str(), v.as_str()) == expected), "{expected:?}");
    }
}

#[test]
fn volume_files_are_updated_atomically() {
    let pod = pod(json!({"containers": [], "volumes": [
        {"name": "v", "configMap": {"name": "m", "items": [{"key": "k", "path": "dir/file", "mode": 0o400}]}},
    ]}));
    let volume = &pod.spec.as_ref().unwrap().volumes.as_ref().unwrap()[0];
    let runtime_info = RuntimeInfo {
        host_ip: "h".into(),
        pod_ip: "a".into(),
        node_name: "n".into(),
        node_cpus: 1,
        node_memory_bytes: 1,
        node_storage_bytes: 1,
    };
    let content_with = |text: &str| {
        let mut references = ReferencedObjects::default();
        let map = test_support::from_value(json!({"data": {"k": text, "other": "x"}})).unwrap();
        references.config_maps.insert("m".into(), Some(map));
        volume_content(&pod, volume, &references, &Default::default(), &runtime_info).unwrap()
    };
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("dir/file");
    write_volume(dir.path(), &content_with("one"), None).unwrap();
    assert_eq!(std::fs::read(&path).unwrap(), b"one");
    let first = std::fs::read_link(dir.path().join("..data")).unwrap();
    write_volume(dir.path(), &content_with("one"), None).unwrap();
    assert_eq!(std::fs::read_link(dir.path().join("..data")).unwrap(), first, "nothing changed");
    write_volume(dir.path(), &content_with("two"), None).unwrap();
    assert_eq!(std::fs::read(&path).unwrap(), b"two");
    assert!(!dir.path().join(first).exists());
    write_volume(dir.path(), &Content::Files(vec![]), None).unwrap();
    assert!(
        std::fs::symlink_metadata(dir.path().join("dir"))
            .is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
    );
    let missing = volume_content(&pod, volume, &ReferencedObjects::default(), &Default::default(), &runtime_info);
    assert_eq!(missing.unwrap_err(), "configmap \"m\" not found");
}

#[test]
fn a_sub_path_stays_in_its_volume() {
    for good in ["", "a", "a/b"] {
        assert_eq!(validate_sub_path(good), Ok(good.into()));
    }
    for bad in ["../x", "/etc", "a/../../x"] {
        assert!(validate_sub_path(bad).unwrap_err().contains("is not a path inside a volume"), "{bad}");
    }
}

#[test]
fn oom_score_follows_qos_class_and_memory_request() {
    let score = |class: &str, priority: i32, memory: &str| {
        let requests = json!({"requests": {"memory": memory}});
        let containers = json!([{"name": "c", "image": "i", "resources": requests}]);
        let mut pod = pod(json!({"priority": priority, "containers": containers}));
        pod.status.get_or_insert_default().qos_class = Some(class.to_owned());
        oom_score(&pod, &pod.spec.as_ref().unwrap().containers[0], 1 << 30)
    };
    for (class, priority, memory, expected) in [
        ("Guaranteed", 0, "1Gi", -997),
        ("BestEffort", 0, "0", 1000),
        ("Burstable", 0, "512Mi", 500),
        ("Burstable", 0, "1", 999),
        ("Burstable", 0, "8Ei", 3),
        ("BestEffort", 2_000_001_000, "0", -997),
    ] {
        assert_eq!(score(class, priority, memory), expected, "{class} {memory}");
    }
}

#[test]
fn the_default_cpu_divisor_is_one_core() {
    let pod = pod(json!({"containers": [{"name": "c", "resources": {"limits": {"cpu": "1250m"}}}]}));
    for (divisor, expected) in [(None, "2"), (Some("0"), "2"), (Some("1m"), "1250")] {
        let field = json!({"containerName": "c", "resource": "limits.cpu", "divisor": divisor});
        let value = resource_value(&pod, None, &test_support::from_value(field).unwrap(), &RuntimeInfo::default());
        assert_eq!(value.unwrap(), expected, "{divisor:?}");
    }
}

#[test]
fn container_restart_rules_override_the_pod_policy() {
    for (operator, exit_code, restarts) in
        [("In", 42, true), ("In", 1, false), ("NotIn", 42, false), ("NotIn", 0, true)]
    {
        let rules = json!([{"action": "Restart", "exitCodes": {"operator": operator, "values": [42]}}]);
        let container = json!({"name": "c", "restartPolicy": "Never", "restartPolicyRules": rules});
        let pod = pod(json!({"restartPolicy": "Always", "containers": [container]}));
        let actions = build_plan(&pod, &state_with(&[("c", exited(exit_code))]), at_second(10)).actions;
        assert_eq!(
            actions,
            if restarts { start_action("c") } else { vec![Action::TearDown] },
            "{operator} {exit_code}"
        );
    }
}

#[test]
fn tokens_are_renewed_before_the_granted_expiry() {
    const DAY: i64 = 86_400;
    for (granted_seconds, renew_after) in [(600, 480), (DAY, DAY / 5 * 4), (30 * DAY, DAY)] {
        let status = json!({"expirationTimestamp": at_second(granted_seconds).to_string()});
        let response = json!({"spec": {"expirationSeconds": 30 * DAY}, "status": status});
        assert_eq!(token_refresh_time(&response, at_second(0)), at_second(renew_after));
    }
}

#[test]
fn host_name_fields_determine_the_name_and_the_hosts_file() {
    let runtime_info = RuntimeInfo { pod_ip: "10.244.0.2".into(), node_name: "node".into(), ..RuntimeInfo::default() };
    for (spec, expected_name, expected_entry) in [
        (json!({"subdomain": "db"}), "p", "10.244.0.2\tp.db.d.svc.local\tp"),
        (json!({"subdomain": "db", "setHostnameAsFQDN": true}), "p.db.d.svc.local", "10.244.0.2\tp.db.d.svc.local\tp"),
        (json!({"hostname": "a", "hostnameOverride": "b.example"}), "b.example", "10.244.0.2\tb.example"),
        (json!({"hostNetwork": true}), "node", "192.0.2.1 from-node"),
    ] {
        let pod = pod(spec);
        assert_eq!(hostname(&pod, "node", "local").unwrap(), expected_name);
        let hosts = hosts_file(&pod, &runtime_info, "local", "192.0.2.1 from-node\n");
        assert!(hosts.lines().any(|line| line == expected_entry), "{hosts}");
    }
    let too_long = pod(json!({"subdomain": "a".repeat(60), "setHostnameAsFQDN": true}));
    assert!(hostname(&too_long, "node", "local").unwrap_err().contains("longer than 64"));
}

#[test]
fn dns_options_replace_the_defaults() {
    let pod = pod(json!({"dnsConfig": {"options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}]}}));
    assert_eq!(resolv_conf(&pod, "10.96.0.10", "local", "").lines().last(), Some("options ndots:2 edns0"));
}
