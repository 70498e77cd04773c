use super::*;
use serde_json::{Value, json};

fn external(name: &str) -> Object {
    let metadata = json!({"name": name, "namespace": "default", "uid": format!("uid-{name}")});
    Object::deserialize(json!({"metadata": metadata, "spec": {"target": {"name": "app"}}})).unwrap()
}

/// Plans the write of `pairs` by the ExternalSecret `name`. The ExternalSecret `gone` no longer exists.
fn plan_for(name: &str, target: Value, pairs: &[(&str, &str)], existing: Option<&Secret>) -> Result<Plan, String> {
    let data = pairs.iter().map(|(key, value)| ((*key).to_owned(), value.as_bytes().to_vec())).collect();
    let content = Content { data, has_no_values: pairs.is_empty(), ..Content::default() };
    let target = Target::deserialize(target).unwrap();
    plan(&external(name), &target, content, existing, &|name| name != "gone").map_err(|failure| failure.message)
}

fn write(name: &str, target: Value, pairs: &[(&str, &str)], existing: Option<&Secret>) -> Secret {
    match plan_for(name, target, pairs, existing).unwrap() {
        Plan::Create(secret) | Plan::Update(secret) => secret,
        _ => panic!("the plan writes nothing"),
    }
}

fn keys(secret: &Secret) -> Vec<&str> {
    secret.data.iter().flatten().map(|(key, _)| key.as_str()).collect()
}

fn with_value(secret: &Secret, key: &str) -> Secret {
    let mut secret = secret.clone();
    secret.data.get_or_insert_default().insert(key.to_owned(), ByteString(b"edited".to_vec()));
    secret
}

#[test]
fn an_owner_detects_and_undoes_edits() {
    let secret = write("a", json!({}), &[("x", "1")], None);
    assert!(is_intact(&external("a"), CreationPolicy::Owner, Some(&secret)));
    assert!(matches!(plan_for("a", json!({}), &[("x", "1")], Some(&secret)), Ok(Plan::Keep)));
    for edited in [with_value(&secret, "x"), with_value(&secret, "extra")] {
        assert!(!is_intact(&external("a"), CreationPolicy::Owner, Some(&edited)));
        assert_eq!(write("a", json!({}), &[("x", "1")], Some(&edited)), secret);
    }
    let orphaned = write("a", json!({"creationPolicy": "Orphan"}), &[("x", "1")], Some(&secret));
    assert_eq!(orphaned.metadata.owner_references, None);
}

#[test]
fn merging_changes_only_its_own_keys() {
    let merge = || json!({"creationPolicy": "Merge", "deletionPolicy": "Merge"});
    assert!(matches!(plan_for("a", merge(), &[("x", "1")], None), Ok(Plan::WaitForSecret)));
    let secret = write("a", merge(), &[("x", "1")], Some(&with_value(&Secret::default(), "manual")));
    let secret = write("b", merge(), &[("y", "2")], Some(&secret));
    assert_eq!(keys(&secret), ["manual", "x", "y"]);
    assert!(is_intact(&external("a"), CreationPolicy::Merge, Some(&secret)));
    assert_eq!(keys(&write("a", merge(), &[], Some(&secret))), ["manual", "y"]);
    let conflict = plan_for("c", merge(), &[("x", "3")], Some(&secret)).err().unwrap();
    assert_eq!(conflict, r#"the ExternalSecret "a" already writes its key "x""#);
    let abandoned = write("gone", merge(), &[("z", "1")], Some(&secret));
    assert_eq!(keys(&write("c", json!({}), &[("z", "2")], Some(&abandoned))), ["x", "y", "z"]);
}

#[test]
fn only_the_owner_deletes_a_secret_and_only_by_policy() {
    let (secret, delete) = (write("a", json!({}), &[("x", "1")], None), || json!({"deletionPolicy": "Delete"}));
    assert!(matches!(plan_for("a", delete(), &[], Some(&secret)), Ok(Plan::Delete)));
    assert!(matches!(plan_for("a", delete(), &[], None), Ok(Plan::StayDeleted)));
    assert!(matches!(plan_for("b", delete(), &[], Some(&secret)), Ok(Plan::Retain)));
    assert!(matches!(plan_for("a", json!({}), &[], Some(&secret)), Ok(Plan::Retain)));
}

#[test]
fn conflicts_leave_the_secret_alone() {
    let secret = write("a", json!({"immutable": true, "template": {"type": "Opaque"}}), &[("x", "1")], None);
    for (name, target, existing, expected) in [
        ("a", json!({}), Some(&secret), "it is immutable"),
        ("b", json!({}), Some(&secret), r#"it is owned by the ExternalSecret "a""#),
        ("a", json!({"template": {"type": "kubernetes.io/tls"}}), Some(&secret), "its type is Opaque"),
        ("a", json!({"template": {"type": FORBIDDEN_TYPES[0]}}), None, "cannot write a Secret of the type"),
    ] {
        let message = plan_for(name, target, &[("x", "2")], existing).err().unwrap();
        assert!(message.contains(expected), "{message}");
    }
}
