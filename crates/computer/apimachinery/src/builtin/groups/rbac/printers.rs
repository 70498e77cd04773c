//! Table columns of RoleBinding and ClusterRoleBinding.

use crate::builtin::common::columns::{age, name, string, wide};
use crate::builtin::common::value::{list, text};
use crate::definition::PrinterColumn;
use serde_json::Value;

pub(crate) fn binding() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Role", "The role that is granted.", |o, _| {
            format!("{}/{}", text(&o["roleRef"], "kind"), text(&o["roleRef"], "name")).into()
        }),
        age(),
        wide(string("Users", "Users that are granted the role.", |o, _| subjects(o, "User"))),
        wide(string("Groups", "Groups that are granted the role.", |o, _| subjects(o, "Group"))),
        wide(string("ServiceAccounts", "ServiceAccounts that are granted the role.", |o, _| {
            subjects(o, "ServiceAccount")
        })),
    ]
}

fn subjects(binding: &Value, kind: &str) -> Value {
    let subjects: Vec<_> = list(binding, "subjects")
        .iter()
        .filter(|subject| text(subject, "kind") == kind)
        .map(|subject| match text(subject, "namespace") {
            "" => text(subject, "name").to_owned(),
            namespace => format!("{namespace}/{}", text(subject, "name")),
        })
        .collect();
    subjects.join(", ").into()
}
