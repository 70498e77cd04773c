//! Tests of the default objects that every cluster starts with, such as namespaces, Services and RBAC roles.

use super::*;
use crate::definition::ResourceDefinition;
use std::collections::HashSet;

fn params() -> BaseParams {
    BaseParams {
        root_ca_pem: "pem".into(),
        kubernetes_ip: Ipv4Addr::new(10, 96, 0, 1),
        dns_ip: Ipv4Addr::new(10, 96, 0, 10),
        api_server: (Ipv4Addr::new(10, 0, 2, 2), 6443).into(),
        service_network: (Ipv4Addr::new(10, 96, 0, 0), 16),
    }
}

fn definition(object: &Value) -> &'static ResourceDefinition {
    crate::builtin::all()
        .iter()
        .find(|definition| {
            object["apiVersion"] == definition.gvk.api_version().as_str() && object["kind"] == definition.gvk.kind
        })
        .unwrap()
}

fn find_object<'a>(objects: &'a [Value], kind: &str, name: &str) -> &'a Value {
    objects.iter().find(|object| object["kind"] == kind && object["metadata"]["name"] == name).unwrap()
}

#[test]
fn objects_are_defaulted_and_valid() {
    for mut object in objects(&params()) {
        let definition = definition(&object);
        // The API server sets this time per cluster.
        if let Some(condition) = object.pointer_mut("/status/conditions/0") {
            condition["lastTransitionTime"] = "2026-01-01T00:00:00Z".into();
        }
        let name = format!("{} {}", definition.gvk.kind, object["metadata"]["name"]);
        assert!(definition.schema.validate(&object).is_empty(), "{name}: {:?}", definition.schema.validate(&object));
        let mut created = object.clone();
        definition.schema.apply_defaults(&mut created);
        if let Some(default) = definition.rules.default {
            default(&mut created);
        }
        if let Some(prepare) = definition.rules.prepare {
            prepare(&mut created, None);
        }
        // The default objects include the status that a controller would set.
        if object["status"]["conditions"].is_array() {
            created["status"] = object["status"].clone();
        }
        assert_eq!(created, object, "{name} lacks defaults");
        let errors = definition.rules.validate.map(|validate| validate(&object, None)).unwrap_or_default();
        assert!(errors.is_empty(), "{name}: {errors:?}");
        let namespace = object["metadata"].get("namespace").and_then(Value::as_str);
        assert_eq!(namespace.is_some(), definition.scope == crate::definition::Scope::Namespaced, "{name}");
        assert!(namespace.is_none_or(|namespace| NAMESPACES.contains(&namespace)), "{name}");
    }
}

#[test]
fn objects_are_unique() {
    let objects = objects(&params());
    let keys: HashSet<_> = objects
        .iter()
        .map(|object| format!("{} {} {}", object["kind"], object["metadata"]["namespace"], object["metadata"]["name"]))
        .collect();
    assert_eq!(keys.len(), objects.len());
    for namespace in NAMESPACES {
        find_object(&objects, "Namespace", namespace);
        assert!(keys.contains(&format!("\"ServiceAccount\" \"{namespace}\" \"default\"")));
        assert!(keys.contains(&format!("\"ConfigMap\" \"{namespace}\" \"kube-root-ca.crt\"")));
    }
}

#[test]
fn every_binding_has_its_role() {
    let objects = objects(&params());
    let bindings = objects.iter().filter(|object| object.get("roleRef").is_some());
    for binding in bindings {
        let role = &binding["roleRef"];
        find_object(&objects, role["kind"].as_str().unwrap(), role["name"].as_str().unwrap());
    }
}

#[test]
fn kube_dns_role_is_bound_to_its_service_account() {
    let objects = objects(&params());
    let account = json!([{"kind": "ServiceAccount", "name": "kube-dns", "namespace": "kube-system"}]);
    assert_eq!(find_object(&objects, "ClusterRoleBinding", "system:kube-dns")["subjects"], account);
}

/// Whether a ClusterRole allows `verb` on a resource.
fn allows(objects: &[Value], role: &str, verb: &str, group: &str, resource: &str) -> bool {
    let field_matches = |rule: &Value, key: &str, target: &str| {
        let items = rule[key].as_array().map(Vec::as_slice).unwrap_or_default();
        items.iter().any(|item| item == target || item == "*")
    };
    let rules = find_object(objects, "ClusterRole", role)["rules"].as_array().unwrap();
    rules.iter().any(|rule| {
        rule.get("resourceNames").is_none()
            && field_matches(rule, "verbs", verb)
            && field_matches(rule, "apiGroups", group)
            && field_matches(rule, "resources", resource)
    })
}

