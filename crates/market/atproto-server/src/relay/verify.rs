//! Verifies an upstream event: the host's authority, the signature, the revision and the proof of the operations.
//!
//! A `#commit` event lists record changes (operations) and carries part of the account's tree. The operations are
//! *proven* if undoing them yields the previous root. A `#sync` event tells consumers to fetch the whole repository
//! again.

use super::Relay;
use super::crawler::Host;
use super::index::{RepoState, repo_key};
use crate::db::Batch;
use crate::error::{Error, Result};
use crate::repo::{Blocks, Commit, CommitEvent, MAX_COMMIT_BYTES, Nodes, RecordOp, tree};
use atproto::data::{self, Ipld};
use atproto::event_stream::Frame;
use atproto::xrpc::{self, Call};
use atproto::{Did, DidDocument, ResolveError};
use serde::Deserialize;

/// The largest commit with its list of operations. An event must fit in one store value.
const MAX_EVENT_BYTES: usize = MAX_COMMIT_BYTES + 200_000;
const MAX_REPO_BYTES: usize = 64 << 20;

#[derive(Deserialize)]
struct AnyEvent {
    #[serde(alias = "repo")]
    did: Did,
}

#[derive(Deserialize)]
struct AccountEvent {
    active: bool,
    status: Option<String>,
}

#[derive(Deserialize)]
struct SyncEvent {
    #[serde(with = "serde_bytes")]
    blocks: Vec<u8>,
}

/// Returns the changes to the index, and the event to forward.
pub(super) async fn event(relay: &Relay, host: &Host, kind: &str, body: &Ipld) -> Result<(Batch, Option<Frame>)> {
    let encoded = data::encode(body)?;
    if encoded.len() > MAX_EVENT_BYTES {
        return Err(Error::invalid("the event is too large"));
    }
    let AnyEvent { did } = data::decode(&encoded)?;
    let mut batch = Batch::default();
    let previous: RepoState = relay.db.get_for_update(&mut batch, &repo_key(&did)).await?.unwrap_or_default();
    let mut verifier = Verifier { relay, host, did: &did, state: previous.clone() };
    verifier.check_host(kind).await?;
    let original = Frame::Message { kind: kind.into(), body: body.clone() };
    let forward = match kind {
        "#commit" => Some(verifier.commit(data::decode(&encoded)?, original).await?),
        "#sync" => Some(verifier.sync(data::decode(&encoded)?).await?),
        "#account" => {
            let AccountEvent { active, status } = data::decode(&encoded)?;
            verifier.state.inactive_status = (!active).then(|| status.unwrap_or_else(|| "deactivated".into()));
            Some(original)
        }
        "#identity" => Some(original),
        _ => None,
    };
    verifier.state.save(&mut batch, &did, &previous)?;
    Ok((batch, forward))
}

struct Verifier<'a> {
    relay: &'a Relay,
    host: &'a Host,
    did: &'a Did,
    state: RepoState,
}

impl Verifier<'_> {
    /// Checks that the host is the account's PDS.
    async fn check_host(&mut self, kind: &str) -> Result<()> {
        let names_host =
            |document: &DidDocument| document.pds().is_some_and(|pds| pds.origin() == self.host.url.origin());
        let document = match self.relay.resolver.resolve_did(self.did).await {
            Ok(document) if kind != "#identity" && names_host(&document) => Ok(document),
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
            if is_proven && previous_root == self.state.indexed_root() {
                self.state.advance(&commit, &event.ops)?;
            } else {
                self.reindex().await?;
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
            self.reindex().await?;
        }
        self.state.forwarded_rev = Some(commit.rev.clone());
        commit.sync_event()
    }

    /// Downloads the repository and counts its records, after a gap in its history.
    async fn reindex(&mut self) -> Result<()> {
        let call = Call::query("com.atproto.sync.getRepo").param("did", self.did).max_response_bytes(MAX_REPO_BYTES);
        let car = self.relay.client(&self.host.url).call_bytes(&call).await.map_err(|error| match &error {
            xrpc::Error::Status { status, .. } if status.is_client_error() => Error::invalid(error),
            xrpc::Error::Http(cause) if matches!(cause.kind, atproto::http::ErrorKind::TooLarge(_)) => {
                Error::invalid(error)
            }
            _ => Error::unavailable(error),
        })?;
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
