//! Tests of the built-in admission plugins for Pods, Nodes and default classes.

use super::service_account::TOKEN_PATH;
use super::*;
use crate::builtin::common::value::{list_field, str_field};

const UID: &str = "00010203-04aa-4bbb-8ccc-dddddddddddd";

fn pod(spec: Value) -> Value {
    json!({"metadata": {"name": "p", "namespace": "n", "uid": UID}, "spec": spec})
}

fn containers() -> Value {
    json!({"initContainers": [{"name": "i"}], "containers": [{"name": "a"}, {"name": "b"}]})
}

fn admit(pod: &mut Value, account: Option<&Value>, class: Option<&Value>) -> Result<(), String> {
    let context = PodAdmissionContext {
        service_account: account.cloned(),
        priority_classes: class.cloned().into_iter().collect(),
        ..PodAdmissionContext::default()
    };
    mutate(pod, &context)
}

#[test]
fn every_container_gets_the_token() {
    let mut admitted = pod(containers());
    let expected = PodDependencies { service_account: Some("default"), priority_class: None, runtime_class: None };
    assert_eq!(dependencies(&admitted), expected);
    admit(&mut admitted, None, None).unwrap();
    let spec = &admitted["spec"];
    assert_eq!(spec["serviceAccountName"], "default");
    assert_eq!(spec["serviceAccount"], "default");
    let volume = "kube-api-access-bcdfg";
    let mount = json!([{"name": volume, "mountPath": TOKEN_PATH, "readOnly": true}]);
    assert_eq!(spec["initContainers"][0]["volumeMounts"], mount);
    assert_eq!(spec["containers"][1]["volumeMounts"], mount);
    assert_eq!(spec["volumes"][0]["name"], volume);
    assert_eq!(spec["volumes"][0]["projected"]["sources"].as_array().unwrap().len(), 3);
    let before = admitted.clone();
    admit(&mut admitted, None, None).unwrap();
    assert_eq!(before, admitted, "admission is idempotent");
}

#[test]
fn automount_can_be_disabled() {
    let (automount_on, automount_off) =
        (json!({"automountServiceAccountToken": true}), json!({"automountServiceAccountToken": false}));
    // (Pod setting, ServiceAccount, whether a token is mounted)
    let table = [
        (Value::Null, json!({}), true),
        (Value::Null, automount_off.clone(), false),
        (json!(true), automount_off, true),
        (json!(false), automount_on, false),
    ];
    for (automount, account, expected) in table {
        let mut admitted = pod(containers());
        if automount.is_boolean() {
            admitted["spec"]["automountServiceAccountToken"] = automount.clone();
        }
        admit(&mut admitted, Some(&account), None).unwrap();
        assert_eq!(admitted["spec"].get("volumes").is_some(), expected, "{automount} {account}");
    }
}

#[test]
fn existing_token_mount_is_preserved() {
    let explicit = json!({"containers": [{"name": "a", "volumeMounts": [{"name": "v", "mountPath": TOKEN_PATH}]}]});
    let mut admitted = pod(explicit.clone());
    admit(&mut admitted, None, None).unwrap();
    assert_eq!(admitted["spec"]["containers"], explicit["containers"]);
    assert!(admitted["spec"].get("volumes").is_none());
}

#[test]
fn pull_secrets_default_from_service_account() {
    let account = json!({"imagePullSecrets": [{"name": "s"}]});
    let mut admitted = pod(containers());
    admit(&mut admitted, Some(&account), None).unwrap();
    assert_eq!(admitted["spec"]["imagePullSecrets"], account["imagePullSecrets"]);
    let mut explicit = pod(containers());
    explicit["spec"]["imagePullSecrets"] = json!([{"name": "mine"}]);
    admit(&mut explicit, Some(&account), None).unwrap();
    assert_eq!(explicit["spec"]["imagePullSecrets"][0]["name"], "mine");
}

#[test]
fn rejects_unknown_service_account_and_priority_class() {
    let mut unknown = pod(json!({"serviceAccountName": "a"}));
    let message = admit(&mut unknown, None, None).unwrap_err();
    assert_eq!(message, "error looking up service account n/a: serviceaccount \"a\" not found");
    let mut unknown = pod(json!({"priorityClassName": "c"}));
    assert_eq!(dependencies(&unknown).priority_class, Some("c"));
    assert_eq!(admit(&mut unknown, None, None).unwrap_err(), "no PriorityClass with name c was found");
}

#[test]
fn sets_priority_from_class() {
    let class = json!({"value": 7, "preemptionPolicy": "Never"});
    let mut admitted = pod(json!({"priorityClassName": "c"}));
    admit(&mut admitted, None, Some(&class)).unwrap();
    assert_eq!(admitted["spec"]["priority"], 7);
    assert_eq!(admitted["spec"]["preemptionPolicy"], "Never");
    let mut other = pod(json!({"priorityClassName": "c", "priority": 8}));
    assert!(admit(&mut other, None, Some(&class)).unwrap_err().contains("computed 7"));
}

