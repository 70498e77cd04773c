//! Tests of matching a request (`Write`) against the rules and selectors (`Criteria`) of admission webhooks and
//! policies.

use super::*;
use crate::builtin;
use serde_json::json;

fn find_kind(group: &str, version: &str, plural: &str) -> &'static ResourceDefinition {
    let found = builtin::all()
        .iter()
        .find(|kind| kind.gvk.group == group && kind.gvk.version == version && kind.names.plural == plural);
    found.unwrap()
}

fn create_request(kind: &ResourceDefinition) -> Write<'_> {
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

fn wildcard_rule_with(overrides: Value) -> Value {
    let mut rule = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]});
    rule.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
    rule
}

fn policy_criteria(resources: Value) -> Criteria {
    Criteria::of_policy(&resources).unwrap()
}

#[test]
fn rules_match_operation_resource_and_scope() {
    let deployments = find_kind("apps", "v1", "deployments");
    for (overrides, expected) in [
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
        let criteria = policy_criteria(json!({"resourceRules": [wildcard_rule_with(overrides.clone())]}));
        assert_eq!(criteria.matches(&create_request(deployments)).is_some(), expected, "{overrides}");
    }
    let status = Write { subresource: "status", ..create_request(deployments) };
    for (resource, expected) in
        [("*", false), ("*/status", true), ("deployments/*", true), ("deployments/scale", false)]
    {
        let criteria =
            policy_criteria(json!({"resourceRules": [wildcard_rule_with(json!({"resources": [resource]}))]}));
        assert_eq!(criteria.matches(&status).is_some(), expected, "{resource}");
    }
}

#[test]
fn exclude_rules_prevent_a_match() {
    let exclude = |overrides: Value| policy_criteria(json!({"excludeResourceRules": [wildcard_rule_with(overrides)]}));
    let pods = create_request(find_kind("", "v1", "pods"));
    assert!(exclude(json!({"resources": ["pods"]})).matches(&pods).is_none());
    assert!(exclude(json!({"resources": ["services"]})).matches(&pods).is_some());
}

#[test]
fn empty_rules_match_all_for_bindings_and_none_for_webhooks() {
    let pods = create_request(find_kind("", "v1", "pods"));
    assert!(policy_criteria(Value::Null).matches(&pods).is_some());
    assert!(Criteria::of_webhook(&json!({})).unwrap().matches(&pods).is_none());
}

#[test]
fn equivalent_versions_match_unless_policy_is_exact() {
    let (v1, v2) = (
        find_kind("autoscaling", "v1", "horizontalpodautoscalers"),
        find_kind("autoscaling", "v2", "horizontalpodautoscalers"),
    );
    let request = Write { equivalents: &[v1], ..create_request(v2) };
    let matched_version = |version: &str, match_policy: &str| {
        let rules = json!([wildcard_rule_with(json!({"apiVersions": [version]}))]);
        let criteria = policy_criteria(json!({"resourceRules": rules, "matchPolicy": match_policy}));
        criteria.matches(&request).map(|kind| kind.gvk.version.clone())
    };
    assert_eq!(matched_version("v1", "Equivalent").as_deref(), Some("v1"));
    assert_eq!(matched_version("*", "Equivalent").as_deref(), Some("v2"), "the request's version is preferred");
    assert_eq!(matched_version("v1", "Exact"), None);
}

#[test]
fn selectors_match_namespace_and_object_labels() {
    let labelled = |team: &str| json!({"metadata": {"labels": {"team": team}}});
    let (matching, non_matching) = (labelled("a"), labelled("b"));
    let (pods, nodes, namespaces) =
        (find_kind("", "v1", "pods"), find_kind("", "v1", "nodes"), find_kind("", "v1", "namespaces"));
    let selector = json!({"matchLabels": {"team": "a"}});
    let by_namespace = policy_criteria(json!({"namespaceSelector": selector}));
    assert!(by_namespace.matches(&Write { namespace: Some(&matching), ..create_request(pods) }).is_some());
    assert!(by_namespace.matches(&Write { namespace: Some(&non_matching), ..create_request(pods) }).is_none());
    assert!(by_namespace.matches(&create_request(nodes)).is_some(), "nodes are cluster-scoped");
    let relabel = Write { object: Some(&non_matching), old: Some(&matching), ..create_request(namespaces) };
    assert!(by_namespace.matches(&relabel).is_none(), "a namespace is matched by its new labels");
    assert!(by_namespace.matches(&Write { subresource: "status", ..relabel }).is_some());
    assert!(by_namespace.matches(&Write { object: None, ..relabel }).is_some());

    let by_object = policy_criteria(json!({"objectSelector": selector}));
    assert!(by_object.matches(&create_request(pods)).is_none(), "a missing object matches no selector");
    assert!(
        by_object
            .matches(&Write { object: Some(&non_matching), old: Some(&matching), ..create_request(pods) })
            .is_some()
    );
    assert!(by_object.matches(&Write { object: Some(&non_matching), ..create_request(pods) }).is_none());
    assert!(
        Criteria::of_policy(&json!({"objectSelector": {"matchLabels": {"!": "a"}}}))
            .unwrap_err()
            .message
            .contains("Invalid value: \"!\"")
    );
}

#[test]
fn admission_configuration_is_exempt() {
    let match_everything =
        json!({"rules": [wildcard_rule_with(json!({}))], "resourceRules": [wildcard_rule_with(json!({}))]});
    let (webhook, policy) =
        (Criteria::of_webhook(&match_everything).unwrap(), Criteria::of_policy(&match_everything).unwrap());
    let configuration = |plural: &str| find_kind("admissionregistration.k8s.io", "v1", plural);
    for plural in ["validatingadmissionpolicies", "mutatingadmissionpolicybindings"] {
        assert!(webhook.matches(&create_request(configuration(plural))).is_none());
        assert!(policy.matches(&create_request(configuration(plural))).is_none());
    }
    let webhooks = create_request(configuration("validatingwebhookconfigurations"));
    assert!(webhook.matches(&webhooks).is_none());
    assert!(policy.matches(&webhooks).is_some());
}
