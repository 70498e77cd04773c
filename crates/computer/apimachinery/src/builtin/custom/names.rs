//! Which names a definition gets: those that no other of its group has.

use super::super::conditions::set_condition;
use super::super::value::text;
use super::is_established;
use serde_json::{Value, json};
use std::collections::HashSet;

/// Accepts the names that a definition asks for, as far as `others`, the definitions of the same
/// cluster, do not have them; says in the status what came of it. `now` is in RFC 3339.
pub fn accept_names(definition: &mut Value, others: &[Value], now: &str) {
    let group = text(&definition["spec"], "group").to_owned();
    let own = text(&definition["metadata"], "name").to_owned();
    let mut taken = Taken::default();
    for other in others {
        if text(&other["spec"], "group") == group && text(&other["metadata"], "name") != own {
            taken.add(&other["status"]["acceptedNames"]);
        }
    }
    let wanted = definition["spec"]["names"].clone();
    let mut accepted = definition["status"]["acceptedNames"].clone();
    if !accepted.is_object() {
        accepted = json!({});
    }
    let mut conflict = None;
    for (field, reason, names) in [
        ("plural", "PluralConflict", &taken.resources),
        ("singular", "SingularConflict", &taken.resources),
        ("shortNames", "ShortNamesConflict", &taken.resources),
        ("kind", "KindConflict", &taken.kinds),
        ("listKind", "ListKindConflict", &taken.kinds),
    ] {
        let used: Vec<String> = texts(&wanted[field])
            .filter(|name| names.contains(*name))
            .map(|name| format!("{name:?} is already in use"))
            .collect();
        if used.is_empty() {
            match wanted.get(field) {
                Some(names) => accepted[field] = names.clone(),
                None => drop(accepted.as_object_mut().and_then(|fields| fields.remove(field))),
            }
        } else {
            conflict = Some((reason, used.join(", ")));
        }
    }
    match wanted.get("categories") {
        Some(categories) => accepted["categories"] = categories.clone(),
        None => drop(accepted.as_object_mut().and_then(|fields| fields.remove("categories"))),
    }
    definition["status"]["acceptedNames"] = accepted;
    let (status, reason, message) = match &conflict {
        None => ("True", "NoConflicts", "no conflicts found"),
        Some((reason, message)) => ("False", *reason, message.as_str()),
    };
    set_condition(definition, "NamesAccepted", status, reason, message, now);
    if is_established(definition) {
        return;
    }
    match conflict {
        None => {
            let message = "the initial names have been accepted";
            set_condition(definition, "Established", "True", "InitialNamesAccepted", message, now);
        }
        Some(_) => set_condition(definition, "Established", "False", "NotAccepted", "not all names are accepted", now),
    }
}

/// Names of others.
#[derive(Default)]
struct Taken {
    resources: HashSet<String>,
    kinds: HashSet<String>,
}

impl Taken {
    fn add(&mut self, names: &Value) {
        for field in ["plural", "singular", "shortNames"] {
            self.resources.extend(texts(&names[field]).map(str::to_owned));
        }
        for field in ["kind", "listKind"] {
            self.kinds.extend(texts(&names[field]).map(str::to_owned));
        }
    }
}

/// A name, or the names of a list; none that is empty.
fn texts(value: &Value) -> impl Iterator<Item = &str> {
    let list = value.as_array().into_iter().flatten().filter_map(Value::as_str);
    value.as_str().into_iter().chain(list).filter(|name| !name.is_empty())
}
