//! Reads and edits Infra and EphemeralInfra records. Nothing here performs I/O.
//!
//! Other programs write these records too, so every edit preserves the fields that this version does not know.

use crate::declaration::Declaration;
use crate::kinds::{Kind, SELF};
use crate::status::{Status, truncate};
use crate::{hash, is_dns_label, label_with_hash};
use apimachinery::schema::Schema;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Map, Value, json};

/// The minimum time between two writes that only report progress.
const PROGRESS_INTERVAL: SignedDuration = SignedDuration::from_mins(1);
/// The phases that are written immediately. An object reaches each of them at most once per edit or VM.
const SETTLED_PHASES: [&str; 4] = ["staged", "deployed", "released", "ended"];
const STATUS_FIELDS: [&str; 6] = ["phase", "message", "contracts", "endedAt", "endReason", "rejectedHash"];
const CONTRACT_STATUS_FIELDS: [&str; 5] = ["name", "phase", "winner", "receipt", "message"];
/// The number of keys with a suffix that an object tries.
const MAX_KEY_SUFFIXES: usize = 64;

/// Formats a time as the AT Protocol recommends.
pub(crate) fn datetime(time: Timestamp) -> Value {
    format!("{time:.3}").into()
}

pub(crate) fn created_at(record: &Value) -> Option<Timestamp> {
    atproto::datetime::parse(record["createdAt"].as_str()?).ok()
}

pub(crate) fn has_ended(record: &Value) -> bool {
    record["status"]["phase"] == "ended"
}

/// Returns the record's declaration, or a message that names its errors.
pub(crate) fn parse(kind: Kind, record: &Value) -> Result<Declaration, String> {
    let result = Declaration::parse(kind, record);
    let mut errors: Vec<_> = result.as_ref().err().into_iter().flatten().map(ToString::to_string).collect();
    if created_at(record).is_none() {
        errors.push("createdAt: must be a datetime such as 2026-01-31T12:00:00Z".into());
    }
    match result {
        Ok(declaration) if errors.is_empty() => Ok(declaration),
        _ => Err(truncate(&format!("the record is invalid: {}", errors.join("; ")))),
    }
}

/// Returns the `previous` record, which may be null, with another declaration.
pub(crate) fn with_declaration(kind: Kind, previous: &Value, declaration: &Declaration, created: Timestamp) -> Value {
    let mut record = json!(declaration);
    keep_unknown_fields(&kind.declaration_schema(), previous, &mut record);
    record["$type"] = kind.collection().into();
    if created_at(&record).is_none() {
        record["createdAt"] = datetime(created);
    }
    record
}

/// Copies the fields of `old` that `schema` does not declare to `new`, at every level.
fn keep_unknown_fields(schema: &Schema, old: &Value, new: &mut Value) {
    match (old, new, &schema.items) {
        (Value::Object(old), Value::Object(new), _) if !schema.preserve_unknown_fields => {
            for (field, old) in old {
                match (schema.properties.get(field), new.get_mut(field)) {
                    (Some(schema), Some(new)) => keep_unknown_fields(schema, old, new),
                    (Some(_), None) => {}
                    (None, _) => drop(new.insert(field.clone(), old.clone())),
                }
            }
        }
        (Value::Array(old), Value::Array(new), Some(schema)) => {
            for new in new {
                // Contracts have a name, and tunnels have a tag.
                let is_same =
                    |old: &&Value| ["name", "tag"].iter().any(|key| !new[key].is_null() && old[key] == new[key]);
                if let Some(old) = old.iter().find(is_same) {
                    keep_unknown_fields(schema, old, new);
                }
            }
        }
        _ => {}
    }
}

