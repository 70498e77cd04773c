//! Verifies an upstream event: the host's authority, the signature, the revision and the proof of the operations.
//!
//! A `#commit` event lists record changes (operations) and carries part of the account's tree. The operations are
//! *proven* if undoing them yields the previous root. A `#sync` event tells consumers to fetch the whole repository
//! again.

use super::crawler::Host;
use super::index::RepoState;
use super::options::Scope;
use super::{MAX_RESPONSE_BYTES, Relay, host_error};
use crate::error::{Error, Result};
use crate::repo::{Blocks, Commit, CommitEvent, Nodes, RecordOp, collection_of, tree};
use atproto::data::{self, Ipld};
use atproto::event_stream::Frame;
use atproto::xrpc::Call;
use atproto::{Did, DidDocument, ResolveError};
use serde::Deserialize;

const MAX_REPO_BYTES: usize = 64 << 20;
const MAX_STATUS_BYTES: usize = 32;

/// The fields of an `#account` event, and of the output of `getRepoStatus`.
#[derive(Deserialize)]
struct AccountStatus {
    active: bool,
    status: Option<String>,
}

impl AccountStatus {
    fn inactive_status(self) -> Option<String> {
        if self.active {
            return None;
        }
        Some(self.status.filter(|status| status.len() <= MAX_STATUS_BYTES).unwrap_or_else(|| "deactivated".into()))
    }
}

#[derive(Deserialize)]
struct RecordList {
    records: Vec<ListedRecord>,
}

#[derive(Deserialize)]
struct ListedRecord {
    uri: String,
}

#[derive(Deserialize)]
struct SyncEvent {
    #[serde(with = "serde_bytes")]
    blocks: Vec<u8>,
}

/// Updates the `state` of one account. The caller must discard it after an error.
pub(super) struct Verifier<'a> {
    pub(super) relay: &'a Relay,
    pub(super) host: &'a Host,
    pub(super) did: &'a Did,
    pub(super) state: RepoState,
}

