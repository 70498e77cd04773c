//! Validates names, labels and object metadata. Error messages match upstream.
//!
//! Source: k8s.io/apimachinery `pkg/util/validation` and `pkg/api/validation`.

mod meta;
#[cfg(test)]
mod tests;

pub use api_values::names::{
    dns1035_label, dns1123_label, dns1123_subdomain, label_value, path_segment, qualified_name,
};
pub use meta::{finalizer_name_error, validate_new_finalizers, validate_object_meta};

pub use crate::deprecated::validation::*;

/// Validates a name and returns the error messages, if any.
pub type NameRule = fn(&str) -> Vec<String>;
