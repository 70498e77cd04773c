//! The names under which a CustomResourceDefinition (CRD) is served.
//!
//! A CRD's group and accepted plural are segments of its objects' keys. Only the server writes the accepted names, but
//! earlier releases let a client write them, so they are checked again whenever a stored CRD is compiled.

use super::kinds::{Definitions, INTERNAL_GROUP_SUFFIX};
use super::meta;
use apimachinery::builtin::apiextensions::is_established;
use apimachinery::definition::GroupResource;
use apimachinery::validation::{dns1035_label, dns1123_subdomain};
use serde_json::Value;

/// The conditions that record the server's decision on the names.
const SERVER_CONDITIONS: [&str; 2] = ["NamesAccepted", "Established"];

/// Why an established CRD must not be served, or `None` if its names are those that the server would have accepted.
pub(crate) fn refusal(definitions: &Definitions, crd: &Value) -> Option<&'static str> {
    let (requested, accepted) = (&crd["spec"]["names"], &crd["status"]["acceptedNames"]);
    let (group, plural) = (meta::string_field(&crd["spec"], "group"), meta::string_field(requested, "plural"));
    let resource = GroupResource { group: group.to_owned(), resource: plural.to_owned() };
    if !is_established(crd) {
        None
    } else if ["plural", "kind"].iter().any(|field| accepted[field] != requested[field]) {
        Some("status.acceptedNames differs from spec.names")
    } else if !group.contains('.') || !dns1123_subdomain(group).is_empty() || !dns1035_label(plural).is_empty() {
        Some("its group or plural is not a valid name")
    } else if group.ends_with(INTERNAL_GROUP_SUFFIX) || definitions.resource(&resource).is_some() {
        Some("it names a resource of the server")
    } else {
        None
    }
}

/// Undoes a client's changes to the accepted names and to the conditions that report them.
pub(crate) fn preserve(new: &mut Value, old: &Value) {
    let status = meta::object_mut(new, "status");
    meta::set(status, "acceptedNames", old["status"].get("acceptedNames").cloned());
    let is_servers = |condition: &&Value| SERVER_CONDITIONS.contains(&meta::string_field(condition, "type"));
    let old_conditions = old["status"]["conditions"].as_array().into_iter().flatten().filter(is_servers);
    let new_conditions = status.get("conditions").and_then(Value::as_array).into_iter().flatten();
    if !old_conditions.clone().eq(new_conditions.clone().filter(is_servers)) {
        let others = new_conditions.filter(|condition| !is_servers(condition));
        let conditions: Vec<Value> = old_conditions.chain(others).cloned().collect();
        status.insert("conditions".into(), conditions.into());
    }
}

/// Replaces the accepted names of an imported CRD if the server would not have accepted them.
pub(crate) fn correct(definitions: &Definitions, crd: &mut Value) {
    if refusal(definitions, crd).is_some() {
        let requested = crd["spec"]["names"].clone();
        meta::object_mut(crd, "status").insert("acceptedNames".into(), requested);
    }
}