#[test]
fn mirror_pods_get_no_service_account() {
    let mut mirror = pod(containers());
    mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
    assert_eq!(dependencies(&mirror).service_account, None);
    admit(&mut mirror, None, None).unwrap();
    assert_eq!(mirror["spec"]["containers"], containers()["containers"]);
    assert!(mirror["spec"].get("serviceAccountName").is_none());
}

#[test]
fn a_pod_without_class_gets_the_default_one() {
    let class = |name: &str, value: i64, default: bool| json!({"metadata": {"name": name}, "value": value, "globalDefault": default});
    // (classes, Pod spec, expected class and priority or error)
    let empty_spec = json!({});
    let table = [
        (vec![class("a", 5, false)], empty_spec.clone(), Ok((None, 0))),
        (vec![class("a", 5, true)], empty_spec.clone(), Ok((Some("a"), 5))),
        (vec![class("a", 5, true), class("b", 3, true)], empty_spec, Ok((Some("b"), 3))),
        (vec![], json!({"priority": 0}), Ok((None, 0))),
        (vec![], json!({"priority": 9}), Err("the integer value of priority (9)")),
        (vec![], json!({"preemptionPolicy": "Never"}), Err("the string value of PreemptionPolicy (Never)")),
    ];
    for (classes, spec, expected) in table {
        let mut admitted = pod(spec.clone());
        let context = PodAdmissionContext { priority_classes: classes, ..PodAdmissionContext::default() };
        let result = mutate(&mut admitted, &context);
        match expected {
            Ok((class, priority)) => {
                result.unwrap();
                assert_eq!(admitted["spec"]["priorityClassName"].as_str(), class, "{spec}");
                assert_eq!(admitted["spec"]["priority"], priority, "{spec}");
            }
            Err(message) => assert!(result.as_ref().unwrap_err().starts_with(message), "{result:?}"),
        }
    }
}

