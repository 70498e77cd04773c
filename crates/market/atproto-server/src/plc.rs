//! The PLC directory, which stores and verifies the operation log of each `did:plc`.
//!
//! Each signed *operation* replaces the account's keys, handles and PDS, or deletes the DID (a tombstone). An operation
//! is *nullified* if a higher-priority key has undone it.

mod log;
mod operation;

pub use operation::{Change, DidData, Endpoint, Operation};

use crate::db::{Batch, Db};
use crate::error::{Error, Result};
use crate::web::{Input, JsonResult, datetime};
use atproto::Did;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use serde_json::{Value, json};

#[derive(Clone)]
pub(crate) struct Directory {
    pub(crate) db: Db,
}

fn log_key(did: &Did) -> String {
    format!("plc/{did}")
}

/// Uses the reference directory's message, which clients match on.
fn not_registered(did: &Did) -> Error {
    Error::new(StatusCode::NOT_FOUND, "NotFound", format!("DID not registered: {did}"))
}

impl Directory {
    /// Verifies an operation and adds it to `batch`.
    pub(crate) async fn append(&self, batch: &mut Batch, did: &Did, operation: Operation) -> Result<()> {
        let mut entries = self.db.get_for_update(batch, &log_key(did)).await?.unwrap_or_default();
        log::append(&mut entries, did, operation, jiff::Timestamp::now())?;
        batch.put(&log_key(did), &entries)
    }

    /// Adds the log of a DID to `batch`, which belongs to another directory.
    pub(crate) async fn copy_log(&self, batch: &mut Batch, did: &Did) -> Result<()> {
        batch.put(&log_key(did), &self.entries(did).await?)
    }

    pub(crate) async fn last_operation(&self, did: &Did) -> Result<Operation> {
        self.entries(did).await?.pop().map(|entry| entry.operation).ok_or_else(|| not_registered(did))
    }

    pub(crate) async fn document(&self, did: &Did) -> Result<Value> {
        let mut document = json!(self.data(did).await?.into_document(did));
        document["@context"] = json!(["https://www.w3.org/ns/did/v1", "https://w3id.org/security/multikey/v1"]);
        Ok(document)
    }

    async fn data(&self, did: &Did) -> Result<DidData> {
        let tombstoned = || Error::new(StatusCode::GONE, "Tombstoned", format!("DID not available: {did}"));
        self.last_operation(did).await?.data().cloned().ok_or_else(tombstoned)
    }

    async fn entries(&self, did: &Did) -> Result<Vec<log::Entry>> {
        self.db.get(&log_key(did)).await?.ok_or_else(|| not_registered(did))
    }
}

pub(crate) fn router(directory: Directory) -> Router {
    Router::new()
        .route("/{did}", get(get_document).post(submit))
        .route("/{did}/data", get(get_data))
        .route("/{did}/log", get(get_log))
        .route("/{did}/log/audit", get(get_audit_log))
        .route("/{did}/log/last", get(get_last_operation))
        .with_state(directory)
}

async fn submit(
    State(directory): State<Directory>,
    Path(did): Path<Did>,
    Input(operation): Input<Operation>,
) -> Result<()> {
    let mut batch = Batch::default();
    directory.append(&mut batch, &did, operation).await?;
    directory.db.commit(batch).await
}

async fn get_document(State(directory): State<Directory>, Path(did): Path<Did>) -> JsonResult {
    directory.document(&did).await.map(Json)
}

async fn get_data(State(directory): State<Directory>, Path(did): Path<Did>) -> JsonResult {
    let mut data = json!(directory.data(&did).await?);
    data["did"] = json!(did);
    Ok(Json(data))
}

async fn get_log(State(directory): State<Directory>, Path(did): Path<Did>) -> JsonResult {
    let entries = directory.entries(&did).await?;
    Ok(Json(entries.iter().filter(|entry| !entry.nullified).map(|entry| json!(entry.operation)).collect()))
}

async fn get_audit_log(State(directory): State<Directory>, Path(did): Path<Did>) -> JsonResult {
    let render = |entry: &log::Entry| {
        json!({
            "did": did,
            "operation": entry.operation,
            "cid": entry.operation.cid(),
            "nullified": entry.nullified,
            "createdAt": datetime(entry.created_at),
        })
    };
    Ok(Json(directory.entries(&did).await?.iter().map(render).collect()))
}

async fn get_last_operation(State(directory): State<Directory>, Path(did): Path<Did>) -> JsonResult {
    Ok(Json(json!(directory.last_operation(&did).await?)))
}
