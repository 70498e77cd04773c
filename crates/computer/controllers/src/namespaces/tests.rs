//! Tests of how the namespace controller empties a terminating namespace and reports the remaining objects.

use super::*;

#[test]
fn each_namespaced_kind_is_listed_once() {
    let kinds = deletable_kinds(apimachinery::builtin::all());
    let count = |plural: &str, group: &str| {
        kinds.iter().filter(|kind| kind.kind.plural == plural && kind.kind.group == group).count()
    };
    assert_eq!(count("pods", ""), 1);
    assert_eq!(count("deployments", "apps"), 1);
    assert_eq!(count("configmaps", ""), 1);
    assert_eq!(count("nodes", ""), 0, "not in a namespace");
    assert_eq!(count("namespaces", ""), 0);
}

#[test]
fn objects_with_gc_finalizers_are_deleted_again() {
    let since = "2026-01-01T00:00:00Z";
    // A second delete request switches a foreground or orphan deletion to the background, so that it cannot block.
    for (metadata, expected) in [
        (serde_json::json!({}), true),
        (serde_json::json!({"deletionTimestamp": since}), false),
        (serde_json::json!({"deletionTimestamp": since, "finalizers": ["example.com/hold"]}), false),
        (serde_json::json!({"deletionTimestamp": since, "finalizers": ["example.com/hold", FOREGROUND]}), true),
        (serde_json::json!({"deletionTimestamp": since, "finalizers": [ORPHAN]}), true),
    ] {
        assert_eq!(needs_delete(&serde_json::json!({"metadata": metadata})), expected, "{metadata}");
    }
}

#[test]
fn conditions_report_remaining_content() {
    let mut remaining = RemainingContent::default();
    assert!(remaining.is_empty());
    let kind = ApiKind::of::<k8s_openapi::api::core::v1::Pod>();
    remaining.record(&kind, &[serde_json::json!({"metadata": {"finalizers": ["example.com/hold"]}})]);
    assert!(!remaining.is_empty());
    let at = |second| jiff::Timestamp::from_second(second).unwrap();
    let status = remaining.status(NamespaceStatus::default(), at(1));
    let conditions = status.conditions.clone().unwrap();
    let condition = |type_: &str| conditions.iter().find(|condition| condition.type_ == type_).unwrap();
    assert_eq!(condition("NamespaceDeletionContentFailure").status, "False");
    assert_eq!(
        condition("NamespaceContentRemaining").message.as_deref(),
        Some("Some resources are remaining: pods. has 1 resource instances")
    );
    assert!(condition("NamespaceFinalizersRemaining").message.as_deref().unwrap().contains("example.com/hold in 1"));
    assert_eq!(remaining.status(status.clone(), at(9)), status, "the status is unchanged");
}
