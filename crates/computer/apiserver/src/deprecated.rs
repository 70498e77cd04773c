//! Old names of public items.

/// The old name of [`AuditAnnotations`](crate::request::AuditAnnotations).
#[deprecated(note = "renamed to `AuditAnnotations`")]
pub type Notes = crate::request::AuditAnnotations;
