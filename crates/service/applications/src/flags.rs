//! Combines the flags of a starting process with the edits that the operator has made to its stored root object.
//!
//! This is a three-way merge, like that of `kubectl apply`: an edit lasts until the flag for the same field changes.
//! Server-side apply cannot express this, because it either always or never overrides another manager's value.

use crate::overrides;
use data_encoding::HEXLOWER;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// The annotation that holds the spec that the flags gave at the last start.
pub(crate) const ANNOTATION: &str = "apps.socialweb.computer/last-applied-flags";

/// The fields that have no flag.
const OPERATOR_FIELDS: [&str; 3] = ["suspend", "disabledLinks", overrides::FIELD];
/// The objects in which each field has its own flag.
const GROUPS: [&str; 6] = ["capacity", "signIn", "accountLimits", "scaling", "sources", "sessions"];
/// The annotation holds the digest of a longer list, because the size of annotations is limited.
const MAX_LITERAL_ITEMS: usize = 16;

/// Returns the value of [`ANNOTATION`] for a spec that was built from flags. It keeps the record of each group that
/// `stored` has and the flags lack, so that the group's edits still apply when its role runs again.
pub(crate) fn annotation(flags: &Value, stored: &Value) -> String {
    let mut fields = recorded_fields(flags);
    fields.extend(groups_without_flags(flags, &previous_flags(stored)));
    Value::Object(fields).to_string()
}

