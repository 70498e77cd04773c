//! Blobs (uploaded files). A blob is public once it is uploaded, and is kept until its account is tombstoned.

use super::PdsState;
use super::auth::Caller;
use super::repository::repo_prefix;
use crate::db::{Batch, Db};
use crate::error::{Error, Result};
use crate::web::{DidParam, JsonResult, Page, Params, too_large};
use atproto::data::{self, Cid, Ipld};
use atproto::oauth::scope::Permission;
use atproto::{CidString, Did};
use axum::Json;
use axum::body::Body;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;

/// A blob must fit in one store value.
const MAX_BLOB_BYTES: usize = 2 << 20;

fn content_key(did: &Did, cid: &str) -> String {
    format!("{}blobs/{cid}", repo_prefix(did))
}

fn media_type_key(did: &Did, cid: &str) -> String {
    format!("{}blob-types/{cid}", repo_prefix(did))
}

fn not_found(cid: &str) -> Error {
    Error::bad_request("BlobNotFound", format!("the account has not uploaded the blob {cid}"))
}

pub(super) async fn upload(pds: PdsState, caller: Caller, headers: HeaderMap, body: Body) -> JsonResult {
    let media_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    let media_type = media_type.unwrap_or("application/octet-stream").trim().to_ascii_lowercase();
    caller.require(Permission::Blob(&media_type))?;
    let content = axum::body::to_bytes(body, MAX_BLOB_BYTES).await.map_err(|_| too_large(MAX_BLOB_BYTES))?;
    let cid = data::blob_cid(&content).to_string();
    let size = content.len();
    let mut batch = Batch::default();
    batch.put(&media_type_key(&caller.did, &cid), &media_type)?;
    batch.put_bytes(&content_key(&caller.did, &cid), content);
    // The account may have been tombstoned during the upload.
    let _lock = pds.write_lock.lock().await;
    pds.account(&caller.did.into()).await?;
    pds.db.commit(batch).await?;
    Ok(Json(json!({"blob": {"$type": "blob", "ref": {"$link": cid}, "mimeType": media_type, "size": size}})))
}

#[derive(serde::Deserialize)]
pub(super) struct BlobParams {
    did: Did,
    cid: CidString,
}

pub(super) async fn download(pds: PdsState, Params(BlobParams { did, cid }): Params<BlobParams>) -> Result<Response> {
    let cid = String::from(cid);
    let media_type: String = pds.db.get(&media_type_key(&did, &cid)).await?.ok_or_else(|| not_found(&cid))?;
    let content = pds.db.get_bytes(&content_key(&did, &cid)).await?.ok_or_else(|| not_found(&cid))?;
    Ok(([(header::CONTENT_TYPE, media_type)], content).into_response())
}

pub(super) async fn list(
    pds: PdsState,
    Params(params): Params<DidParam>,
    Params(page): Params<Page<1000>>,
) -> JsonResult {
    let prefix = media_type_key(&pds.account(&params.did.into()).await?.did, "");
    page.respond("cids", &pds.db.page_bytes(&prefix, &page.cursor, page.limit()?).await?, |cid, _| cid.into())
}

/// Checks that the account has uploaded every blob that `record` refers to.
pub(super) async fn check_references(db: &Db, did: &Did, record: &Ipld) -> Result<()> {
    let cids: Vec<String> = record.iter().filter_map(blob_reference).map(Cid::to_string).collect();
    for cid in cids {
        db.get_bytes(&media_type_key(did, &cid)).await?.ok_or_else(|| not_found(&cid))?;
    }
    Ok(())
}

fn blob_reference(value: &Ipld) -> Option<&Cid> {
    let Ipld::Map(fields) = value else { return None };
    match (fields.get("$type")?, fields.get("ref")?) {
        (Ipld::String(kind), Ipld::Link(cid)) if kind == "blob" => Some(cid),
        _ => None,
    }
}