/// Returns `record` with the public part of an object's status. `message` describes a problem of the record itself.
pub(crate) fn with_status(record: &Value, status: &Status, message: Option<&str>) -> Value {
    let previous = &record["status"];
    let contracts = status.contracts.iter().map(|contract| {
        let mut entries = previous["contracts"].as_array().into_iter().flatten();
        let previous = entries.find(|entry| entry["name"] == contract.name).unwrap_or(&Value::Null);
        replace_fields(previous, &json!(contract), &CONTRACT_STATUS_FIELDS)
    });
    let fields = json!({
        "phase": status.phase,
        "message": message,
        "contracts": contracts.collect::<Value>(),
        "endedAt": status.ended_at.map(datetime),
        "endReason": status.end_reason,
    });
    with_status_fields(record, &fields)
}

/// Returns `record` with a status that explains why it was not imported, unless it already has one for this content.
pub(crate) fn with_rejection(record: &Value, message: &str) -> Option<Value> {
    let mut content = record.clone();
    content.as_object_mut()?.remove("status");
    // Gateways that word the message differently would otherwise overwrite each other forever.
    let content_hash = hash(&content.to_string(), 16);
    let fields = json!({"phase": "degraded", "message": message, "rejectedHash": content_hash});
    (record["status"]["rejectedHash"] != content_hash).then(|| with_status_fields(record, &fields))
}

fn with_status_fields(record: &Value, fields: &Value) -> Value {
    let mut updated = record.as_object().cloned().unwrap_or_default();
    updated.insert("status".into(), replace_fields(&record["status"], fields, &STATUS_FIELDS));
    updated.into()
}

/// Returns the object `old`, in which each of `names` has its value from `new` or is absent.
fn replace_fields(old: &Value, new: &Value, names: &[&str]) -> Value {
    let mut fields: Map<_, _> = old.as_object().cloned().unwrap_or_default();
    for name in names {
        match &new[name] {
            Value::Null => fields.remove(*name),
            value => fields.insert((*name).into(), value.clone()),
        };
    }
    fields.into()
}

/// Returns the earliest time at which the record `old` may be replaced by `new`, which differs only in its status.
/// `None` means immediately.
pub(crate) fn next_status_write(old: &Value, new: &Value, written_at: Option<Timestamp>) -> Option<Timestamp> {
    let old = &old["status"];
    let new = &new["status"];
    let has_settled = old["phase"] != new["phase"] && SETTLED_PHASES.iter().any(|phase| new["phase"] == *phase);
    if has_settled || old["message"] != new["message"] {
        return None;
    }
    written_at?.checked_add(PROGRESS_INTERVAL).ok()
}

/// Returns the keys under which an object may be published, in the order of preference.
pub(crate) fn candidate_keys(name: &str, uid: &str) -> impl Iterator<Item = String> + use<> {
    let digits: String = uid.chars().filter(char::is_ascii_hexdigit).take(8).collect();
    let unique = format!("{name}-{digits}");
    [name.to_owned(), unique.clone()].into_iter().chain((2..=MAX_KEY_SUFFIXES).map(move |n| format!("{unique}-{n}")))
}

