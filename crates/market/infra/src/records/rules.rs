//! The validation of AtprotoRecord, AtprotoRecordWatch and EventSource.

use super::publish::MANAGER_FIELD;
use super::types::{RecordSpec, SourceSpec, Spec, WatchSpec};
use crate::declaration::decode;
use crate::kinds::Kind;
use apimachinery::status::{FieldError, FieldErrorKind};
use apimachinery::validation::dns1123_subdomain;
use atproto::{Did, Nsid, RecordKey, SyntaxError, Url, data};
use market_protocol::RecordType;
use market_protocol::records::{Association, Endorsement, Grant, KeyBinding, Vouch};
use serde_json::{Value, json};
use std::str::FromStr;

const MAX_SPEC_BYTES: usize = 16 << 10;
const MAX_MATCHES: usize = 8;
const MARKET_PREFIXES: [&str; 2] = ["com.publicdomainrelay.", "computer.socialweb."];
const OWN_REPOSITORY: &str =
    "remove it, and apply the object in the workspace of the account that publishes the record";

/// The rules of one kind. The paths of the fields are relative to `spec`.
pub(super) trait Validate: Spec {
    /// The fields of the other implementation that are refused, each with its alternative. The schema declares them,
    /// because the API server would otherwise drop them.
    const UNSUPPORTED_FIELDS: &[(&str, &str)];
    const IMMUTABLE_FIELDS: &[&str] = &[];

    fn validate(&self, errors: &mut Vec<FieldError>);
}

pub(super) fn validate<S: Validate>(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let spec = &new["spec"];
    // The schema reports a missing spec.
    if !spec.is_object() || old.is_some_and(|old| old["spec"] == *spec) {
        return Vec::new();
    }
    if spec.to_string().len() > MAX_SPEC_BYTES {
        return vec![forbidden("spec", format!("must have at most {} KiB as JSON", MAX_SPEC_BYTES >> 10))];
    }
    let mut errors = Vec::new();
    for (field, advice) in S::UNSUPPORTED_FIELDS {
        if !spec[field].is_null() {
            errors.push(forbidden(field, format!("is not supported; {advice}")));
        }
    }
    for field in S::IMMUTABLE_FIELDS {
        if old.is_some_and(|old| old["spec"][field] != spec[field]) {
            errors.push(forbidden(field, "cannot change; delete the object and create another"));
        }
    }
    match decode::<S>(spec) {
        Ok(spec) => spec.validate(&mut errors),
        Err(malformed) => errors.extend(malformed),
    }
    for error in &mut errors {
        error.field = format!("spec.{}", error.field).trim_end_matches('.').to_owned();
    }
    errors
}

/// Returns the alternative to an AtprotoRecord, if another part of the server writes the records of this collection.
pub fn reserved_collection_advice(collection: &str) -> Option<&'static str> {
    let has_market_prefix = MARKET_PREFIXES.iter().any(|prefix| collection.starts_with(prefix));
    if collection == KeyBinding::NSID {
        Some("add a key with `socialweb ssh-key add`")
    } else if [Association::NSID, Endorsement::NSID].contains(&collection) {
        Some("add an association with `socialweb-computer market identity associate`")
    } else if Kind::of_collection(collection).is_some() {
        Some("apply an Infra or an EphemeralInfra")
    } else if has_market_prefix || collection == Grant::NSID {
        Some("rent a VM with a ComputeContract or an Infra")
    } else {
        None
    }
}

impl Validate for RecordSpec {
    const UNSUPPORTED_FIELDS: &[(&str, &str)] = &[
        ("repoRef", OWN_REPOSITORY),
        ("repo", OWN_REPOSITORY),
        ("onMissingReference", "remove it, and write each value into spec.record"),
        ("swapCid", "remove it, because every write is a compare-and-swap"),
    ];
    const IMMUTABLE_FIELDS: &[&str] = &["collection", "rkey"];

    fn validate(&self, errors: &mut Vec<FieldError>) {
        errors.extend(syntax_error::<Nsid>("collection", &self.collection));
        errors.extend(syntax_error::<RecordKey>("rkey", &self.rkey));
        if let Some(advice) = reserved_collection_advice(&self.collection) {
            errors.push(forbidden("collection", format!("the server manages these records; {advice}")));
        }
        if self.collection == Vouch::NSID && self.rkey.parse::<Did>().is_err() {
            errors.push(invalid("rkey", "must be the DID of the account that you vouch for"));
        }
        let record = json!(self.record);
        if record.get("$type").is_some_and(|type_name| *type_name != self.collection) {
            errors.push(invalid("record.$type", "must equal spec.collection, or be omitted"));
        }
        if record.get(MANAGER_FIELD).is_some() {
            errors.push(forbidden(&format!("record.{MANAGER_FIELD}"), "remove it, because the server sets it"));
        }
        if let Err(error) = data::from_json(&record) {
            errors.push(invalid("record", error.to_string()));
        }
    }
}

