//! CultNet's snapshot request and raw snapshot response, which carry health reports and fleet documents.

pub use cultmesh::snapshot::{Document, REQUEST_SCHEMA, Request, Response};
pub(crate) use cultmesh::snapshot::{ENCODING, RESPONSE_SCHEMA};
