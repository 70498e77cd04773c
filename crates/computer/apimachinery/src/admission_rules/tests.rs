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
fn rules_name_operation_place_and_scope() {
    let deployments = kind("apps", "v1", "deployments");
    for (changes, wanted) in [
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
        assert_eq!(criteria.matches(&write(deployments)).is_some(), wanted, "{changes}");
    }
    let status = Write { subresource: "status", ..write(deployments) };
    for (resource, wanted) in [("*", false), ("*/status", true), ("deployments/*", true), ("deployments/scale", false)]
    {
        let criteria = policy(json!({"resourceRules": [rule(json!({"resources": [resource]}))]}));
        assert_eq!(criteria.matches(&status).is_some(), wanted, "{resource}");
    }
}

#[test]
fn what_is_excluded_is_not_wanted() {
    let exclude = |changes: Value| policy(json!({"excludeResourceRules": [rule(changes)]}));
    let pods = write(kind("", "v1", "pods"));
    assert!(exclude(json!({"resources": ["pods"]})).matches(&pods).is_none());
    assert!(exclude(json!({"resources": ["services"]})).matches(&pods).is_some());
}

#[test]
fn without_rules_a_binding_sees_everything_and_a_webhook_nothing() {
    let pods = write(kind("", "v1", "pods"));
    assert!(policy(Value::Null).matches(&pods).is_some());
    assert!(Criteria::of_webhook(&json!({})).unwrap().matches(&pods).is_none());
}

#[test]
fn an_equivalent_version_is_matched_unless_exactly_one_is_wanted() {
    let (v1, v2) =
        (kind("autoscaling", "v1", "horizontalpodautoscalers"), kind("autoscaling", "v2", "horizontalpodautoscalers"));
    let write = Write { equivalents: &[v1], ..write(v2) };
    let shown = |version: &str, match_policy: &str| {
        let rules = json!([rule(json!({"apiVersions": [version]}))]);
        let criteria = policy(json!({"resourceRules": rules, "matchPolicy": match_policy}));
        criteria.matches(&write).map(|kind| kind.gvk.version.clone())
    };
    assert_eq!(shown("v1", "Equivalent").as_deref(), Some("v1"));
    assert_eq!(shown("*", "Equivalent").as_deref(), Some("v2"), "what the client wrote comes first");
    assert_eq!(shown("v1", "Exact"), None);
}

#[test]
fn selectors_look_at_namespaces_and_objects() {
    let labelled = |team: &str| json!({"metadata": {"labels": {"team": team}}});
    let (ours, theirs) = (labelled("a"), labelled("b"));
    let (pods, nodes, namespaces) = (kind("", "v1", "pods"), kind("", "v1", "nodes"), kind("", "v1", "namespaces"));
    let selector = json!({"matchLabels": {"team": "a"}});
    let by_namespace = policy(json!({"namespaceSelector": selector}));
    assert!(by_namespace.matches(&Write { namespace: Some(&ours), ..write(pods) }).is_some());
    assert!(by_namespace.matches(&Write { namespace: Some(&theirs), ..write(pods) }).is_none());
    assert!(by_namespace.matches(&write(nodes)).is_some(), "it is in no namespace");
    let relabel = Write { object: Some(&theirs), old: Some(&ours), ..write(namespaces) };
    assert!(by_namespace.matches(&relabel).is_none(), "a namespace is selected by what it will be");
    assert!(by_namespace.matches(&Write { subresource: "status", ..relabel }).is_some());
    assert!(by_namespace.matches(&Write { object: None, ..relabel }).is_some());

    let by_object = policy(json!({"objectSelector": selector}));
    assert!(by_object.matches(&write(pods)).is_none(), "nothing has no labels");
    assert!(by_object.matches(&Write { object: Some(&theirs), old: Some(&ours), ..write(pods) }).is_some());
    assert!(by_object.matches(&Write { object: Some(&theirs), ..write(pods) }).is_none());
    assert!(Criteria::of_policy(&json!({"objectSelector": {"matchLabels": {"!": "a"}}})).is_err());
}

#[test]
fn what_configures_admission_is_exempt() {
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
