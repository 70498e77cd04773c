//! Deprecated names of public items.

use super::{Resources, requests_with_defaults};
use k8s_openapi::api::core::v1::PodSpec;

/// The former name of [`requests_with_defaults`].
#[deprecated(note = "renamed to `requests_with_defaults`")]
pub fn presumed(spec: &PodSpec) -> Resources {
    requests_with_defaults(spec)
}
