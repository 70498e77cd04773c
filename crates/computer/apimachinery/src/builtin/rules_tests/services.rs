//! Services: what is theirs by default, what they keep, and what is refused.

use super::*;

fn service(spec: Value) -> Value {
    json!({"metadata": {"name": "s"}, "spec": spec})
}

#[test]
fn services_get_defaults() {
    let stored = good("Service", service(json!({"ports": [{"port": 80}], "selector": {"app": "a"}})), None);
    let expected = json!({
        "ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}], "selector": {"app": "a"}, "type": "ClusterIP",
        "sessionAffinity": "None", "internalTrafficPolicy": "Cluster", "ipFamilyPolicy": "SingleStack",
        "ipFamilies": ["IPv4"],
    });
    assert_eq!(stored["spec"], expected);
    assert_eq!(stored["status"], json!({"loadBalancer": {}}));
    let headless = good("Service", service(json!({"clusterIP": "None"})), None);
    assert_eq!(headless["spec"]["clusterIPs"], json!(["None"]));
}

#[test]
fn services_keep_their_addresses() {
    let address = "10.96.0.7";
    let node_port = service(json!({
        "type": "NodePort", "clusterIP": address, "ports": [{"port": 80, "nodePort": 30080}],
    }));
    let stored = good("Service", node_port, None);
    assert_eq!(stored["spec"]["externalTrafficPolicy"], "Cluster");
    // A user who writes what they know of it does not lose what was allocated.
    let short = good("Service", service(json!({"type": "NodePort", "ports": [{"port": 80}]})), Some(&stored));
    assert_eq!(short["spec"], stored["spec"]);
    let moved = service(json!({"type": "NodePort", "clusterIP": "10.96.0.8", "ports": [{"port": 80}]}));
    assert_eq!(
        wrong("Service", moved, Some(&stored)),
        ["spec.clusterIPs[0]: Invalid value: [\"10.96.0.8\"]: may not change once set"]
    );
    let headless = service(json!({"clusterIP": "None", "ports": [{"port": 80}], "selector": {"app": "a"}}));
    assert_eq!(
        wrong("Service", headless, Some(&stored)),
        ["spec.clusterIPs[0]: Invalid value: [\"None\"]: may not change once set"]
    );
    // The type takes with it what only it has a use for.
    let internal = good("Service", with(stored.clone(), "type", json!("ClusterIP")), Some(&stored));
    assert!(internal["spec"].get("externalTrafficPolicy").is_none());
    assert!(internal["spec"]["ports"][0].get("nodePort").is_none());
    assert_eq!(internal["spec"]["clusterIP"], address);
    let mut external = with(internal.clone(), "type", json!("ExternalName"));
    external["spec"]["externalName"] = "example.com".into();
    let external = good("Service", external, Some(&internal));
    assert!(external["spec"].get("clusterIP").is_none() && external["spec"].get("clusterIPs").is_none());
    let back = good("Service", with(external.clone(), "type", json!("ClusterIP")), Some(&external));
    assert_eq!(back["spec"]["externalName"], "example.com", "it does no harm");
}

/// With a port, unless it says which.
fn open(mut spec: Value) -> Value {
    if spec.get("ports").is_none() {
        spec["ports"] = json!([{"port": 80}]);
    }
    service(spec)
}

#[test]
fn node_ports_stay_with_the_names_of_ports() {
    let old = json!([{"name": "a", "port": 80, "nodePort": 30080}, {"name": "b", "port": 81, "nodePort": 30081}]);
    let stored = good("Service", service(json!({"type": "NodePort", "ports": old})), None);
    for (ports, expected) in [
        (json!([{"name": "a", "port": 90}, {"name": "b", "port": 80}]), json!([30080, 30081])),
        (json!([{"name": "b", "port": 80}, {"name": "c", "port": 81}]), json!([30081, null])),
        (json!([{"name": "a", "port": 80, "nodePort": 30081}, {"name": "b", "port": 81}]), json!([30081, null])),
    ] {
        let written = good("Service", service(json!({"type": "NodePort", "ports": ports})), Some(&stored));
        let kept: Value =
            written["spec"]["ports"].as_array().unwrap().iter().map(|port| port["nodePort"].clone()).collect();
        assert_eq!(kept, expected, "{ports}");
    }
    let unnamed =
        good("Service", service(json!({"type": "NodePort", "ports": [{"port": 1, "nodePort": 30001}]})), None);
    let moved = good("Service", service(json!({"type": "NodePort", "ports": [{"port": 2}]})), Some(&unnamed));
    assert_eq!(moved["spec"]["ports"][0]["nodePort"], 30001);
}

