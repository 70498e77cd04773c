//! The annotations of PersistentVolumeClaims that the server acts on.

/// With the value `"true"`, the server raises the claim's request before its volume is full.
pub const GROW_ANNOTATION: &str = "socialweb.computer/grow";
