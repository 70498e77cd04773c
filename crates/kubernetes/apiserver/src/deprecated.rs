//! Old names of public items.

/// The old name of [`AuditAnnotations`](crate::request::AuditAnnotations).
#[deprecated(note = "renamed to `AuditAnnotations`")]
pub type Notes = crate::request::AuditAnnotations;

/// The old name of `ParseNetworkError`. A type alias would not provide the value of this unit struct.
pub use address_guard::ParseNetworkError as NotANetwork;
