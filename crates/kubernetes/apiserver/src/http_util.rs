//! Helpers for HTTP bodies, headers and responses that do not depend on a resource kind.

pub(crate) mod bodies;
pub(crate) mod delivery;
pub(crate) mod headers;
pub(crate) mod long_running;
pub(crate) mod pretty;
pub(crate) mod respond;
pub(crate) mod streaming;
