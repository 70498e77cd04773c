//! Validates names, labels and object metadata. Error messages match upstream.
//!
//! Source: k8s.io/apimachinery `pkg/util/validation` and `pkg/api/validation`.

mod meta;
#[cfg(test)]
mod tests;

pub(crate) use api_values::names::path_segment;
pub use api_values::names::{dns1035_label, dns1123_label, dns1123_subdomain, label_value, qualified_name};
pub(crate) use meta::finalizer_name_error;
pub use meta::{validate_new_finalizers, validate_object_meta};

/// Validates a name and returns the error messages, if any.
pub type NameRule = fn(&str) -> Vec<String>;