/// Returns the name of the object for a record: its key, with a hash appended if that is not available as a name.
pub(crate) fn object_name(rkey: &str, record: &Value, is_in_use: impl Fn(&str) -> bool) -> String {
    if is_dns_label(rkey) && rkey != SELF && !is_in_use(rkey) {
        return rkey.into();
    }
    let label = rkey.to_ascii_lowercase().replace(|character: char| !character.is_ascii_alphanumeric(), "-");
    let label = match label.trim_start_matches('-') {
        "" => "record",
        label => label,
    };
    label_with_hash(label, &format!("{rkey}/{}", record["createdAt"]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::{ContractStatus, Phase};

    const CREATED_AT: &str = "2026-01-01T00:00:00Z";

    #[test]
    fn unknown_fields_survive_and_known_ones_are_replaced() {
        let previous = json!({
            "createdAt": CREATED_AT, "description": "old", "sync": "x", "ttlSeconds": 1,
            "contracts": [
                {"name": "gone", "state": "staged", "note": 1},
                {"name": "web", "state": "staged", "cpus": 2, "note": 2, "tunnels": [{"tag": "a", "port": 1, "note": 3}]},
            ],
            "status": {"phase": "staged", "message": "old", "note": 4, "contracts": [{"name": "web", "note": 5}]},
        });
        let spec = json!({"contracts": [{"name": "web", "state": "requested", "tunnels": [{"tag": "a", "port": 2}]}]});
        let declaration = Declaration::parse(Kind::Infra, &spec).unwrap();
        let contract = ContractStatus { name: "web".into(), rental: Some("private".into()), ..Default::default() };
        let status = Status { phase: Phase::Deploying, contracts: vec![contract], ..Status::default() };
        let record =
            with_status(&with_declaration(Kind::Infra, &previous, &declaration, Timestamp::MAX), &status, None);
        let expected = json!({
            "$type": "computer.socialweb.infra", "createdAt": CREATED_AT, "sync": "x", "ttlSeconds": 1,
            "contracts": [{"name": "web", "state": "requested", "note": 2, "tunnels": [{"tag": "a", "port": 2, "note": 3}]}],
            "status": {"phase": "deploying", "note": 4, "contracts": [{"name": "web", "phase": "staged", "note": 5}]},
        });
        assert_eq!(record, expected);
        assert_eq!(parse(Kind::Infra, &record), Ok(declaration));
    }

    #[test]
    fn a_rejection_is_written_once_per_version() {
        let record = json!({"contracts": 1, "status": "malformed"});
        let message = parse(Kind::Infra, &record).unwrap_err();
        assert!(message.contains("contracts: Invalid value") && message.contains("createdAt"), "{message}");
        let mut rejected = with_rejection(&record, &message).unwrap();
        assert_eq!(rejected["status"]["message"], message);
        assert_eq!(with_rejection(&rejected, "other words"), None);
        rejected["contracts"] = json!(2);
        assert!(with_rejection(&rejected, &message).is_some());
    }

    #[test]
    fn only_progress_is_delayed() {
        let (written_at, minute_later) = (Some(Timestamp::UNIX_EPOCH), Timestamp::from_second(60).ok());
        for (old, new, written_at, expected) in [
            (json!({"phase": "deploying"}), json!({"phase": "deploying", "contracts": []}), written_at, minute_later),
            (json!({"phase": "deploying"}), json!({"phase": "degraded"}), written_at, minute_later),
            (json!({"phase": "deployed"}), json!({"phase": "deployed", "contracts": []}), written_at, minute_later),
            (json!({"phase": "deploying"}), json!({"phase": "deployed"}), written_at, None),
            (json!({"phase": "ending"}), json!({"phase": "ended"}), written_at, None),
            (json!({"phase": "staged"}), json!({"phase": "staged", "message": "conflict"}), written_at, None),
            (Value::Null, json!({"phase": "deploying"}), None, None),
        ] {
            assert_eq!(
                next_status_write(&json!({"status": old}), &json!({"status": new}), written_at),
                expected,
                "{new}"
            );
        }
    }

    #[test]
    fn keys_and_names() {
        let keys: Vec<_> = candidate_keys("web", "0a1b2c3d-4e5f").collect();
        assert_eq!(keys[..3], ["web", "web-0a1b2c3d", "web-0a1b2c3d-2"]);
        assert_eq!(keys.last().unwrap(), "web-0a1b2c3d-64");
        assert_eq!(object_name("3jzfcijpj2z2a", &Value::Null, |_| false), "3jzfcijpj2z2a");
        let keys = ["taken", "self", "My_Web", "my.web", "~", &"x".repeat(512)];
        let names = keys.map(|rkey| object_name(rkey, &Value::Null, |name| name == "taken"));
        assert!(names.iter().all(|name| is_dns_label(name) && !keys.contains(&name.as_str())), "{names:?}");
        assert!(names[2].starts_with("my-web-") && names[2] != names[3], "{names:?}");
    }
}