#[test]
fn load_balancers_keep_the_port_of_their_health() {
    let local = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"});
    let stored = good("Service", with(open(local.clone()), "healthCheckNodePort", json!(30300)), None);
    assert_eq!(good("Service", open(local), Some(&stored))["spec"], stored["spec"]);
    let errors = wrong("Service", with(stored.clone(), "healthCheckNodePort", json!(30301)), Some(&stored));
    assert_eq!(errors, ["spec.healthCheckNodePort: Forbidden: field is immutable"]);
    for (key, value) in [("externalTrafficPolicy", "Cluster"), ("type", "ClusterIP")] {
        let without = good("Service", with(stored.clone(), key, json!(value)), Some(&stored));
        assert!(without["spec"].get("healthCheckNodePort").is_none(), "{key}");
    }
}

/// As a Kubernetes without IPv6 has it.
#[test]
fn families_of_addresses() {
    for (spec, policy, families) in [
        (json!({}), "SingleStack", json!(["IPv4"])),
        (json!({"ipFamilyPolicy": "PreferDualStack"}), "PreferDualStack", json!(["IPv4"])),
        (json!({"clusterIP": "None"}), "RequireDualStack", json!(["IPv4", "IPv6"])),
        (json!({"clusterIP": "None", "ipFamilies": ["IPv6"]}), "RequireDualStack", json!(["IPv6", "IPv4"])),
        (json!({"clusterIP": "None", "ipFamilyPolicy": "SingleStack"}), "SingleStack", json!(["IPv4"])),
        (json!({"clusterIP": "None", "selector": {"app": "a"}}), "SingleStack", json!(["IPv4"])),
    ] {
        let stored = good("Service", open(spec.clone()), None);
        assert_eq!(stored["spec"]["ipFamilyPolicy"], policy, "{spec}");
        assert_eq!(stored["spec"]["ipFamilies"], families, "{spec}");
        assert_eq!(good("Service", open(spec), Some(&stored))["spec"], stored["spec"]);
        let single = good("Service", with(stored.clone(), "ipFamilyPolicy", json!("SingleStack")), Some(&stored));
        assert_eq!(single["spec"]["ipFamilies"], json!([families[0]]));
    }
}

#[test]
fn wrong_services_are_refused_in_upstreams_words() {
    let qualified = "name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with \
        an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is \
        '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')";
    let spoken = format!("spec.ports[0].appProtocol: Invalid value: \"a b\": {qualified}");
    let class = format!("spec.loadBalancerClass: Invalid value: \"a b\": {qualified}");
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
        (json!({"ports": [{"port": 1, "appProtocol": "a b"}]}), vec![&spoken]),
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
        (json!({"type": "LoadBalancer", "loadBalancerClass": "a b"}), vec![&class]),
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
        assert_eq!(wrong("Service", open(spec.clone()), None), expected, "{spec}");
    }
}