fn previous_flags(stored: &Value) -> Value {
    stored_annotation(stored).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Returns the groups of `spec` whose role does not run in this process.
fn groups_without_flags(flags: &Value, spec: &Value) -> Vec<(String, Value)> {
    let groups = GROUPS.into_iter().filter(|group| flags[*group].is_null() && !spec[*group].is_null());
    groups.map(|group| (group.to_owned(), spec[group].clone())).collect()
}

fn recorded_fields(flags: &Value) -> Map<String, Value> {
    let mut fields = flags.as_object().cloned().unwrap_or_default();
    fields.retain(|field, _| field != "profile" && !OPERATOR_FIELDS.contains(&field.as_str()));
    for group in fields.values_mut().filter_map(Value::as_object_mut) {
        group.values_mut().for_each(|value| *value = fingerprint(value));
    }
    fields
}

/// Returns the recorded form of a flag's value. The order of a repeated flag does not affect it.
fn fingerprint(flag: &Value) -> Value {
    let Some(mut items) = flag.as_array().cloned() else { return flag.clone() };
    items.sort_by_cached_key(Value::to_string);
    items.dedup();
    if items.len() <= MAX_LITERAL_ITEMS {
        return Value::Array(items);
    }
    let digest = atproto::sha256(Value::Array(items).to_string());
    json!(format!("sha256:{}", HEXLOWER.encode(&digest)))
}

pub(crate) fn stored_annotation(stored: &Value) -> Option<&str> {
    stored["metadata"]["annotations"][ANNOTATION].as_str()
}

/// Returns the annotation to keep if another replica has applied its flags since this process saw `known`. This process
/// must then not apply its own, or a failover would undo a change of the flags, and the edits of the changed fields.
pub(crate) fn newer_annotation(flags: &Value, known: Option<&str>, stored: &Value) -> Option<String> {
    let newer = stored_annotation(stored).filter(|annotation| Some(*annotation) != known)?;
    // A replica of an earlier release records fewer fields.
    let mut fields = recorded_fields(flags);
    fields.extend(serde_json::from_str::<Map<String, Value>>(newer).ok()?);
    Some(Value::Object(fields).to_string())
}

/// Returns a stored spec with the profile of the flags, and with their value for each field that it lacks.
pub(crate) fn complete(flags: &Value, spec: &Value) -> Value {
    let mut completed = flags.clone();
    for (field, value) in spec.as_object().into_iter().flatten() {
        if field != "profile" && !value.is_null() {
            completed[field] = value.clone();
        }
    }
    completed
}

/// Returns the spec to start with, given the spec from the flags and the stored object.
pub(crate) fn merge(flags: &Value, stored: &Value) -> Value {
    let previous = previous_flags(stored);
    let mut merged = flags.clone();
    for (field, value) in merged.as_object_mut().into_iter().flatten() {
        let (previous, stored) = (&previous[field], &stored["spec"][field]);
        if field == "profile" || stored.is_null() {
            continue;
        }
        if GROUPS.contains(&field.as_str()) {
            *value = merge_group(value, previous, stored);
        } else if OPERATOR_FIELDS.contains(&field.as_str()) || value == previous {
            value.clone_from(stored);
        }
    }
    for (group, value) in groups_without_flags(flags, &stored["spec"]) {
        merged[group] = value;
    }
    if let Some(components) = stored["spec"].get(overrides::FIELD) {
        merged[overrides::FIELD] = components.clone();
    }
    merged
}

/// Within a group, the removal of an optional field is an edit too.
fn merge_group(flags: &Value, previous: &Value, stored: &Value) -> Value {
    let groups = [flags, stored].into_iter().filter_map(Value::as_object);
    let fields: BTreeSet<&String> = groups.flat_map(Map::keys).collect();
    let mut merged = Map::new();
    for field in fields {
        let is_flag_unchanged = previous.is_object() && fingerprint(&flags[field]) == previous[field];
        let value = if is_flag_unchanged { &stored[field] } else { &flags[field] };
        if !value.is_null() {
            merged.insert(field.clone(), value.clone());
        }
    }
    Value::Object(merged)
}

/// Copies to `spec` the fields that have changed from `initial` to `stored`. A replica applies its flags only when it
/// becomes the leader, and must not undo the edits that were made since it started.
pub(crate) fn keep_later_edits(spec: &mut Value, initial: &Value, stored: &Value) {
    for (field, value) in spec.as_object_mut().into_iter().flatten() {
        let (initial, stored) = (&initial[field], &stored[field]);
        if field == "profile" || stored.is_null() || stored == initial {
            continue;
        }
        match value.as_object_mut().filter(|_| GROUPS.contains(&field.as_str())) {
            Some(group) => {
                let names = [initial, stored].into_iter().filter_map(Value::as_object).flat_map(Map::keys);
                for name in names.filter(|name| stored[*name] != initial[*name]) {
                    group.insert(name.clone(), stored[name].clone());
                }
                group.retain(|_, value| !value.is_null());
            }
            None => value.clone_from(stored),
        }
    }
}

/// Returns the names of the fields in which `spec` has an edit instead of the value of a flag.
pub(crate) fn overridden<'a>(flags: &'a Value, spec: &Value) -> Vec<&'a str> {
    let fields = flags.as_object().into_iter().flatten().map(|(field, _)| field.as_str());
    fields.filter(|field| !OPERATOR_FIELDS.contains(field) && flags[field] != spec[field]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn annotation(flags: &Value) -> String {
        super::annotation(flags, &Value::Null)
    }

    fn spec(suspend: bool, cpus: u32, memory: u32, policy: &str, identity: &str) -> Value {
        json!({
            "suspend": suspend, "capacity": {"cpus": cpus, "memoryMiB": memory}, "policy": {"name": policy},
            "profile": {"identity": identity},
        })
    }

    #[test]
    fn an_edit_lasts_until_its_flag_changes() {
        let (first, edited) = (spec(false, 4, 1024, "a", "OAuth"), spec(true, 8, 2048, "b", "OAuth"));
        let stored = json!({"metadata": {"annotations": {ANNOTATION: annotation(&first)}}, "spec": edited});
        assert_eq!(merge(&first, &stored), edited);
        assert_eq!(overridden(&first, &edited), ["capacity", "policy"]);
        assert_eq!(merge(&spec(false, 6, 1024, "c", "Password"), &stored), spec(true, 6, 2048, "c", "Password"));
    }

    #[test]
    fn a_new_leader_keeps_the_edits_that_are_newer_than_its_flags() {
        let (initial, edited) = (spec(false, 4, 1024, "a", "OAuth"), spec(false, 8, 1024, "b", "OAuth"));
        let mut merged = merge(&spec(false, 6, 512, "c", "Password"), &stored_with(&initial, &edited));
        keep_later_edits(&mut merged, &initial, &edited);
        assert_eq!(merged, spec(false, 8, 512, "b", "Password"));
    }

    #[test]
    fn without_the_annotation_only_the_suspension_is_kept() {
        let (flags, stored) = (spec(false, 4, 1024, "a", "OAuth"), json!({"spec": spec(true, 8, 1, "b", "Password")}));
        assert_eq!(merge(&flags, &stored), spec(true, 4, 1024, "a", "OAuth"));
        assert_eq!(merge(&flags, &Value::Null), flags);
    }

    fn stored_with(flags: &Value, spec: &Value) -> Value {
        json!({"metadata": {"annotations": {ANNOTATION: annotation(flags)}}, "spec": spec})
    }

    #[test]
    fn an_added_or_removed_field_of_a_group_is_an_edit() {
        let flags = json!({"sessions": {"vmCpus": 2, "limitSeconds": 60}});
        let edited = json!({"sessions": {"vmMemoryMiB": 512, "limitSeconds": 60}});
        let stored = stored_with(&flags, &edited);
        assert_eq!(merge(&flags, &stored), edited);
        let changed = json!({"sessions": {"vmCpus": 4, "limitSeconds": 60}});
        assert_eq!(
            merge(&changed, &stored),
            json!({"sessions": {"vmCpus": 4, "vmMemoryMiB": 512, "limitSeconds": 60}})
        );
    }

    #[test]
    fn a_group_that_is_not_stored_comes_from_the_flags() {
        let flags = json!({"suspend": false, "signIn": {"anyone": true}, "profile": {"link": true}});
        let released = json!({"suspend": true, "profile": {"link": false}});
        let expected = json!({"suspend": true, "signIn": {"anyone": true}, "profile": {"link": true}});
        assert_eq!(merge(&flags, &stored_with(&released, &released)), expected);
        assert_eq!(complete(&flags, &released), expected);
    }

    #[test]
    fn an_edit_outlasts_a_start_without_its_role() {
        let with_gateway = json!({"signIn": {"anyone": true, "operators": ["a.test"]}});
        let edited = json!({"signIn": {"anyone": false}});
        let mut stored = stored_with(&with_gateway, &edited);
        for flags in [json!({}), json!({}), with_gateway] {
            let metadata = json!({"annotations": {ANNOTATION: super::annotation(&flags, &stored)}});
            stored = json!({"metadata": metadata, "spec": merge(&flags, &stored)});
            assert_eq!(stored["spec"], edited);
        }
    }

    #[test]
    fn another_order_of_a_repeated_flag_keeps_the_edit() {
        let with_accounts = |accounts: &[&str]| json!({"signIn": {"accounts": accounts}});
        let edited = with_accounts(&["a.test", "c.test"]);
        let stored = stored_with(&with_accounts(&["a.test", "b.test"]), &edited);
        assert_eq!(merge(&with_accounts(&["b.test", "a.test", "b.test"]), &stored), edited);
    }

    #[test]
    fn a_long_list_is_recorded_as_its_digest() {
        let with_accounts = |count: usize| {
            let accounts: Vec<_> = (0..count).map(|number| format!("user{number}.test")).collect();
            json!({"signIn": {"accounts": accounts}})
        };
        let (flags, edited) = (with_accounts(20_000), with_accounts(1));
        assert!(annotation(&flags).len() < 200);
        let stored = stored_with(&flags, &edited);
        assert_eq!(merge(&flags, &stored), edited);
        assert_eq!(merge(&with_accounts(19_999), &stored), with_accounts(19_999));
    }

    #[test]
    fn flags_that_another_replica_has_applied_meanwhile_are_kept() {
        let (own, other) = (json!({"signIn": {"anyone": true}}), json!({"signIn": {"anyone": false}}));
        let stored = stored_with(&other, &other);
        assert_eq!(newer_annotation(&own, Some(&annotation(&own)), &stored), Some(annotation(&other)));
        assert_eq!(newer_annotation(&own, Some(&annotation(&other)), &stored), None);
        assert_eq!(newer_annotation(&own, None, &stored_with(&json!({}), &json!({}))), Some(annotation(&own)));
    }
}
