//! Detects naming conflicts between the CRDs of an API group.

use super::is_established;
use crate::builtin::common::value::str_field;
use crate::builtin::conditions::set_condition;
use serde_json::{Value, json};
use std::collections::HashSet;

/// Accepts the CRD's names unless they conflict with `others`, the cluster's CRDs. Updates `status.acceptedNames` and
/// the conditions. `now` is in RFC 3339 format.
pub fn accept_names(crd: &mut Value, others: &[Value], now: &str) {
    let group = str_field(&crd["spec"], "group").to_owned();
    let crd_name = str_field(&crd["metadata"], "name").to_owned();
    let mut in_use = NamesInUse::default();
    for other in others {
        if str_field(&other["spec"], "group") == group && str_field(&other["metadata"], "name") != crd_name {
            in_use.add(&other["status"]["acceptedNames"]);
        }
    }
    let requested = crd["spec"]["names"].clone();
    let mut accepted = crd["status"]["acceptedNames"].clone();
    if !accepted.is_object() {
        accepted = json!({});
    }
    let mut conflict = None;
    for (field, reason, names) in [
        ("plural", "PluralConflict", &in_use.resources),
        ("singular", "SingularConflict", &in_use.resources),
        ("shortNames", "ShortNamesConflict", &in_use.resources),
        ("kind", "KindConflict", &in_use.kinds),
        ("listKind", "ListKindConflict", &in_use.kinds),
    ] {
        let conflict_messages: Vec<String> = non_empty_names(&requested[field])
            .filter(|name| names.contains(*name))
            .map(|name| format!("{name:?} is already in use"))
            .collect();
        if conflict_messages.is_empty() {
            match requested.get(field) {
                Some(names) => accepted[field] = names.clone(),
                None => drop(accepted.as_object_mut().and_then(|fields| fields.remove(field))),
            }
        } else {
            conflict = Some((reason, conflict_messages.join(", ")));
        }
    }
    match requested.get("categories") {
        Some(categories) => accepted["categories"] = categories.clone(),
        None => drop(accepted.as_object_mut().and_then(|fields| fields.remove("categories"))),
    }
    crd["status"]["acceptedNames"] = accepted;
    let (status, reason, message) = match &conflict {
        None => ("True", "NoConflicts", "no conflicts found"),
        Some((reason, message)) => ("False", *reason, message.as_str()),
    };
    set_condition(crd, "NamesAccepted", status, reason, message, now);
    if is_established(crd) {
        return;
    }
    match conflict {
        None => {
            let message = "the initial names have been accepted";
            set_condition(crd, "Established", "True", "InitialNamesAccepted", message, now);
        }
        Some(_) => set_condition(crd, "Established", "False", "NotAccepted", "not all names are accepted", now),
    }
}

/// Names already accepted for other CRDs.
#[derive(Default)]
struct NamesInUse {
    resources: HashSet<String>,
    kinds: HashSet<String>,
}

impl NamesInUse {
    fn add(&mut self, names: &Value) {
        for field in ["plural", "singular", "shortNames"] {
            self.resources.extend(non_empty_names(&names[field]).map(str::to_owned));
        }
        for field in ["kind", "listKind"] {
            self.kinds.extend(non_empty_names(&names[field]).map(str::to_owned));
        }
    }
}

/// Iterates over the non-empty names in a string or list.
fn non_empty_names(value: &Value) -> impl Iterator<Item = &str> {
    let list = value.as_array().into_iter().flatten().filter_map(Value::as_str);
    value.as_str().into_iter().chain(list).filter(|name| !name.is_empty())
}
