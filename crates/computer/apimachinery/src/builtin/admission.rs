//! Admission: what a cluster's other objects, and the labels of its namespaces, say about one that is written.
//!
//! These decisions need more than the object, which is why they are no [`crate::definition::Rules`]: the
//! registry reads what they ask for. A new object is completed, then prepared and validated as its kind
//! demands, then checked; quotas come last, in the transaction that stores it. Order and words are those of
//! upstream's admission plugins, see the Kubernetes documentation "Admission Control in Kubernetes".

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

pub use nodes::{check_own, check_pod_status, taint_new};
pub use pod::{Needs, Surroundings, check, complete, complete_changed, needs};
pub use priority::check_default;
pub(super) use resources::{is_for_pods, is_sidecar, of_pod};
pub(super) use service_account::MIRROR;
pub use service_account::TOKEN_PATH;

use serde_json::{Value, json};

/// Adds an item to a list, which is made when absent.
fn append(value: &mut Value, key: &str, item: Value) {
    if let Some(fields) = value.as_object_mut() {
        match fields.entry(key).or_insert(Value::Null) {
            Value::Array(items) => items.push(item),
            field => *field = json!([item]),
        }
    }
}

#[cfg(test)]
mod tests;
