//! The Events with which the Ingress controller reports the automatic certificate of each host name of an Ingress.

/// The reason of an order that is still running.
pub const ORDERED: &str = "CertificateOrdered";
/// The reason of an order that has failed.
pub const FAILED: &str = "CertificateFailed";
/// The reason that ends [`ORDERED`] or [`FAILED`].
pub const ISSUED: &str = "CertificateIssued";

/// Returns the `involvedObject.fieldPath` of the Events for `host`.
pub fn field_path(host: &str) -> String {
    format!("spec.rules{{{host}}}")
}
