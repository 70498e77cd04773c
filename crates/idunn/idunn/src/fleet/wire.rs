//! Carries the fleet documents in CultNet's snapshot request and raw snapshot response.

use super::{Document, Fleet};
use crate::util::http::Result;
use cultmesh::snapshot::{self, REQUEST_SCHEMA, Request, Response};
use idunn_runtime::{IdentityId, SigningKey};

/// Encodes a request for all documents.
pub(super) fn request(message_id: &str) -> Result<Vec<u8>> {
    Ok(rmp_serde::to_vec_named(&Request::new(message_id.to_owned()))?)
}

/// Answers a request with the documents that it selects, and a seal if it has no filter. Returns `None` if the request is invalid.
pub(crate) fn respond(fleet: Fleet, request: &[u8], key: &SigningKey) -> Result<Option<Vec<u8>>> {
    let request =
        rmp_serde::from_slice(request).ok().filter(|request: &Request| request.schema_version == REQUEST_SCHEMA);
    let Some(request) = request else { return Ok(None) };
    let documents = select(fleet, &request, key)?;
    Ok(Some(rmp_serde::to_vec_named(&Response::new(request.message_id, documents))?))
}

/// Returns the documents of the response to `request`.
pub(super) fn select(mut fleet: Fleet, request: &Request, key: &SigningKey) -> Result<Vec<snapshot::Document>> {
    fleet.documents.retain(|document| request.selects(&document.schema, &document.key));
    let documents = if is_partial(request) { fleet.documents } else { fleet.seal(&request.message_id, key)? };
    Ok(documents.into_iter().map(encode).collect())
}

/// Returns whether a request has a filter. A seal on its response would let an intermediary hide documents by adding one.
pub(super) fn is_partial(request: &Request) -> bool {
    request.schema_ids.is_some() || request.record_keys.is_some()
}

pub(super) fn encode(Document { schema, key, payload }: Document) -> snapshot::Document {
    snapshot::Document::new(schema, key, jiff::Timestamp::now(), payload)
}

/// Decodes a response, and verifies its seal.
pub(super) fn parse_response(response: &[u8], message_id: &str, identity: IdentityId) -> Result<Fleet> {
    let response: Response = rmp_serde::from_slice(response)?;
    let documents = response.documents.into_iter().map(|raw| Document {
        schema: raw.schema_id,
        key: raw.record_key,
        payload: raw.payload.into_vec(),
    });
    Fleet::verify(documents.collect(), message_id, identity)
}