impl Validate for WatchSpec {
    const UNSUPPORTED_FIELDS: &[(&str, &str)] = &[("repoRef", "name the repository's DID in spec.repo")];

    fn validate(&self, errors: &mut Vec<FieldError>) {
        errors.extend(syntax_error::<Nsid>("collection", &self.collection));
        if self.matches.len() > MAX_MATCHES {
            errors.push(invalid("match", format!("must have at most {MAX_MATCHES} items")));
        }
        for (index, condition) in self.matches.iter().enumerate() {
            if condition.field_path.split('.').any(|name| name.is_empty() || name.contains(['[', '{'])) {
                let field = format!("match[{index}].fieldPath");
                errors.push(invalid(&field, "must be field names with dots between them, such as subject.uri"));
            }
        }
        let max_sources = SourceSpec::MAX_PER_ACCOUNT;
        let has_invalid_name = self.source_names().any(|name| !dns1123_subdomain(name).is_empty());
        if has_invalid_name || self.source_names().count() > max_sources {
            let detail = format!("must have the names of at most {max_sources} EventSources");
            errors.push(invalid("source.eventSourceRefs", detail));
        }
    }
}

impl Validate for SourceSpec {
    const UNSUPPORTED_FIELDS: &[(&str, &str)] = &[("backendRef", "set spec.type and spec.url")];

    fn validate(&self, errors: &mut Vec<FieldError>) {
        let is_valid = |url: Url| {
            let has_credentials = !url.username().is_empty() || url.password().is_some();
            matches!(url.scheme(), "https" | "wss" | "http" | "ws") && !has_credentials && url.query().is_none()
        };
        if !self.url.parse().is_ok_and(is_valid) {
            errors
                .push(invalid("url", "must be a URL such as wss://relay.example.com, without credentials or a query"));
        } else if self.url.contains("/xrpc/") {
            errors.push(invalid("url", "must name only the server; remove /xrpc/ and the method"));
        }
        if self.cursor.is_some_and(i64::is_negative) {
            errors.push(invalid("cursor", "must not be negative"));
        }
    }
}

fn syntax_error<T: FromStr<Err = SyntaxError>>(field: &str, text: &str) -> Option<FieldError> {
    text.parse::<T>().err().map(|error| invalid(field, error.to_string()))
}

fn invalid(field: &str, detail: impl Into<String>) -> FieldError {
    FieldError { kind: FieldErrorKind::Invalid, field: field.into(), value: None, detail: detail.into() }
}

fn forbidden(field: &str, detail: impl Into<String>) -> FieldError {
    FieldError { kind: FieldErrorKind::Forbidden, ..invalid(field, detail) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that `valid` is accepted, and that each edit causes one error about the edited field.
    fn assert_refused<S: Validate>(valid: Value, edits: &[(&str, Value)]) {
        let object = json!({"spec": valid});
        assert_eq!(validate::<S>(&object, None), []);
        for (field, value) in edits {
            let mut edited = object.clone();
            edited["spec"][field] = value.clone();
            let errors = validate::<S>(&edited, None);
            let path = format!("spec.{field}");
            assert!(matches!(&errors[..], [error] if error.field.starts_with(&path)), "{value}: {errors:?}");
        }
    }

    #[test]
    fn errors_name_the_field() {
        assert_refused::<RecordSpec>(
            json!({"collection": Vouch::NSID, "rkey": "did:web:a.test", "record": {}}),
            &[
                ("collection", json!("vouch")),
                ("collection", json!(KeyBinding::NSID)),
                ("rkey", json!("a.test")),
                ("record", json!({"$type": "com.example.note"})),
                ("record", json!({"managedBy": "another"})),
                ("record", json!({"ratio": 0.5})),
                ("repoRef", json!({"name": "a"})),
            ],
        );
        assert_refused::<WatchSpec>(
            json!({"collection": KeyBinding::NSID}),
            &[
                ("repo", json!("a.test")),
                ("match", json!([{"fieldPath": ".a", "value": ""}])),
                ("source", json!({"eventSourceRefs": [{"name": ""}]})),
            ],
        );
        assert_refused::<SourceSpec>(
            json!({"type": "Firehose", "url": "wss://a.test"}),
            &[("url", json!("a.test")), ("url", json!("wss://user@a.test")), ("cursor", json!(-1))],
        );
    }

    #[test]
    fn all_collections_of_the_market_are_reserved_except_vouches() {
        let scopes = [market::scopes::requester(), market::scopes::bidder(), crate::scopes()].join(" ");
        for collection in scopes.split(' ').filter_map(|scope| scope.strip_prefix("repo:")) {
            assert_eq!(reserved_collection_advice(collection).is_none(), collection == Vouch::NSID, "{collection}");
        }
    }
}
