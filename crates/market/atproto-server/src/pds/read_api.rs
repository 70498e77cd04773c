//! The public `com.atproto.repo` and `com.atproto.sync` methods that read repositories.

use super::PdsState;
use super::accounts::{ACCOUNTS, AccountState, StoredAccount, account_key};
use super::repository::Snapshot;
use crate::error::{Error, Result};
use crate::repo::{Blocks, collection_of, tree};
use crate::web::{DidParam, JsonResult, Page, Params};
use atproto::{AtIdentifier, CidString, Nsid, RecordKey, data};
use axum::Json;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;

#[derive(Deserialize)]
pub(super) struct RecordParams {
    #[serde(alias = "did")]
    repo: AtIdentifier,
    collection: Nsid,
    rkey: RecordKey,
    cid: Option<CidString>,
}

impl RecordParams {
    fn path(&self) -> String {
        format!("{}/{}", self.collection, self.rkey)
    }
}

async fn record_output(repo: &Snapshot, path: &str) -> Result<Value> {
    let uri = format!("at://{}/{path}", repo.account.did);
    let block = repo
        .record(path)
        .await?
        .ok_or_else(|| Error::bad_request("RecordNotFound", format!("{uri} does not exist")))?;
    Ok(json!({"uri": uri, "cid": data::block_cid(&block).to_string(), "value": data::to_json(&data::decode(&block)?)}))
}

pub(super) async fn get_record(pds: PdsState, Params(params): Params<RecordParams>) -> JsonResult {
    let repo = pds.snapshot(&params.repo).await;
    if repo.is_err()
        && let Some(account) = StoredAccount::find_in_any_state(&pds.db, &params.repo).await?
    {
        account.state.check_record_read()?;
    }
    let output = record_output(&repo?, &params.path()).await?;
    if params.cid.is_some_and(|cid| output["cid"] != cid.as_str()) {
        return Err(Error::bad_request("RecordNotFound", "the record has a different CID"));
    }
    Ok(Json(output))
}

#[derive(Deserialize)]
pub(super) struct ListParams {
    repo: AtIdentifier,
    collection: Nsid,
    /// The default order is by descending record key.
    #[serde(default)]
    reverse: bool,
}

pub(super) async fn list_records(
    pds: PdsState,
    Params(params): Params<ListParams>,
    Params(page): Params<Page<100>>,
) -> JsonResult {
    let repo = pds.snapshot(&params.repo).await?;
    // The keys come from the tree, because the store cannot scan backwards.
    let contents = repo.contents().await?;
    let prefix = format!("{}/", params.collection);
    let mut rkeys: Vec<&str> = contents.records.keys().filter_map(|path| path.strip_prefix(&prefix)).collect();
    if params.reverse {
        rkeys.retain(|rkey| *rkey > page.cursor.as_str());
    } else {
        rkeys.retain(|rkey| page.cursor.is_empty() || *rkey < page.cursor.as_str());
        rkeys.reverse();
    }
    let mut records = Vec::new();
    for rkey in rkeys.into_iter().take(page.limit()?) {
        records.push((rkey.to_owned(), record_output(&repo, &format!("{prefix}{rkey}")).await?));
    }
    page.respond("records", &records, |_, record| record.clone())
}

#[derive(Deserialize)]
pub(super) struct RepoParam {
    repo: AtIdentifier,
}

pub(super) async fn describe_repo(pds: PdsState, Params(params): Params<RepoParam>) -> JsonResult {
    let repo = pds.snapshot(&params.repo).await?;
    let contents = repo.contents().await?;
    let document = pds.directory.document(&repo.account.did).await?;
    Ok(Json(json!({
        "did": repo.account.did,
        "handle": repo.account.handle,
        "handleIsCorrect": document["alsoKnownAs"][0] == format!("at://{}", repo.account.handle),
        "didDoc": document,
        "collections": contents.records.keys().map(|path| collection_of(path)).collect::<BTreeSet<_>>(),
    })))
}

/// Ignores `since`: the whole repository is a superset of every diff.
pub(super) async fn get_repo(pds: PdsState, Params(params): Params<DidParam>) -> Result<Response> {
    let repo = pds.snapshot(&params.did.into()).await?;
    let contents = repo.contents().await?;
    car_response(&repo, contents.nodes, contents.records.into_keys().collect()).await
}

pub(super) async fn get_record_proof(pds: PdsState, Params(params): Params<RecordParams>) -> Result<Response> {
    let repo = pds.snapshot(&params.repo).await?;
    let proof = tree::covering_proof(&repo.nodes(), repo.account.head.data, &params.path()).await?;
    car_response(&repo, proof, vec![params.path()]).await
}

/// Returns a CAR file with the latest commit, `blocks` and the records at `paths`.
async fn car_response(repo: &Snapshot, mut blocks: Blocks, paths: Vec<String>) -> Result<Response> {
    for path in paths {
        blocks.extend(repo.record(&path).await?.map(|record| (data::block_cid(&record), record)));
    }
    Ok(([(header::CONTENT_TYPE, "application/vnd.ipld.car")], repo.account.head.to_car(blocks)?).into_response())
}

pub(super) async fn get_latest_commit(pds: PdsState, Params(params): Params<DidParam>) -> JsonResult {
    let head = pds.snapshot(&params.did.into()).await?.account.head;
    Ok(Json(json!({"cid": head.cid().to_string(), "rev": head.rev})))
}

pub(super) async fn get_repo_status(pds: PdsState, Params(DidParam { did }): Params<DidParam>) -> JsonResult {
    let account: Option<StoredAccount> = pds.db.get(&account_key(&did)).await?;
    let account = account.filter(|account| account.state != AccountState::Deleted);
    Ok(Json(repo_status(&account.ok_or_else(|| Error::repo_not_found(&did))?)))
}

pub(super) async fn list_repos(pds: PdsState, Params(page): Params<Page<1000>>) -> JsonResult {
    page.respond("repos", &pds.db.page(ACCOUNTS, &page.cursor, page.limit()?).await?, |_, account| repo_status(account))
}

fn repo_status(account: &StoredAccount) -> Value {
    let mut status = account.status();
    status["head"] = account.head.cid().to_string().into();
    status["rev"] = json!(account.head.rev);
    status
}