#[test]
fn user_facing_roles_grant_expected_access() {
    const RBAC: &str = "rbac.authorization.k8s.io";
    let objects = objects(&params());
    // (verb, group, resource, view, edit, admin, cluster-admin)
    let table = [
        ("get", "", "pods", [true, true, true, true]),
        ("get", "", "pods/log", [true, true, true, true]),
        ("get", "", "secrets", [false, true, true, true]),
        ("create", "", "pods/exec", [false, true, true, true]),
        ("create", "", "pods", [false, true, true, true]),
        ("patch", "apps", "deployments/scale", [false, true, true, true]),
        ("watch", "batch", "jobs", [true, true, true, true]),
        ("create", "", "serviceaccounts/token", [false, true, true, true]),
        ("create", RBAC, "rolebindings", [false, false, true, true]),
        ("create", RBAC, "clusterrolebindings", [false, false, false, true]),
        ("delete", "", "namespaces", [false, false, false, true]),
        ("delete", "", "nodes", [false, false, false, true]),
        ("create", "example.com", "things", [false, false, false, true]),
    ];
    for (verb, group, resource, expected) in table {
        let roles = ["view", "edit", "admin", "cluster-admin"];
        let actual = roles.map(|role| allows(&objects, role, verb, group, resource));
        assert_eq!(actual, expected, "{verb} {group}/{resource}");
    }
}

#[test]
fn aggregated_roles_have_the_rules_of_their_members() {
    let objects = objects(&params());
    for name in ["admin", "edit", "view"] {
        let role = find_object(&objects, "ClusterRole", name);
        let label = format!("rbac.authorization.k8s.io/aggregate-to-{name}");
        assert_eq!(role["aggregationRule"]["clusterRoleSelectors"][0]["matchLabels"][&label], "true");
        let mut members: Vec<_> =
            objects.iter().filter(|object| object["metadata"]["labels"].get(&label).is_some()).collect();
        members.sort_by_key(|member| member["metadata"]["name"].as_str().unwrap().to_owned());
        let member_rules: HashSet<_> =
            members.iter().flat_map(|member| member["rules"].as_array().unwrap()).map(Value::to_string).collect();
        let actual_rules: HashSet<_> = role["rules"].as_array().unwrap().iter().map(Value::to_string).collect();
        assert_eq!(member_rules, actual_rules, "{name}");
    }
}

#[test]
fn anonymous_users_get_only_public_info() {
    let objects = objects(&params());
    let anonymous_bindings: Vec<_> = objects
        .iter()
        .filter(|object| {
            object["subjects"].as_array().is_some_and(|s| s.iter().any(|s| s["name"] == "system:unauthenticated"))
        })
        .map(|object| object["metadata"]["name"].as_str().unwrap())
        .collect();
    assert_eq!(anonymous_bindings, ["system:public-info-viewer"]);
}

#[test]
fn objects_reflect_base_params() {
    let objects = objects(&params());
    let kubernetes = find_object(&objects, "Service", "kubernetes");
    assert_eq!(kubernetes["spec"]["clusterIP"], "10.96.0.1");
    assert_eq!(kubernetes["spec"]["ports"][0]["targetPort"], 6443);
    let (endpoints, slice) =
        (find_object(&objects, "Endpoints", "kubernetes"), find_object(&objects, "EndpointSlice", "kubernetes"));
    assert_eq!(endpoints["subsets"][0]["addresses"][0]["ip"], "10.0.2.2");
    assert_eq!(
        (&slice["endpoints"][0]["addresses"][0], &slice["ports"][0]["port"]),
        (&json!("10.0.2.2"), &json!(6443))
    );
    assert_eq!(find_object(&objects, "ServiceCIDR", "kubernetes")["spec"]["cidrs"], json!(["10.96.0.0/16"]));
    assert_eq!(find_object(&objects, "Service", "kube-dns")["spec"]["clusterIPs"], json!(["10.96.0.10"]));
    assert_eq!(find_object(&objects, "ConfigMap", ROOT_CA_CONFIG_MAP)["data"]["ca.crt"], "pem");
}

#[test]
fn every_group_has_its_api_service() {
    let objects = objects(&params());
    for definition in crate::builtin::all() {
        let (group, version) = (&definition.gvk.group, &definition.gvk.version);
        // `apiregistration.k8s.io` has no APIService of its own.
        if group != "apiregistration.k8s.io" {
            find_object(&objects, "APIService", &format!("{version}.{group}"));
        }
    }
}

#[test]
fn every_flow_has_its_priority_level() {
    let objects = objects(&params());
    let schemas: Vec<&Value> = objects.iter().filter(|object| object["kind"] == "FlowSchema").collect();
    assert_eq!(schemas.len(), 13);
    for schema in schemas {
        let level = schema["spec"]["priorityLevelConfiguration"]["name"].as_str().unwrap();
        find_object(&objects, "PriorityLevelConfiguration", level);
    }
}
