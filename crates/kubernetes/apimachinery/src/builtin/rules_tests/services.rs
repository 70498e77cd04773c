//! Tests of Service defaults, updates and validation.
//!
//! `assert_valid` and `errors_for` default and validate an object, and return the result or the error messages. Their
//! last argument is the stored object for an update, or `None` for a create.

use super::*;

fn service(spec: Value) -> Value {
    json!({"metadata": {"name": "s"}, "spec": spec})
}

#[test]
fn services_get_defaults() {
    let stored = assert_valid("Service", service(json!({"ports": [{"port": 80}], "selector": {"app": "a"}})), None);
    let expected = json!({
        "ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}], "selector": {"app": "a"}, "type": "ClusterIP",
        "sessionAffinity": "None", "internalTrafficPolicy": "Cluster", "ipFamilyPolicy": "SingleStack",
        "ipFamilies": ["IPv4"],
    });
    assert_eq!(stored["spec"], expected);
    assert_eq!(stored["status"], json!({"loadBalancer": {}}));
    let headless = assert_valid("Service", service(json!({"clusterIP": "None"})), None);
    assert_eq!(headless["spec"]["clusterIPs"], json!(["None"]));
}

#[test]
fn services_keep_their_addresses() {
    let cluster_ip = "10.96.0.7";
    let node_port = service(json!({
        "type": "NodePort", "clusterIP": cluster_ip, "ports": [{"port": 80, "nodePort": 30080}],
    }));
    let stored = assert_valid("Service", node_port, None);
    assert_eq!(stored["spec"]["externalTrafficPolicy"], "Cluster");
    // An update that omits allocated values keeps them.
    let reapplied =
        assert_valid("Service", service(json!({"type": "NodePort", "ports": [{"port": 80}]})), Some(&stored));
    assert_eq!(reapplied["spec"], stored["spec"]);
    let updated = service(json!({"type": "NodePort", "clusterIP": "10.96.0.8", "ports": [{"port": 80}]}));
    assert_eq!(
        errors_for("Service", updated, Some(&stored)),
        ["spec.clusterIPs[0]: Invalid value: [\"10.96.0.8\"]: may not change once set"]
    );
    let headless = service(json!({"clusterIP": "None", "ports": [{"port": 80}], "selector": {"app": "a"}}));
    assert_eq!(
        errors_for("Service", headless, Some(&stored)),
        ["spec.clusterIPs[0]: Invalid value: [\"None\"]: may not change once set"]
    );
    // Changing the type clears the fields specific to the old type.
    let internal = assert_valid("Service", with_spec(stored.clone(), "type", json!("ClusterIP")), Some(&stored));
    assert!(internal["spec"].get("externalTrafficPolicy").is_none());
    assert!(internal["spec"]["ports"][0].get("nodePort").is_none());
    assert_eq!(internal["spec"]["clusterIP"], cluster_ip);
    let mut external = with_spec(internal.clone(), "type", json!("ExternalName"));
    external["spec"]["externalName"] = "example.com".into();
    let external = assert_valid("Service", external, Some(&internal));
    assert!(external["spec"].get("clusterIP").is_none() && external["spec"].get("clusterIPs").is_none());
    let reverted = assert_valid("Service", with_spec(external.clone(), "type", json!("ClusterIP")), Some(&external));
    assert_eq!(reverted["spec"]["externalName"], "example.com", "externalName is not cleared");
}

/// Builds a Service, adding port 80 if the spec has no ports.
fn service_with_port(mut spec: Value) -> Value {
    if spec.get("ports").is_none() {
        spec["ports"] = json!([{"port": 80}]);
    }
    service(spec)
}

#[test]
fn node_ports_are_preserved_by_port_name() {
    let old = json!([{"name": "a", "port": 80, "nodePort": 30080}, {"name": "b", "port": 81, "nodePort": 30081}]);
    let stored = assert_valid("Service", service(json!({"type": "NodePort", "ports": old})), None);
    for (ports, expected) in [
        (json!([{"name": "a", "port": 90}, {"name": "b", "port": 80}]), json!([30080, 30081])),
        (json!([{"name": "b", "port": 80}, {"name": "c", "port": 81}]), json!([30081, null])),
        (json!([{"name": "a", "port": 80, "nodePort": 30081}, {"name": "b", "port": 81}]), json!([30081, null])),
    ] {
        let written = assert_valid("Service", service(json!({"type": "NodePort", "ports": ports})), Some(&stored));
        let node_ports: Value =
            written["spec"]["ports"].as_array().unwrap().iter().map(|port| port["nodePort"].clone()).collect();
        assert_eq!(node_ports, expected, "{ports}");
    }
    let unnamed =
        assert_valid("Service", service(json!({"type": "NodePort", "ports": [{"port": 1, "nodePort": 30001}]})), None);
    let updated = assert_valid("Service", service(json!({"type": "NodePort", "ports": [{"port": 2}]})), Some(&unnamed));
    assert_eq!(updated["spec"]["ports"][0]["nodePort"], 30001);
}