#[test]
fn wrong_families_are_refused_before_anything_else() {
    let (four, six) = ("10.96.0.7", "fd00::1");
    for (mut spec, expected) in [
        (
            json!({"clusterIP": "x"}),
            vec!["clusterIPs[0]: Invalid value: \"x\": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"],
        ),
        (
            json!({"clusterIPs": [four]}),
            vec!["clusterIPs: Invalid value: [\"10.96.0.7\"]: must be empty when `clusterIP` is not specified"],
        ),
        (
            json!({"clusterIP": four, "clusterIPs": ["10.96.0.8"]}),
            vec!["clusterIPs: Invalid value: [\"10.96.0.8\"]: first value must match `clusterIP`"],
        ),
        (
            json!({"clusterIP": four, "clusterIPs": [four, "10.96.0.8"]}),
            vec![
                "clusterIPs: Invalid value: [\"10.96.0.7\",\"10.96.0.8\"]: may specify no more than one IP for each IP family",
            ],
        ),
        (
            json!({"clusterIP": "None", "clusterIPs": ["None", four]}),
            vec!["clusterIPs: Invalid value: [\"None\",\"10.96.0.7\"]: 'None' must be the first and only value"],
        ),
        (
            json!({"clusterIP": four, "clusterIPs": [four, six]}),
            vec![
                "ipFamilyPolicy: Invalid value: \"SingleStack\": must be 'RequireDualStack' or 'PreferDualStack' when \
                 multiple cluster IPs are specified",
                "clusterIPs[1]: Invalid value: [\"10.96.0.7\",\"fd00::1\"]: IPv6 is not configured on this cluster",
            ],
        ),
        (
            json!({"clusterIP": six}),
            vec!["clusterIPs[0]: Invalid value: [\"fd00::1\"]: IPv6 is not configured on this cluster"],
        ),
        (
            json!({"clusterIP": four, "ipFamilies": ["IPv6"]}),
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
        assert_eq!(wrong("Service", open(spec.clone()), None), expected, "{spec}");
    }
}

#[test]
fn a_load_balancer_is_chosen_once() {
    let class = |class: &str| open(json!({"type": "LoadBalancer", "loadBalancerClass": class}));
    let stored = good("Service", class("a.b/x"), None);
    for (changed, shown) in [(class("a.b/y"), "\"a.b/y\""), (open(json!({"type": "LoadBalancer"})), "null")] {
        let expected = format!("spec.loadBalancerClass: Invalid value: {shown}: may not change once set");
        assert_eq!(wrong("Service", changed, Some(&stored)), [expected]);
    }
    let other = good("Service", with(stored.clone(), "type", json!("NodePort")), Some(&stored));
    assert!(other["spec"].get("loadBalancerClass").is_none());
}

#[test]
fn external_addresses_have_a_policy_of_traffic() {
    let stored = good("Service", open(json!({"externalIPs": ["1.2.3.4"]})), None);
    assert_eq!(stored["spec"]["externalTrafficPolicy"], "Cluster");
    let without = good("Service", with(stored.clone(), "externalIPs", json!([])), Some(&stored));
    assert!(without["spec"].get("externalTrafficPolicy").is_none());
}

#[test]
fn the_status_says_where_requests_are_taken() {
    let taken_at = |object: &Value, points: Value| {
        let mut object = object.clone();
        object["status"] = json!({"loadBalancer": {"ingress": points}});
        object
    };
    let balanced = good("Service", open(json!({"type": "LoadBalancer"})), None);
    let backend = json!({"service": {"name": "s", "port": {"number": 80}}});
    let ingress = json!({"metadata": {"name": "i"}, "spec": {"defaultBackend": backend}});
    let ingress = good("Ingress", ingress, None);
    for (point, expected) in [
        (json!({"ip": "x"}), "ip: Invalid value: \"x\": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"),
        (json!({"hostname": "1.2.3.4"}), "hostname: Invalid value: \"1.2.3.4\": must be a DNS name, not an IP address"),
    ] {
        for (kind, object) in [("Service", &balanced), ("Ingress", &ingress)] {
            let errors = wrong(kind, taken_at(object, json!([point])), Some(object));
            assert_eq!(errors, [format!("status.loadBalancer.ingress[0].{expected}")], "{kind}");
        }
    }
    for (point, expected) in [
        (json!({"ip": "1.2.3.4", "ipMode": "X"}), "Unsupported value: \"X\": supported values: \"Proxy\", \"VIP\""),
        (json!({"hostname": "a", "ipMode": "VIP"}), "Forbidden: may not be specified when `ip` is not set"),
    ] {
        let errors = wrong("Service", taken_at(&balanced, json!([point])), Some(&balanced));
        assert_eq!(errors, [format!("status.loadBalancer.ingress[0].ipMode: {expected}")]);
    }
    let at = good("Service", taken_at(&balanced, json!([{"ip": "1.2.3.4"}])), Some(&balanced));
    assert_eq!(at["status"]["loadBalancer"]["ingress"], json!([{"ip": "1.2.3.4", "ipMode": "VIP"}]));
    let internal = good("Service", with(at.clone(), "type", json!("ClusterIP")), Some(&at));
    assert_eq!(internal["status"], json!({"loadBalancer": {}}));
    assert_eq!(
        wrong("Service", taken_at(&internal, json!([{"ip": "1.2.3.4"}])), Some(&internal)),
        ["status.loadBalancer.ingress: Forbidden: may only be used when `spec.type` is 'LoadBalancer'"]
    );
}

#[test]
fn what_older_rules_took_stays_changeable() {
    let mut old = good("Service", service(json!({"ports": [{"port": 80}]})), None);
    old["spec"]["externalIPs"] = json!(["127.0.0.1"]);
    let validate = definition("Service").rules.validate.unwrap();
    let violations = |new: &Value| crate::definition::new_violations(validate, new, Some(&old)).len();
    let mut new = old.clone();
    new["spec"]["ports"][0]["port"] = 81.into();
    assert_eq!(violations(&new), 0);
    new["spec"]["externalIPs"] = json!(["127.0.0.1", "127.0.0.2"]);
    assert_eq!(violations(&new), 1);
}
