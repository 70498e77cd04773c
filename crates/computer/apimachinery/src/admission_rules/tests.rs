use super::*;
use crate::builtin;
use serde_json::json;

fn kind(group: &str, version: &str, plural: &str) -> &'static ResourceDefinition {
    let found = builtin::all()
        .iter()
        .find(|kind| kind.gvk.group == group && kind.gvk.version == version && kind.names.plural == plural);
    found.unwrap()
}

fn write(kind: &ResourceDefinition) -> Write<'_> {
    Write {
        operation: Operation::Create,
        kind,
        equivalents: &[],
        subresource: "",
        name: "web",
        namespace: None,
        object: None,
        old: None,
    }
}

fn rule(changes: Value) -> Value {
    let mut rule = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]});
    rule.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    rule
}

fn policy(resources: Value) -> Criteria {
    Criteria::of_policy(&resources).unwrap()
}

#[test]
fn rules_match_operation_resource_and_scope() {
    let deployments = kind("apps", "v1", "deployments");
    for (changes, expected) in [
        (json!({}), true),
        (json!({"operations": ["CREATE", "UPDATE"]}), true),
        (json!({"operations": ["DELETE"]}), false),
        (json!({"apiGroups": [""]}), false),
        (json!({"apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"]}), true),
        (json!({"apiVersions": ["v1beta1"]}), false),
        (json!({"resources": ["deployments/status", "*/scale"]}), false),
        (json!({"resources": ["*/*"]}), true),
        (json!({"scope": "Namespaced"}), true),
        (json!({"scope": "Cluster"}), false),
        (json!({"resourceNames": ["db", "web"]}), true),
        (json!({"resourceNames": ["db"]}), false),
    ] {
        let criteria = policy(json!({"resourceRules": [rule(changes.clone())]}));
        assert_eq!(criteria.matches(&write(deployments)).is_some(), expected, "{changes}");
    }
    let status = Write { subresource: "status", ..write(deployments) };
    for (resource, expected) in
        [("*", false), ("*/status", true), ("deployments/*", true), ("deployments/scale", false)]
    {
        let criteria = policy(json!({"resourceRules": [rule(json!({"resources": [resource]}))]}));
        assert_eq!(criteria.matches(&status).is_some(), expected, "{resource}");
    }
}

#[test]
fn exclude_rules_prevent_a_match() {
    let exclude = |changes: Value| policy(json!({"excludeResourceRules": [rule(changes)]}));
    let pods = write(kind("", "v1", "pods"));
    assert!(exclude(json!({"resources": ["pods"]})).matches(&pods).is_none());
    assert!(exclude(json!({"resources": ["services"]})).matches(&pods).is_some());
}

#[test]
fn empty_rules_match_all_for_bindings_and_none_for_webhooks() {
    let pods = write(kind("", "v1", "pods"));
    assert!(policy(Value::Null).matches(&pods).is_some());
    assert!(Criteria::of_webhook(&json!({})).unwrap().matches(&pods).is_none());
}

#[test]
fn equivalent_versions_match_unless_policy_is_exact() {
    let (v1, v2) =
        (kind("autoscaling", "v1", "horizontalpodautoscalers"), kind("autoscaling", "v2", "horizontalpodautoscalers"));
    let write = Write { equivalents: &[v1], ..write(v2) };
    let matched_version = |version: &str, match_policy: &str| {
        let rules = json!([rule(json!({"apiVersions": [version]}))]);
        let criteria = policy(json!({"resourceRules": rules, "matchPolicy": match_policy}));
        criteria.matches(&write).map(|kind| kind.gvk.version.clone())
    };
    assert_eq!(matched_version("v1", "Equivalent").as_deref(), Some("v1"));
    assert_eq!(matched_version("*", "Equivalent").as_deref(), Some("v2"), "the request's version is preferred");
    assert_eq!(matched_version("v1", "Exact"), None);
}

#[test]
fn selectors_match_namespace_and_object_labels() {
    let labelled = |team: &str| json!({"metadata": {"labels": {"team": team}}});
    let (ours, theirs) = (labelled("a"), labelled("b"));
    let (pods, nodes, namespaces) = (kind("", "v1", "pods"), kind("", "v1", "nodes"), kind("", "v1", "namespaces"));
    let selector = json!({"matchLabels": {"team": "a"}});
    let by_namespace = policy(json!({"namespaceSelector": selector}));
    assert!(by_namespace.matches(&Write { namespace: Some(&ours), ..write(pods) }).is_some());
    assert!(by_namespace.matches(&Write { namespace: Some(&theirs), ..write(pods) }).is_none());
    assert!(by_namespace.matches(&write(nodes)).is_some(), "nodes are cluster-scoped");
    let relabel = Write { object: Some(&theirs), old: Some(&ours), ..write(namespaces) };
    assert!(by_namespace.matches(&relabel).is_none(), "a namespace is matched by its new labels");
    assert!(by_namespace.matches(&Write { subresource: "status", ..relabel }).is_some());
    assert!(by_namespace.matches(&Write { object: None, ..relabel }).is_some());

    let by_object = policy(json!({"objectSelector": selector}));
    assert!(by_object.matches(&write(pods)).is_none(), "a missing object matches no selector");
    assert!(by_object.matches(&Write { object: Some(&theirs), old: Some(&ours), ..write(pods) }).is_some());
    assert!(by_object.matches(&Write { object: Some(&theirs), ..write(pods) }).is_none());
    assert!(
        Criteria::of_policy(&json!({"objectSelector": {"matchLabels": {"!": "a"}}}))
            .unwrap_err()
            .message
            .contains("Invalid value: \"!\"")
    );
}

#[test]
fn admission_configuration_is_exempt() {
    let all = json!({"rules": [rule(json!({}))], "resourceRules": [rule(json!({}))]});
    let (webhook, policy) = (Criteria::of_webhook(&all).unwrap(), Criteria::of_policy(&all).unwrap());
    let configuration = |plural: &str| kind("admissionregistration.k8s.io", "v1", plural);
    for plural in ["validatingadmissionpolicies", "mutatingadmissionpolicybindings"] {
        assert!(webhook.matches(&write(configuration(plural))).is_none());
        assert!(policy.matches(&write(configuration(plural))).is_none());
    }
    let webhooks = write(configuration("validatingwebhookconfigurations"));
    assert!(webhook.matches(&webhooks).is_none());
    assert!(policy.matches(&webhooks).is_some());
}
