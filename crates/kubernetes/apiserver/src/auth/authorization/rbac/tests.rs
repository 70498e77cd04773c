//! Tests RBAC decisions and rule coverage.

use super::*;
use serde_json::json;

fn user(name: &str, groups: &[&str]) -> UserInfo {
    UserInfo { name: name.into(), groups: groups.iter().map(|g| (*g).to_owned()).collect(), ..UserInfo::default() }
}

/// Parses `verb group/resource/subresource namespace name` or `verb /path`. A `-` is an empty value.
fn attributes(text: &str) -> Attributes {
    let words: Vec<&str> = text.split(' ').map(|w| if w == "-" { "" } else { w }).collect();
    if words[1].starts_with('/') {
        return Attributes { verb: words[0].into(), path: Some(words[1].into()), ..Attributes::default() };
    }
    let resource: Vec<&str> = words[1].split('/').collect();
    Attributes {
        verb: words[0].into(),
        group: resource[0].replace("core", ""),
        resource: resource[1].into(),
        subresource: resource.get(2).copied().unwrap_or_default().into(),
        namespace: words[2].into(),
        name: words.get(3).copied().unwrap_or_default().into(),
        ..Attributes::default()
    }
}

fn role(name: &str, namespace: Option<&str>, rules: Value) -> Value {
    let mut role = json!({"metadata": {"name": name}, "rules": rules});
    if let Some(namespace) = namespace {
        role["metadata"]["namespace"] = namespace.into();
    }
    role
}

fn binding(namespace: Option<&str>, kind: &str, role: &str, subjects: Value) -> Value {
    let mut binding = json!({"metadata": {"name": "b"}, "roleRef": {"kind": kind, "name": role}, "subjects": subjects});
    if let Some(namespace) = namespace {
        binding["metadata"]["namespace"] = namespace.into();
    }
    binding
}

fn sample_rules() -> Rules {
    compile([
        vec![role(
            "pods",
            Some("a"),
            json!([{"verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods", "pods/log"]},
                   {"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"], "resourceNames": ["one"]}]),
        )],
        vec![
            binding(Some("a"), "Role", "pods", json!([{"kind": "User", "name": "ann"}])),
            binding(Some("b"), "Role", "pods", json!([{"kind": "User", "name": "ann"}])),
            binding(Some("b"), "ClusterRole", "view", json!([{"kind": "ServiceAccount", "name": "bot"}])),
        ],
        vec![
            role(
                "all",
                None,
                json!([{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}, {"verbs": ["*"], "nonResourceURLs": ["*"]}]),
            ),
            role("health", None, json!([{"verbs": ["get"], "nonResourceURLs": ["/healthz", "/livez/*"]}])),
            role("scale", None, json!([{"verbs": ["update"], "apiGroups": ["apps"], "resources": ["*/scale"]}])),
            json!({"metadata": {"name": "part", "labels": {"view": "true"}},
                   "rules": [{"verbs": ["get"], "apiGroups": ["apps"], "resources": ["deployments"]}]}),
            json!({"metadata": {"name": "view"},
                   "rules": [{"verbs": ["get"], "apiGroups": ["apps"], "resources": ["replicasets"]}],
                   "aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"view": "true"}}]}}),
        ],
        vec![
            binding(None, "ClusterRole", "all", json!([{"kind": "Group", "name": "admins"}])),
            binding(None, "ClusterRole", "health", json!([{"kind": "Group", "name": "everyone"}])),
            binding(None, "ClusterRole", "scale", json!([{"kind": "ServiceAccount", "namespace": "b", "name": "bot"}])),
            binding(None, "ClusterRole", "absent", json!([{"kind": "User", "name": "ann"}])),
        ],
    ]
    .concat())
}

fn compile(objects: Vec<Value>) -> Rules {
    let mut compiler = Compiler::default();
    for object in objects {
        compiler.add(&object);
    }
    compiler.finish()
}

#[test]
fn allows_only_the_granted_requests() {
    let rules = sample_rules();
    let table: &[(&str, &str, &[&str], bool)] = &[
        ("get core/pods a x", "ann", &[], true),
        ("list core/pods a", "ann", &[], true),
        ("get core/pods/log a x", "ann", &[], true),
        ("get core/pods/exec a x", "ann", &[], false),
        ("delete core/pods a x", "ann", &[], false),
        ("get core/pods b x", "ann", &[], false),
        ("list core/pods -", "ann", &[], false),
        ("get apps/pods a x", "ann", &[], false),
        ("get core/secrets a one", "ann", &[], true),
        ("get core/secrets a two", "ann", &[], false),
        ("list core/secrets a", "ann", &[], false),
        ("get core/pods a x", "bob", &[], false),
        ("delete core/nodes - x", "bob", &["admins"], true),
        ("get /metrics", "bob", &["admins"], true),
        ("get /healthz", "bob", &["everyone"], true),
        ("get /livez/ping", "bob", &["everyone"], true),
        ("get /healthz/ping", "bob", &["everyone"], false),
        ("post /healthz", "bob", &["everyone"], false),
        ("get apps/deployments b x", "system:serviceaccount:b:bot", &[], true),
        ("get apps/deployments a x", "system:serviceaccount:b:bot", &[], false),
        ("get apps/replicasets b x", "system:serviceaccount:b:bot", &[], false),
        ("get apps/deployments b x", "system:serviceaccount:a:bot", &[], false),
        ("update apps/deployments/scale a x", "system:serviceaccount:b:bot", &[], true),
        ("update apps/deployments a x", "system:serviceaccount:b:bot", &[], false),
    ];
    for (text, name, groups, allowed) in table {
        assert_eq!(rules.allows(&user(name, groups), &attributes(text)), *allowed, "{name} {groups:?}: {text}");
    }
}