#[test]
fn health_check_node_port_is_preserved() {
    let local = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"});
    let stored =
        assert_valid("Service", with_spec(service_with_port(local.clone()), "healthCheckNodePort", json!(30300)), None);
    assert_eq!(assert_valid("Service", service_with_port(local), Some(&stored))["spec"], stored["spec"]);
    let errors = errors_for("Service", with_spec(stored.clone(), "healthCheckNodePort", json!(30301)), Some(&stored));
    assert_eq!(errors, ["spec.healthCheckNodePort: Forbidden: field is immutable"]);
    for (key, value) in [("externalTrafficPolicy", "Cluster"), ("type", "ClusterIP")] {
        let cleared = assert_valid("Service", with_spec(stored.clone(), key, json!(value)), Some(&stored));
        assert!(cleared["spec"].get("healthCheckNodePort").is_none(), "{key}");
    }
}

/// Matches an IPv4-only Kubernetes cluster.
#[test]
fn defaults_ip_families() {
    for (spec, policy, families) in [
        (json!({}), "SingleStack", json!(["IPv4"])),
        (json!({"ipFamilyPolicy": "PreferDualStack"}), "PreferDualStack", json!(["IPv4"])),
        (json!({"clusterIP": "None"}), "RequireDualStack", json!(["IPv4", "IPv6"])),
        (json!({"clusterIP": "None", "ipFamilies": ["IPv6"]}), "RequireDualStack", json!(["IPv6", "IPv4"])),
        (json!({"clusterIP": "None", "ipFamilyPolicy": "SingleStack"}), "SingleStack", json!(["IPv4"])),
        (json!({"clusterIP": "None", "selector": {"app": "a"}}), "SingleStack", json!(["IPv4"])),
    ] {
        let stored = assert_valid("Service", service_with_port(spec.clone()), None);
        assert_eq!(stored["spec"]["ipFamilyPolicy"], policy, "{spec}");
        assert_eq!(stored["spec"]["ipFamilies"], families, "{spec}");
        assert_eq!(assert_valid("Service", service_with_port(spec), Some(&stored))["spec"], stored["spec"]);
        let single_stack =
            assert_valid("Service", with_spec(stored.clone(), "ipFamilyPolicy", json!("SingleStack")), Some(&stored));
        assert_eq!(single_stack["spec"]["ipFamilies"], json!([families[0]]));
    }
}

#[test]
fn service_errors_match_upstream() {
    let qualified_name_message = "name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with \
        an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is \
        '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')";
    let protocol_error = format!("spec.ports[0].appProtocol: Invalid value: \"a b\": {qualified_name_message}");
    let class_error = format!("spec.loadBalancerClass: Invalid value: \"a b\": {qualified_name_message}");
    for (spec, expected) in [
        (json!({"ports": []}), vec!["spec.ports: Required value"]),
        (
            json!({"ports": [{"port": 0, "targetPort": 1}]}),
            vec!["spec.ports[0].port: Invalid value: 0: must be between 1 and 65535, inclusive"],
        ),
        (json!({"type": "ExternalName"}), vec!["spec.externalName: Required value"]),
        (
            json!({"type": "ExternalName", "externalName": "a.b", "clusterIP": "None", "ipFamilies": ["IPv4"]}),
            vec![
                "spec.clusterIPs: Forbidden: may not be set for ExternalName services",
                "spec.ipFamilies: Forbidden: may not be set for ExternalName services",
            ],
        ),
        (
            json!({"ports": [{"port": 1, "nodePort": 30000}]}),
            vec!["spec.ports[0].nodePort: Forbidden: may not be used when `type` is 'ClusterIP'"],
        ),
        (json!({"ports": [{"port": 1, "appProtocol": "a b"}]}), vec![&protocol_error]),
        (
            json!({"trafficDistribution": "Foo"}),
            vec![
                "spec.trafficDistribution: Unsupported value: \"Foo\": supported values: \"PreferClose\", \
                 \"PreferSameZone\", \"PreferSameNode\"",
            ],
        ),
        (
            json!({"externalIPs": ["127.0.0.1", "0.0.0.0", "x", "1.2.3.4"]}),
            vec![
                "spec.externalIPs[0]: Invalid value: \"127.0.0.1\": may not be in the loopback range (127.0.0.0/8, ::1/128)",
                "spec.externalIPs[1]: Invalid value: \"0.0.0.0\": may not be unspecified (0.0.0.0)",
                "spec.externalIPs[2]: Invalid value: \"x\": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)",
            ],
        ),
        (json!({"type": "LoadBalancer", "loadBalancerClass": "a b"}), vec![&class_error]),
        (
            json!({"loadBalancerClass": "a b", "allocateLoadBalancerNodePorts": false}),
            vec![
                "spec.allocateLoadBalancerNodePorts: Forbidden: may only be used when `type` is 'LoadBalancer'",
                "spec.loadBalancerClass: Forbidden: may only be used when `type` is 'LoadBalancer'",
            ],
        ),
        (
            json!({"loadBalancerSourceRanges": [" 10.0.0.0/8 ", "10.0.0.0/33"]}),
            vec![
                "spec.LoadBalancerSourceRanges: Forbidden: may only be used when `type` is 'LoadBalancer'",
                "spec.LoadBalancerSourceRanges[1]: Invalid value: \"10.0.0.0/33\": must be a valid CIDR value, \
                 (e.g. 10.9.8.0/24 or 2001:db8::/64)",
            ],
        ),
        (
            json!({"type": "LoadBalancer", "healthCheckNodePort": 30300}),
            vec![
                "spec.healthCheckNodePort: Invalid value: 30300: may only be set when `type` is 'LoadBalancer' and \
                 `externalTrafficPolicy` is 'Local'",
            ],
        ),
        (
            json!({"type": "ExternalName", "externalName": "a.b", "externalIPs": ["1.2.3.4"], "externalTrafficPolicy": "Local"}),
            vec![
                "spec.externalTrafficPolicy: Invalid value: \"Local\": may only be set for externally-accessible services",
            ],
        ),
    ] {
        assert_eq!(errors_for("Service", service_with_port(spec.clone()), None), expected, "{spec}");
    }
}

