//! The kinds of the other implementation that people apply, and that have a replacement here.
//!
//! kubectl sends no request for a kind that discovery lacks, and then advises the user to install a CRD. The server
//! therefore lists these kinds, and refuses each object with the alternative.

use crate::kinds::{definition, of_type, schema_with_status};
use apimachinery::definition::{ResourceDefinition, Rules};
use apimachinery::schema::Schema;
use apimachinery::status::{FieldError, FieldErrorKind};
use serde_json::Value;

/// The group, the kind and its alternative.
const KINDS: [(&str, &str, &str); 4] = [
    (api::GROUP, "AtircNode", "run atirc yourself, or in a VM as the agent.command of an Infra's contract"),
    (api::GROUP, "ContractEvent", "set agent.start or association.nestedRequester.start in the VM's contract"),
    (api::GROUP, "HostProcess", "run `socialweb-computer service install` for a gateway, bidder or requester"),
    (
        "exposure.socialweb.computer",
        "ComponentLink",
        "remove this object, because the OAuth scopes of your sign-in determine which records an object may write",
    ),
];

pub(crate) fn definitions() -> Vec<ResourceDefinition> {
    let rules = || Rules { default: None, prepare: None, validate: Some(refuse) };
    let any_object = Schema { preserve_unknown_fields: true, ..of_type("object", "Not supported.") };
    let definitions = KINDS.map(|(group, kind, advice)| {
        let schema = schema_with_status(&format!("Not supported; {advice}."), any_object.clone(), any_object.clone());
        let mut definition = definition(kind, schema, Vec::new(), rules());
        definition.gvk.group = group.into();
        // The prefix leaves `kubectl get hostprocesses` to this project's kind, and lets tenants reach the validation.
        definition.names.plural = format!("unsupported{}objects", definition.names.singular);
        definition.names.singular = format!("unsupported{}object", definition.names.singular);
        definition
    });
    definitions.into()
}

fn refuse(object: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let entries = KINDS.iter().filter(|(_, kind, _)| object["kind"] == *kind);
    let errors = entries.map(|(_, kind, advice)| FieldError {
        kind: FieldErrorKind::Forbidden,
        field: "kind".into(),
        value: None,
        detail: format!("{kind} is not supported; {advice}"),
    });
    errors.collect()
}
