//! Checks that validation errors for nested fields match upstream.

use super::*;

const SUBDOMAIN_MESSAGE: &str = "a lowercase RFC 1123 subdomain must consist of";

/// Asserts that each object has exactly one error per expected prefix.
fn assert_errors(table: impl IntoIterator<Item = (&'static str, Value, Vec<String>)>) {
    for (kind, mut object, expected) in table {
        if object["metadata"].is_null() {
            object["metadata"] = json!({});
        }
        object["metadata"]["name"] = "x".into();
        let errors = errors_for(kind, object, None);
        let all_match =
            errors.len() == expected.len() && errors.iter().zip(&expected).all(|(e, prefix)| e.starts_with(prefix));
        assert!(all_match, "{kind}: {errors:#?} instead of {expected:#?}");
    }
}

#[test]
fn validates_ingresses_and_network_policies() {
    let backend = |port: Value| json!({"service": {"name": "s", "port": port}});
    let ingress = |class: &str, annotation: &str| {
        json!({
            "metadata": {"annotations": {"kubernetes.io/ingress.class": annotation}},
            "spec": {"defaultBackend": backend(json!({"number": 80})), "ingressClassName": class},
        })
    };
    let policy = |cidr: &str, except: &str| {
        let block = json!({"cidr": cidr, "except": [except]});
        json!({"spec": {"podSelector": {}, "ingress": [{"from": [{"ipBlock": block}]}]}})
    };
    let except = |range: &str, message: &str| {
        vec![format!("spec.ingress[0].from[0].ipBlock.except[0]: Invalid value: \"{range}\": {message}")]
    };
    let not_subset = "must be a strict subset of `cidr`";
    assert_errors([
        ("Ingress", ingress("a", "a"), vec![]),
        (
            "Ingress",
            ingress("a", "b"),
            vec![
                "annotations.kubernetes.io/ingress.class: Invalid value: \"b\": must match `ingressClassName` when both \
                 are specified"
                    .to_owned(),
            ],
        ),
        (
            "Ingress",
            json!({"spec": {"defaultBackend": backend(json!({"name": "A b"})), "tls": [{"secretName": "A b"}]}}),
            vec![
                format!("spec.tls[0].secretName: Invalid value: \"A b\": {SUBDOMAIN_MESSAGE}"),
                "spec.defaultBackend.service.port.name: Invalid value: \"A b\": must contain only".to_owned(),
            ],
        ),
        (
            "Ingress",
            json!({"spec": {"defaultBackend": {"resource": {"apiGroup": "A b", "kind": "a/b", "name": "c"}}}}),
            vec![
                format!("spec.defaultBackend.resource.apiGroup: Invalid value: \"A b\": {SUBDOMAIN_MESSAGE}"),
                "spec.defaultBackend.resource.kind: Invalid value: \"a/b\": may not contain '/'".to_owned(),
            ],
        ),
        ("NetworkPolicy", policy("10.0.0.0/24", "10.0.0.128/25"), vec![]),
        ("NetworkPolicy", policy("0.0.0.0/0", "10.0.0.0/8"), vec![]),
        ("NetworkPolicy", policy("10.0.0.0/24", "10.0.0.0/24"), except("10.0.0.0/24", not_subset)),
        ("NetworkPolicy", policy("10.0.0.0/24", "10.0.1.0/25"), except("10.0.1.0/25", not_subset)),
        ("NetworkPolicy", policy("10.0.0.0/24", "::/64"), except("::/64", not_subset)),
        ("NetworkPolicy", policy("10.0.0.0/24", "foo"), except("foo", "must be a valid CIDR value")),
        (
            "NetworkPolicy",
            json!({"spec": {"podSelector": {}, "ingress": [{"ports": [{"port": "A b"}]}]}}),
            vec!["spec.ingress[0].ports[0].port: Invalid value: \"A b\": must contain only".to_owned()],
        ),
    ]);
}

#[test]
fn validates_endpoints() {
    let zones = |names: &[&str]| names.iter().map(|name| json!({"name": name})).collect::<Value>();
    let too_many_zones = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
    let slice = |endpoint: Value, port: Value| {
        let mut endpoint = endpoint;
        endpoint["addresses"] = json!(["10.0.0.1"]);
        json!({"addressType": "IPv4", "endpoints": [endpoint], "ports": [port]})
    };
    assert_errors([
        (
            "EndpointSlice",
            slice(json!({"hostname": "A_b", "nodeName": "A b"}), json!({"appProtocol": "a b"})),
            vec![
                "endpoints[0].hostname: Invalid value: \"A_b\": a lowercase RFC 1123 label".to_owned(),
                format!("endpoints[0].nodeName: Invalid value: \"A b\": {SUBDOMAIN_MESSAGE}"),
                "ports[0].appProtocol: Invalid value: \"a b\": name part must consist of".to_owned(),
            ],
        ),
        (
            "EndpointSlice",
            slice(json!({"hints": {"forZones": zones(&["A b", "x", "x"])}}), json!({"appProtocol": "example.com/a"})),
            vec![
                "endpoints[0].hints.forZones[0].name: Invalid value: \"A b\": a valid label must be".to_owned(),
                "endpoints[0].hints.forZones[2].name: Duplicate value: \"x\"".to_owned(),
            ],
        ),
        (
            "EndpointSlice",
            slice(json!({"hints": {"forZones": zones(&too_many_zones)}}), json!({})),
            vec!["endpoints[0].hints.forZones: Too many: 9: must have at most 8 items".to_owned()],
        ),
        (
            "Endpoints",
            json!({"subsets": [{"addresses": [{"ip": "10.0.0.1", "hostname": "A b"}], "ports": [{"port": 80}]}]}),
            vec!["subsets[0].addresses[0].hostname: Invalid value: \"A b\"".to_owned()],
        ),
    ]);
}

#[test]
fn validates_secrets() {
    let secret = |type_: &str, key: &str, value: &str| json!({"type": format!("kubernetes.io/{type_}"), "stringData": {key: value}});
    let docker = |value: &str| secret("dockerconfigjson", ".dockerconfigjson", value);
    let redacted = |message: &str| {
        vec![format!("data[.dockerconfigjson]: Invalid value: \"<secret contents redacted>\": {message}")]
    };
    assert_errors([
        ("Secret", docker("{\"auths\": {}}"), vec![]),
        ("Secret", docker(""), redacted("unexpected end of JSON input")),
        ("Secret", docker("{} x"), redacted("invalid character 'x' after top-level value")),
        (
            "Secret",
            docker("[]"),
            redacted("json: cannot unmarshal array into Go value of type map[string]interface {}"),
        ),
        ("Secret", secret("ssh-auth", "ssh-privatekey", ""), vec!["data[ssh-privatekey]: Required value".to_owned()]),
        ("Secret", secret("ssh-auth", "ssh-privatekey", "key"), vec![]),
    ]);
}

#[test]
fn validates_nodes() {
    let ranges = |ranges: &[&str]| json!({"spec": {"podCIDRs": ranges}});
    let one_per_family = "may specify no more than one CIDR for each IP family";
    let negative =
        |field: &str| format!("status.{field}.cpu: Invalid value: \"-1\": must be greater than or equal to 0");
    let fractional = |field: &str| format!("status.{field}.a.b/x: Invalid value: \"1500m\": must be an integer");
    assert_errors([
        ("Node", ranges(&["10.0.0.0/24", "fd00::/64"]), vec![]),
        ("Node", ranges(&["foo"]), vec!["spec.podCIDRs[0]: Invalid value: \"foo\": must be a valid CIDR".to_owned()]),
        (
            "Node",
            ranges(&["10.0.0.0/24", "10.1.0.0/24"]),
            vec![format!("spec.podCIDRs: Invalid value: [\"10.0.0.0/24\",\"10.1.0.0/24\"]: {one_per_family}")],
        ),
        ("Node", json!({"status": {"capacity": {"cpu": "-1"}}}), vec![negative("capacity"), negative("allocatable")]),
        (
            "Node",
            json!({"status": {"capacity": {"a.b/x": "1500m", "cpu": "1500m"}}}),
            vec![fractional("capacity"), fractional("allocatable")],
        ),
    ]);
}

#[test]
fn validates_volume_sources() {
    let volume = |kind: &str, source: Value| json!({"spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], kind: source}});
    let iscsi = |name: &str, lun: u32| volume("iscsi", json!({"targetPortal": "a", "iqn": name, "lun": lun}));
    let spec_errors = |spec_errors: &[&str]| spec_errors.iter().map(|text| format!("spec.{text}")).collect::<Vec<_>>();
    assert_errors([
        ("PersistentVolume", iscsi("iqn.2001-04.com.example:disks", 0), vec![]),
        ("PersistentVolume", iscsi("eui.02004567A425678D", 255), vec![]),
        (
            "PersistentVolume",
            volume("iscsi", json!({"targetPortal": "a", "iqn": "iqn.2001-04.com.example:disks"})),
            vec![],
        ),
        (
            "PersistentVolume",
            iscsi("iqn.2001-04.com.example", 300),
            spec_errors(&[
                "iscsi.iqn: Invalid value: \"iqn.2001-04.com.example\": must be valid format",
                "iscsi.lun: Invalid value: 300: must be between 0 and 255, inclusive",
            ]),
        ),
        (
            "PersistentVolume",
            volume("fc", json!({})),
            spec_errors(&["fc.targetWWNs: Required value: must specify either targetWWNs or wwids, but not both"]),
        ),
        (
            "PersistentVolume",
            volume("fc", json!({"targetWWNs": ["a"]})),
            spec_errors(&["fc.lun: Required value: lun is required if targetWWNs is specified"]),
        ),
        ("PersistentVolume", volume("fc", json!({"wwids": ["a"]})), vec![]),
        (
            "PersistentVolume",
            volume("rbd", json!({"monitors": [], "image": ""})),
            spec_errors(&["rbd.monitors: Required value", "rbd.image: Required value"]),
        ),
        (
            "PersistentVolume",
            volume("cephfs", json!({"monitors": []})),
            spec_errors(&["cephfs.monitors: Required value"]),
        ),
        (
            "PersistentVolume",
            volume("azureFile", json!({"secretName": "", "shareName": "", "secretNamespace": ""})),
            spec_errors(&[
                "azureFile.secretName: Required value",
                "azureFile.shareName: Required value",
                "azureFile.secretNamespace: Required value",
            ]),
        ),
        (
            "PersistentVolume",
            volume("csi", json!({"driver": "A b", "volumeHandle": "v", "nodePublishSecretRef": {"name": "s"}})),
            spec_errors(&[
                "csi.driver: Invalid value: \"A b\": a lowercase RFC 1123 subdomain",
                "csi.nodePublishSecretRef.namespace: Required value",
            ]),
        ),
    ]);
}

#[test]
fn validates_bindings_and_limit_ranges() {
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"});
    let account = json!({"kind": "ServiceAccount", "name": "A b", "namespace": "n"});
    let user = json!({"kind": "User", "name": "A b"});
    let limit = |name: &str| json!({"spec": {"limits": [{"type": "Pod", "max": {name: "1"}}]}});
    assert_errors([
        (
            "RoleBinding",
            json!({"roleRef": role, "subjects": [user, account]}),
            vec![format!("subjects[1].name: Invalid value: \"A b\": {SUBDOMAIN_MESSAGE}")],
        ),
        ("LimitRange", limit("example.com/gpu"), vec![]),
        (
            "LimitRange",
            limit("gpu"),
            vec![
                "spec.limits[0].max[gpu]: Invalid value: \"gpu\": must be a standard resource type".to_owned(),
                "spec.limits[0].max[gpu]: Invalid value: \"gpu\": must be a standard resource for containers"
                    .to_owned(),
            ],
        ),
    ]);
}
