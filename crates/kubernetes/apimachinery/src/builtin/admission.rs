//! The built-in admission plugins.
//!
//! Unlike [`crate::definition::Rules`], these depend on other objects, which the API server reads and passes in.
//! Mutating plugins run first, then the kind's own rules, then validating plugins. Quota is charged last, in the
//! transaction that stores the object. The order and messages match upstream; see "Admission Control in Kubernetes" in
//! the Kubernetes documentation.

pub mod classes;
pub mod limits;
pub mod quota;
pub mod security;
pub mod signers;

mod nodes;
mod pod;
mod priority;
mod resources;
mod runtime_class;
mod service_account;

pub use nodes::{check_node_write, check_pod_status, taint_new_node};
pub use pod::{PodAdmissionContext, PodDependencies, check, dependencies, mutate, mutate_update};
pub use priority::check_default;
pub(super) use resources::{is_pod_level_resource, is_sidecar, pod_totals};
pub(super) use service_account::MIRROR_ANNOTATION;

use serde_json::{Value, json};

/// Appends `item` to a list field, creating the list if needed.
fn append_to_list(value: &mut Value, key: &str, item: Value) {
    if let Some(fields) = value.as_object_mut() {
        match fields.entry(key).or_insert(Value::Null) {
            Value::Array(items) => items.push(item),
            field => *field = json!([item]),
        }
    }
}

#[cfg(test)]
mod tests;