#[test]
fn ip_family_errors_take_precedence() {
    let (ipv4, ipv6) = ("10.96.0.7", "fd00::1");
    for (mut spec, expected) in [
        (
            json!({"clusterIP": "x"}),
            vec!["clusterIPs[0]: Invalid value: \"x\": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"],
        ),
        (
            json!({"clusterIPs": [ipv4]}),
            vec!["clusterIPs: Invalid value: [\"10.96.0.7\"]: must be empty when `clusterIP` is not specified"],
        ),
        (
            json!({"clusterIP": ipv4, "clusterIPs": ["10.96.0.8"]}),
            vec!["clusterIPs: Invalid value: [\"10.96.0.8\"]: first value must match `clusterIP`"],
        ),
        (
            json!({"clusterIP": ipv4, "clusterIPs": [ipv4, "10.96.0.8"]}),
            vec![
                "clusterIPs: Invalid value: [\"10.96.0.7\",\"10.96.0.8\"]: may specify no more than one IP for each IP family",
            ],
        ),
        (
            json!({"clusterIP": "None", "clusterIPs": ["None", ipv4]}),
            vec!["clusterIPs: Invalid value: [\"None\",\"10.96.0.7\"]: 'None' must be the first and only value"],
        ),
        (
            json!({"clusterIP": ipv4, "clusterIPs": [ipv4, ipv6]}),
            vec![
                "ipFamilyPolicy: Invalid value: \"SingleStack\": must be 'RequireDualStack' or 'PreferDualStack' when \
                 multiple cluster IPs are specified",
                "clusterIPs[1]: Invalid value: [\"10.96.0.7\",\"fd00::1\"]: IPv6 is not configured on this cluster",
            ],
        ),
        (
            json!({"clusterIP": ipv6}),
            vec!["clusterIPs[0]: Invalid value: [\"fd00::1\"]: IPv6 is not configured on this cluster"],
        ),
        (
            json!({"clusterIP": ipv4, "ipFamilies": ["IPv6"]}),
            vec!["clusterIPs[0]: Invalid value: \"10.96.0.7\": expected an IPv6 value as indicated by `ipFamilies[0]`"],
        ),
        (
            json!({"ipFamilies": ["IPv6"]}),
            vec!["ipFamilies[0]: Invalid value: \"IPv6\": not configured on this cluster"],
        ),
        (json!({"ipFamilies": ["IPv4", "IPv4"]}), vec!["ipFamilies[1]: Duplicate value: \"IPv4\""]),
        (
            json!({"ipFamilies": ["IPv5"]}),
            vec!["ipFamilies[0]: Unsupported value: \"IPv5\": supported values: \"IPv4\", \"IPv6\""],
        ),
        (
            json!({"ipFamilies": ["IPv4", "IPv6"]}),
            vec![
                "ipFamilyPolicy: Invalid value: \"SingleStack\": must be 'RequireDualStack' or 'PreferDualStack' when \
                 multiple IP families are specified",
            ],
        ),
        (
            json!({"ipFamilyPolicy": "RequireDualStack"}),
            vec![
                "ipFamilyPolicy: Invalid value: \"RequireDualStack\": this cluster is not configured for dual-stack services",
            ],
        ),
    ] {
        spec["loadBalancerClass"] = "x".into();
        let expected: Vec<_> = expected.iter().map(|error| format!("spec.{error}")).collect();
        assert_eq!(errors_for("Service", service_with_port(spec.clone()), None), expected, "{spec}");
    }
}