#[test]
fn rules_cover_only_permissions_that_are_held() {
    let parse = |value: Value| parse_rules(&json!({"rules": value}));
    let held = parse(json!([
        {"verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods", "*/status"]},
        {"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"], "resourceNames": ["one"]},
        {"verbs": ["get"], "nonResourceURLs": ["/a/*"]},
    ]));
    let table = [
        (json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}), true),
        (json!({"verbs": ["get", "delete"], "apiGroups": [""], "resources": ["pods"]}), false),
        (json!({"verbs": ["*"], "apiGroups": [""], "resources": ["pods"]}), false),
        (json!({"verbs": ["get"], "apiGroups": ["*"], "resources": ["pods"]}), false),
        (json!({"verbs": ["get"], "apiGroups": [""], "resources": ["*"]}), false),
        (json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods/status"]}), true),
        (json!({"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"]}), false),
        (json!({"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"], "resourceNames": ["one"]}), true),
        (
            json!({"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"], "resourceNames": ["one", "two"]}),
            false,
        ),
        (json!({"verbs": ["get"], "nonResourceURLs": ["/a/b", "/a/*"]}), true),
        (json!({"verbs": ["get"], "nonResourceURLs": ["*"]}), false),
    ];
    for (granted, covered) in table {
        let rule = parse(json!([granted])).remove(0);
        assert_eq!(Coverage::new(held.iter()).covers(&rule), Some(covered), "{granted}");
    }
    let everything = parse(
        json!([{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}, {"verbs": ["*"], "nonResourceURLs": ["*"]}]),
    );
    assert!(everything.iter().all(|rule| Coverage::new(everything.iter()).covers(rule) == Some(true)));
}

fn url_rules(prefix: &str, count: usize) -> Value {
    (0..count).map(|index| json!({"verbs": ["get"], "nonResourceURLs": [format!("/{prefix}{index}")]})).collect()
}

fn aggregated(name: &str, rules: Value) -> Value {
    json!({"metadata": {"name": name}, "rules": rules, "aggregationRule": {"clusterRoleSelectors": [{}]}})
}

#[test]
fn a_large_role_is_evaluated_once_however_often_it_is_bound() {
    let mut objects = vec![role("large", None, url_rules("a", 30_000)), aggregated("all", json!([]))];
    let subjects: Value = vec![json!({"kind": "Group", "name": "g"}); 10_000].into();
    objects.extend(["large", "all"].map(|name| binding(None, "ClusterRole", name, subjects.clone())));
    let (rules, member) = (compile(objects), user("ann", &["g"; 10_000]));
    assert_eq!(rules.grants_of(&member, None).count(), 1);
    assert!(rules.allows(&member, &attributes("get /a29999")) && !rules.allows(&member, &attributes("get /b")));
    assert_eq!(rules.rules_of_cluster_role("all").unwrap().count(), 30_000);
}

#[test]
fn aggregation_beyond_its_limit_uses_the_stored_rules() {
    // Each role selects all others, so resolving one takes a million steps.
    let mut objects: Vec<Value> =
        (0..1000).map(|index| aggregated(&format!("r{index}"), url_rules("own", 1))).collect();
    objects.push(role("part", None, url_rules("part", 1)));
    let rules = compile(objects);
    let urls: Vec<&String> = rules.rules_of_cluster_role("r999").unwrap().flat_map(|rule| &rule.urls).collect();
    assert_eq!(urls, ["/own0"]);
}

#[test]
fn objects_beyond_the_memory_limit_grant_nothing() {
    let subjects = json!([{"kind": "User", "name": "ann"}]);
    let mut huge_rules = url_rules("huge", 1);
    huge_rules[0]["resourceNames"] = json!(["x".repeat(MAX_RULES_BYTES)]);
    let mut objects = vec![role("small", None, url_rules("small", 1)), role("huge", None, huge_rules)];
    objects.extend(["small", "huge"].map(|name| binding(None, "ClusterRole", name, subjects.clone())));
    let (rules, ann) = (compile(objects), user("ann", &[]));
    assert!(rules.is_incomplete());
    assert!(rules.allows(&ann, &attributes("get /small0")) && !rules.allows(&ann, &attributes("get /huge0")));
}

#[test]
fn the_escalation_check_gives_up_on_too_many_combinations() {
    let names: Vec<String> = (0..1000).map(|index| format!("{index:01000}")).collect();
    let granted = Rule { verbs: names.clone(), groups: names.clone(), resources: names.clone(), names, urls: vec![] };
    let everything = parse_rules(&json!({"rules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}]}));
    assert_eq!(Coverage::new(everything.iter()).covers(&granted), None);
}