#[test]
fn adds_default_tolerations() {
    let mut plain = pod(json!({}));
    admit(&mut plain, None, None).unwrap();
    let keys: Vec<_> = list_field(&plain["spec"], "tolerations").iter().map(|t| str_field(t, "key")).collect();
    assert_eq!(keys, ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"]);
    assert_eq!(plain["spec"]["tolerations"][0]["tolerationSeconds"], 300);
    for explicit in [
        json!([{"operator": "Exists"}]),
        json!([
            {"key": "node.kubernetes.io/not-ready", "operator": "Exists"},
            {"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute"},
        ]),
    ] {
        let mut tolerant = pod(json!({"tolerations": explicit}));
        admit(&mut tolerant, None, None).unwrap();
        assert_eq!(tolerant["spec"]["tolerations"], explicit);
    }
}

#[test]
fn new_node_is_tainted_once() {
    let taint = json!([{"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"}]);
    for node in [json!({}), json!({"spec": {}}), json!({"spec": {"taints": taint}})] {
        let mut tainted = node.clone();
        taint_new_node(&mut tainted);
        assert_eq!(tainted["spec"]["taints"], taint, "{node}");
    }
}

#[test]
fn node_cannot_change_restricted_labels_or_taints() {
    let node = |labels: Value, taints: Value| json!({"metadata": {"labels": labels}, "spec": {"taints": taints}});
    let old = node(json!({"kubernetes.io/hostname": "n"}), json!([]));
    for (label, allowed) in [
        ("kubernetes.io/hostname", true),
        ("node.kubernetes.io/instance-type", true),
        ("example.com/disk", true),
        ("notkubernetes.io/x", true),
        ("node-role.kubernetes.io/control-plane", false),
        ("node-restriction.kubernetes.io/secure", false),
        ("team.node-restriction.kubernetes.io/secure", false),
        ("x.k8s.io/y", false),
    ] {
        let labelled = node(json!({ label: "other" }), json!([]));
        let result = check_node_write("n", &labelled, &Value::Null);
        assert_eq!(result.is_ok(), allowed, "{label}: {result:?}");
        assert_eq!(check_node_write("n", &labelled, &old).is_ok(), allowed, "{label}");
    }
    let taints = json!([{"key": "a", "effect": "NoSchedule"}]);
    let tainted = node(json!({"kubernetes.io/hostname": "n"}), taints);
    assert_eq!(check_node_write("n", &tainted, &old).unwrap_err(), "node \"n\" is not allowed to modify taints");
    check_node_write("n", &tainted, &Value::Null).unwrap();
    assert!(
        check_pod_status("n", &old, &old).is_ok()
            && check_pod_status("n", &old, &json!({})).unwrap_err().contains("cannot update labels")
    );
}

#[test]
fn applies_runtime_class_overhead_and_scheduling() {
    let class = json!({
        "overhead": {"podFixed": {"cpu": "100m"}},
        "scheduling": {"nodeSelector": {"kind": "vm"}, "tolerations": [{"key": "vm", "operator": "Exists"}]},
    });
    let admit = |spec: Value, class: Option<&Value>| {
        let mut admitted = pod(spec);
        let context = PodAdmissionContext { runtime_class: class.cloned(), ..PodAdmissionContext::default() };
        mutate(&mut admitted, &context).and_then(|()| check(&admitted, &context)).map(|()| admitted)
    };
    let with_runtime_class = |mut spec: Value| {
        spec["runtimeClassName"] = "vm".into();
        spec
    };
    let spec = &admit(with_runtime_class(json!({"nodeSelector": {"zone": "a"}})), Some(&class)).unwrap()["spec"];
    assert_eq!(spec["overhead"], json!({"cpu": "100m"}));
    assert_eq!(spec["nodeSelector"], json!({"zone": "a", "kind": "vm"}));
    assert_eq!(list_field(spec, "tolerations").last().unwrap()["key"], "vm");
    assert!(admit(with_runtime_class(json!({"overhead": {"cpu": "0.1"}})), Some(&class)).is_ok(), "the same amount");
    let mismatch = "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead";
    let no_class_overhead = "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead";
    let conflict = "conflict: runtimeClass.scheduling.nodeSelector[kind] = vm; pod.spec.nodeSelector[kind] = metal";
    let plain = json!({"handler": "x"});
    let table = [
        (with_runtime_class(json!({})), None, "pod rejected: RuntimeClass \"vm\" not found"),
        (with_runtime_class(json!({"overhead": {"cpu": "1"}})), Some(&class), mismatch),
        (with_runtime_class(json!({"overhead": {"cpu": "1"}})), Some(&plain), no_class_overhead),
        (json!({"overhead": {"cpu": "1"}}), None, no_class_overhead),
        (with_runtime_class(json!({"nodeSelector": {"kind": "metal"}})), Some(&class), conflict),
    ];
    for (spec, class, message) in table {
        assert_eq!(admit(spec, class).unwrap_err(), message);
    }
}

#[test]
fn assigns_newest_default_class() {
    use classes::KindWithClass::{Claims, Ingresses};
    let class = |name: &str, created: &str, annotation: &str, default: &str| {
        let metadata = json!({"name": name, "creationTimestamp": created, "annotations": {annotation: default}});
        json!({ "metadata": metadata })
    };
    let (storage_annotation, ingress_annotation) =
        ("storageclass.kubernetes.io/is-default-class", "ingressclass.kubernetes.io/is-default-class");
    let (early, late) = ("2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z");
    let beta_annotation = "storageclass.beta.kubernetes.io/is-default-class";
    let table = [
        (
            Claims,
            vec![class("a", early, storage_annotation, "true"), class("b", late, storage_annotation, "true")],
            Some("b"),
        ),
        (
            Claims,
            vec![class("b", early, storage_annotation, "true"), class("a", early, storage_annotation, "true")],
            Some("a"),
        ),
        (
            Claims,
            vec![class("a", early, storage_annotation, "false"), class("b", early, ingress_annotation, "true")],
            None,
        ),
        (Claims, vec![class("a", early, beta_annotation, "true")], Some("a")),
        (Ingresses, vec![class("a", early, ingress_annotation, "true")], Some("a")),
        (Ingresses, vec![], None),
    ];
    for (kind, classes, expected) in table {
        let mut object = json!({"metadata": {}, "spec": {}});
        assert!(kind.needs_default(&object));
        kind.apply_default(&mut object, &classes);
        let field = if kind == Claims { "storageClassName" } else { "ingressClassName" };
        assert_eq!(object["spec"][field].as_str(), expected, "{kind:?} {classes:?}");
    }
    // An explicit empty name disables defaulting.
    assert!(!Claims.needs_default(&json!({"spec": {"storageClassName": ""}})));
    let annotated = |key: &str| json!({"metadata": {"annotations": {key: "x"}}, "spec": {}});
    assert!(!Claims.needs_default(&annotated("volume.beta.kubernetes.io/storage-class")));
    assert!(!Ingresses.needs_default(&annotated("kubernetes.io/ingress.class")));
}

#[test]
fn expansion_requires_bound_claim_and_class_support() {
    let claim = |size: &str, phase: &str| json!({"spec": {"resources": {"requests": {"storage": size}}}, "status": {"phase": phase}});
    assert!(classes::is_expansion(&claim("2Gi", "Bound"), &claim("1Gi", "Bound")));
    assert!(!classes::is_expansion(&claim("1024Mi", "Bound"), &claim("1Gi", "Bound")));
    let expandable_class = json!({"allowVolumeExpansion": true});
    assert_eq!(classes::check_expansion(&claim("1Gi", "Bound"), Some(&expandable_class)), Ok(()));
    let message = classes::check_expansion(&claim("1Gi", "Pending"), Some(&expandable_class)).unwrap_err();
    assert_eq!(message, "Only bound persistent volume claims can be expanded");
    for class in [None, Some(&json!({}))] {
        let message = classes::check_expansion(&claim("1Gi", "Bound"), class).unwrap_err();
        assert!(message.starts_with("only dynamically provisioned pvc can be resized"), "{message}");
    }
}
