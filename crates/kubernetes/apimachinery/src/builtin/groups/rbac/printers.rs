//! Table columns of RoleBinding and ClusterRoleBinding.

use crate::builtin::common::columns::{age_column, name_column, string_column, wide_only};
use crate::builtin::common::value::{list_field, str_field};
use crate::definition::PrinterColumn;
use serde_json::Value;

pub(crate) fn binding_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Role", "The role that is granted.", |object, _| {
            format!("{}/{}", str_field(&object["roleRef"], "kind"), str_field(&object["roleRef"], "name")).into()
        }),
        age_column(),
        wide_only(string_column("Users", "Users that are granted the role.", |object, _| {
            subjects_cell(object, "User")
        })),
        wide_only(string_column("Groups", "Groups that are granted the role.", |object, _| {
            subjects_cell(object, "Group")
        })),
        wide_only(string_column("ServiceAccounts", "ServiceAccounts that are granted the role.", |object, _| {
            subjects_cell(object, "ServiceAccount")
        })),
    ]
}

fn subjects_cell(binding: &Value, kind: &str) -> Value {
    let subjects: Vec<_> = list_field(binding, "subjects")
        .iter()
        .filter(|subject| str_field(subject, "kind") == kind)
        .map(|subject| match str_field(subject, "namespace") {
            "" => str_field(subject, "name").to_owned(),
            namespace => format!("{namespace}/{}", str_field(subject, "name")),
        })
        .collect();
    subjects.join(", ").into()
}
