//! `coordination.k8s.io/v1`: Lease.

use crate::builtin::common::columns::{age_column, name_column, string_column};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{int_field, str_field};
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
    if let Some(seconds) = int_field(spec, "leaseDurationSeconds").filter(|seconds| *seconds <= 0) {
        errors.invalid("spec.leaseDurationSeconds", seconds, "must be greater than 0");
    }
    errors.check_non_negative("spec.leaseTransitions", int_field(spec, "leaseTransitions"));
    errors.finish()
}

fn columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Holder", "Identity of the lease holder.", |object, _| {
            str_field(&object["spec"], "holderIdentity").into()
        }),
        age_column(),
    ]
}
