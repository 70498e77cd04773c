//! The `com.atproto.identity` methods with which an account changes the other names (`alsoKnownAs`) of its identity.
//!
//! The PDS sends no email, so it requires a password session instead of a confirmation code.

use super::auth::Caller;
use super::{Pds, PdsState};
use crate::db::Batch;
use crate::error::{Error, Result};
use crate::plc::{Change, DidData, Operation};
use crate::web::{Input, JsonResult};
use atproto::event_stream::Frame;
use axum::Json;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

/// Unknown fields are rejected, because changes to keys and services are not supported.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct SignInput {
    also_known_as: Vec<String>,
    #[serde(default, rename = "token")]
    _email_token: IgnoredAny,
}

#[derive(Deserialize)]
pub(super) struct SubmitInput {
    operation: Operation,
}

pub(super) async fn sign_operation(pds: PdsState, caller: Caller, Input(input): Input<SignInput>) -> JsonResult {
    Ok(Json(json!({"operation": sign_names(&pds, &caller, input.also_known_as).await?})))
}

pub(super) async fn submit_operation(pds: PdsState, caller: Caller, Input(input): Input<SubmitInput>) -> Result<()> {
    caller.require_password_session()?;
    let _lock = pds.write_lock.lock().await;
    let mut batch = Batch::default();
    pds.directory.append(&mut batch, &caller.did, input.operation).await?;
    let event = Frame::message("#identity", &json!({"did": caller.did, "handle": caller.handle}))?;
    pds.events.commit(batch, vec![event]).await
}

async fn sign_names(pds: &Pds, caller: &Caller, also_known_as: Vec<String>) -> Result<Operation> {
    caller.require_password_session()?;
    let handle_uri = format!("at://{}", caller.handle);
    if also_known_as.first() != Some(&handle_uri) {
        return Err(Error::invalid(format!("the first entry of alsoKnownAs must be {handle_uri}")));
    }
    let last = pds.directory.last_operation(&caller.did).await?;
    let current = last.data().ok_or_else(|| Error::repo_not_found(&caller.did))?;
    let change = Change::Set(DidData { also_known_as, ..current.clone() });
    Ok(Operation::sign(change, Some(&last), &pds.credentials(&caller.did).await?.rotation_key))
}
