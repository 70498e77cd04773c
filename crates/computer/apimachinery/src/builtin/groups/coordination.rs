//! `coordination.k8s.io/v1`: Lease.

use crate::builtin::common::columns::{age, name, string};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{int, text};
use crate::builtin::kind::Kind;
use crate::definition::Scope::Namespaced;
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use serde_json::Value;

const LEASE: Rules = Rules { default: None, prepare: None, validate: Some(validate_lease) };

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("coordination.k8s.io", "coordination.v1", "Lease", "leases", Namespaced)
            .columns(columns())
            .rules(LEASE),
    ]
}

fn validate_lease(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    if let Some(seconds) = int(spec, "leaseDurationSeconds").filter(|seconds| *seconds <= 0) {
        errors.invalid("spec.leaseDurationSeconds", seconds, "must be greater than 0");
    }
    errors.non_negative("spec.leaseTransitions", int(spec, "leaseTransitions"));
    errors.finish()
}

fn columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Holder", "Identity of the lease holder.", |o, _| text(&o["spec"], "holderIdentity").into()),
        age(),
    ]
}