impl Verifier<'_> {
    /// Applies an event, and returns the event to forward.
    pub(super) async fn event(&mut self, kind: &str, body: &Ipld) -> Result<Option<Frame>> {
        self.check_host(kind).await?;
        let encoded = data::encode(body)?;
        let original = Frame::Message { kind: kind.into(), body: body.clone() };
        Ok(match kind {
            "#commit" => Some(self.commit(data::decode(&encoded)?, original).await?),
            "#sync" => Some(self.sync(data::decode(&encoded)?).await?),
            "#account" => {
                self.state.inactive_status = data::decode::<AccountStatus>(&encoded)?.inactive_status();
                Some(original)
            }
            "#identity" => Some(original),
            _ => None,
        })
    }

    /// Reads the state from the host. A new account without a listed record is left unchanged.
    pub(super) async fn backfill(&mut self) -> Result<()> {
        let is_new = self.state.host.is_empty();
        if !is_new {
            self.read_status().await?;
        }
        if self.state.inactive_status.is_none() {
            let collections = self.find_collections().await?;
            if is_new && collections.is_empty() {
                return Ok(());
            }
            self.state.set_collections(None, collections);
        }
        self.check_host("#account").await
    }

    async fn read_status(&mut self) -> Result<()> {
        let call = query("com.atproto.sync.getRepoStatus").param("did", self.did);
        self.state.inactive_status = match self.relay.client(&self.host.url).call::<AccountStatus>(&call).await {
            Err(error) if error.name() == Some("RepoNotFound") => Some("deleted".into()),
            status => status.map_err(host_error)?.inactive_status(),
        };
        Ok(())
    }

    /// Returns the listed collections in which the host proves one record with a signed commit.
    async fn find_collections(&self) -> Result<Vec<String>> {
        let client = self.relay.client(&self.host.url);
        let listed: Vec<_> = self.relay.options.listed_collections().collect();
        let mut collections = Vec::new();
        for collection in listed {
            let list = query("com.atproto.repo.listRecords").param("repo", self.did).param("collection", collection);
            let RecordList { records } = client.call(&list.param("limit", 1)).await.map_err(host_error)?;
            let Some((_, rkey)) = records.first().and_then(|record| record.uri.rsplit_once('/')) else { continue };
            let prove = query("com.atproto.sync.getRecord").param("did", self.did).param("collection", collection);
            let car = client.call_bytes(&prove.param("rkey", rkey)).await.map_err(host_error)?;
            let (commit, blocks) = self.read_signed(&car).await?;
            let proof = tree::walk(&Nodes::in_memory(blocks), commit.data).await?;
            if proof.records.keys().any(|path| collection_of(path) == collection) {
                collections.push(collection.to_owned());
            }
        }
        Ok(collections)
    }

    /// Checks that the host is the account's PDS. An `#identity` or `#account` event can follow a key rotation or a
    /// migration, so it bypasses the cache.
    async fn check_host(&mut self, kind: &str) -> Result<()> {
        let names_host =
            |document: &DidDocument| document.pds().is_some_and(|pds| pds.origin() == self.host.url.origin());
        let document = match self.relay.resolver.resolve_did(self.did).await {
            Ok(document) if !matches!(kind, "#identity" | "#account") && names_host(&document) => Ok(document),
            _ => self.relay.resolver.refresh_did(self.did).await,
        };
        let is_authoritative = match document {
            // A deleted DID names no PDS, so its last host reports the deletion.
            Err(ResolveError::Tombstoned(_) | ResolveError::NotFound(_)) => self.state.host == self.host.name,
            document => names_host(&*document?),
        };
        if !is_authoritative {
            return Err(Error::invalid(format!("the host is not the PDS of {}", self.did)));
        }
        self.state.host.clone_from(&self.host.name);
        Ok(())
    }

    /// Returns `original`, or a `#sync` event if the commit is authentic but its operations are not proven.
    async fn commit(&mut self, event: CommitEvent, original: Frame) -> Result<Frame> {
        event.check_limits()?;
        let (commit, blocks) = self.read_signed(&event.blocks).await?;
        if commit.cid() != event.commit || commit.rev != event.rev {
            return Err(Error::invalid("the event does not match its commit"));
        }
        let options = &self.relay.options;
        if self.state.inactive_status.is_some() && options.scope == Scope::Market {
            // The relay may have missed the reactivation.
            self.read_status().await?;
        }
        if self.state.inactive_status.is_some() || self.state.forwarded_rev.as_ref() >= Some(&commit.rev) {
            return Err(Error::invalid("the account is inactive or the commit is not new"));
        }
        self.state.forwarded_rev = Some(commit.rev.clone());
        let previous_root = event.prev_data.unwrap_or_else(|| self.state.indexed_root());
        let is_consistent = |op: &RecordOp| {
            *op == RecordOp::new(&op.path, op.prev, op.cid) && op.cid.is_none_or(|cid| blocks.contains_key(&cid))
        };
        let is_proven = event.ops.iter().all(is_consistent)
            && tree::invert(blocks, commit.data, &event.ops).await == Ok(previous_root);
        if !self.state.has_indexed(&commit.rev) {
            let mut ops = event.ops;
            ops.retain(|op| options.lists(collection_of(&op.path)));
            // A lower bound does not show whether a deletion has emptied its collection.
            let is_countable = options.scope == Scope::All || ops.iter().all(|op| op.cid.is_some());
            if is_proven && is_countable && previous_root == self.state.indexed_root() {
                self.state.advance(&commit, &ops)?;
            } else {
                self.reindex(&commit).await?;
            }
        }
        if is_proven { Ok(original) } else { commit.sync_event() }
    }

    async fn sync(&mut self, event: SyncEvent) -> Result<Frame> {
        let (commit, _) = self.read_signed(&event.blocks).await?;
        if self.state.forwarded_rev.as_ref() > Some(&commit.rev) {
            return Err(Error::invalid("the commit is older than the last one"));
        }
        if !self.state.has_indexed(&commit.rev) {
            self.reindex(&commit).await?;
        }
        self.state.forwarded_rev = Some(commit.rev.clone());
        commit.sync_event()
    }

    /// Reads the account's collections from the host, after a gap in the history before `latest`.
    async fn reindex(&mut self, latest: &Commit) -> Result<()> {
        if self.relay.options.scope == Scope::Market {
            match self.find_collections().await {
                Ok(collections) => self.state.set_collections(Some(latest), collections),
                Err(error) if error.status.is_server_error() => return Err(error),
                // The account may have become inactive since this commit. Its next commit repeats the read.
                Err(error) => tracing::debug!(did = %self.did, %error, "the relay cannot index an account"),
            }
            return Ok(());
        }
        let call = Call::query("com.atproto.sync.getRepo").param("did", self.did).max_response_bytes(MAX_REPO_BYTES);
        let car = self.relay.client(&self.host.url).call_bytes(&call).await.map_err(host_error)?;
        let (commit, blocks) = self.read_signed(&car).await?;
        let contents = tree::walk(&Nodes::in_memory(blocks), commit.data).await?;
        if contents.has_missing_nodes {
            return Err(Error::invalid("the downloaded repository is incomplete"));
        }
        self.state.reset(&commit, &contents.records)
    }

    async fn read_signed(&self, car: &[u8]) -> Result<(Commit, Blocks)> {
        let (commit, blocks) = Commit::from_car(car)?;
        if commit.did != *self.did
            || !self.relay.resolver.verify_signature(self.did, |key| commit.is_signed_by(key)).await?
        {
            return Err(Error::invalid(format!("the commit is not signed by {}", self.did)));
        }
        Ok((commit, blocks))
    }
}

fn query(method: &str) -> Call {
    Call::query(method).max_response_bytes(MAX_RESPONSE_BYTES)
}