#[test]
fn load_balancer_class_is_immutable() {
    let class = |class: &str| service_with_port(json!({"type": "LoadBalancer", "loadBalancerClass": class}));
    let stored = assert_valid("Service", class("a.b/x"), None);
    for (changed, reported_value) in
        [(class("a.b/y"), "\"a.b/y\""), (service_with_port(json!({"type": "LoadBalancer"})), "null")]
    {
        let expected = format!("spec.loadBalancerClass: Invalid value: {reported_value}: may not change once set");
        assert_eq!(errors_for("Service", changed, Some(&stored)), [expected]);
    }
    let other = assert_valid("Service", with_spec(stored.clone(), "type", json!("NodePort")), Some(&stored));
    assert!(other["spec"].get("loadBalancerClass").is_none());
}

#[test]
fn external_ips_enable_external_traffic_policy() {
    let stored = assert_valid("Service", service_with_port(json!({"externalIPs": ["1.2.3.4"]})), None);
    assert_eq!(stored["spec"]["externalTrafficPolicy"], "Cluster");
    let cleared = assert_valid("Service", with_spec(stored.clone(), "externalIPs", json!([])), Some(&stored));
    assert!(cleared["spec"].get("externalTrafficPolicy").is_none());
}

#[test]
fn validates_load_balancer_status() {
    let with_ingress = |object: &Value, ingress_entries: Value| {
        let mut object = object.clone();
        object["status"] = json!({"loadBalancer": {"ingress": ingress_entries}});
        object
    };
    let load_balancer = assert_valid("Service", service_with_port(json!({"type": "LoadBalancer"})), None);
    let backend = json!({"service": {"name": "s", "port": {"number": 80}}});
    let ingress = json!({"metadata": {"name": "i"}, "spec": {"defaultBackend": backend}});
    let ingress = assert_valid("Ingress", ingress, None);
    for (ingress_entry, expected) in [
        (json!({"ip": "x"}), "ip: Invalid value: \"x\": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"),
        (json!({"hostname": "1.2.3.4"}), "hostname: Invalid value: \"1.2.3.4\": must be a DNS name, not an IP address"),
    ] {
        for (kind, object) in [("Service", &load_balancer), ("Ingress", &ingress)] {
            let errors = errors_for(kind, with_ingress(object, json!([ingress_entry])), Some(object));
            assert_eq!(errors, [format!("status.loadBalancer.ingress[0].{expected}")], "{kind}");
        }
    }
    for (ingress_entry, expected) in [
        (json!({"ip": "1.2.3.4", "ipMode": "X"}), "Unsupported value: \"X\": supported values: \"Proxy\", \"VIP\""),
        (json!({"hostname": "a", "ipMode": "VIP"}), "Forbidden: may not be specified when `ip` is not set"),
    ] {
        let errors = errors_for("Service", with_ingress(&load_balancer, json!([ingress_entry])), Some(&load_balancer));
        assert_eq!(errors, [format!("status.loadBalancer.ingress[0].ipMode: {expected}")]);
    }
    let provisioned =
        assert_valid("Service", with_ingress(&load_balancer, json!([{"ip": "1.2.3.4"}])), Some(&load_balancer));
    assert_eq!(provisioned["status"]["loadBalancer"]["ingress"], json!([{"ip": "1.2.3.4", "ipMode": "VIP"}]));
    let internal =
        assert_valid("Service", with_spec(provisioned.clone(), "type", json!("ClusterIP")), Some(&provisioned));
    assert_eq!(internal["status"], json!({"loadBalancer": {}}));
    assert_eq!(
        errors_for("Service", with_ingress(&internal, json!([{"ip": "1.2.3.4"}])), Some(&internal)),
        ["status.loadBalancer.ingress: Forbidden: may only be used when `spec.type` is 'LoadBalancer'"]
    );
}

#[test]
fn existing_violations_do_not_block_updates() {
    let mut old = assert_valid("Service", service(json!({"ports": [{"port": 80}]})), None);
    old["spec"]["externalIPs"] = json!(["127.0.0.1"]);
    let validate = definition("Service").rules.validate.unwrap();
    let violation_count = |new: &Value| crate::definition::new_violations(validate, new, Some(&old)).len();
    let mut new = old.clone();
    new["spec"]["ports"][0]["port"] = 81.into();
    assert_eq!(violation_count(&new), 0);
    new["spec"]["externalIPs"] = json!(["127.0.0.1", "127.0.0.2"]);
    assert_eq!(violation_count(&new), 1);
}
