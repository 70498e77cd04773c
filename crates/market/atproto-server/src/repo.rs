//! The repository format that the PDS writes and the relay verifies: signed commits, CAR files and commit events.
//!
//! A repository is a Merkle tree. Its records, tree nodes and commits are *blocks* that are addressed by CID, and a CAR
//! file is an archive of blocks. A commit's revision is a timestamp (`Tid`), and a record's path is its collection and
//! key.

mod car;
mod nodes;
pub(crate) mod tree;

pub(crate) use nodes::Nodes;

use crate::error::{Error, Result};
use atproto::data::{self, Cid};
use atproto::event_stream::Frame;
use atproto::{Did, PublicKey, SigningKey, Tid};
use bytes::Bytes;
use ipld_core::ipld;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The protocol's limit on the operations of one commit.
pub(crate) const MAX_COMMIT_OPS: usize = 200;
/// The protocol's limit on the blocks of one commit event.
pub(crate) const MAX_COMMIT_BYTES: usize = 2_000_000;
/// This server's limit on `COLLECTION/RKEY`. The protocol allows longer paths.
pub(crate) const MAX_PATH_BYTES: usize = 256;

const REPO_VERSION: u8 = 3;

pub(crate) type Blocks = BTreeMap<Cid, Bytes>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Commit {
    pub(crate) did: Did,
    pub(crate) rev: Tid,
    /// The root of the tree.
    pub(crate) data: Cid,
    version: u8,
    /// The previous commit. The format requires the field, but this server always writes null.
    prev: Option<Cid>,
    /// Empty while the signing input is encoded.
    #[serde(with = "serde_bytes", skip_serializing_if = "Vec::is_empty")]
    sig: Vec<u8>,
}

impl Commit {
    pub(crate) fn sign(did: Did, rev: Tid, data: Cid, key: &SigningKey) -> Self {
        let unsigned = Self { did, rev, data, version: REPO_VERSION, prev: None, sig: Vec::new() };
        Self { sig: key.sign(&unsigned.encode()), ..unsigned }
    }

    pub(crate) fn is_signed_by(&self, key: &PublicKey) -> bool {
        key.verify(&Self { sig: Vec::new(), ..self.clone() }.encode(), &self.sig)
    }

    pub(crate) fn cid(&self) -> Cid {
        data::block_cid(&self.encode())
    }

    /// Writes a CAR file with this commit as its root.
    pub(crate) fn to_car(&self, mut blocks: Blocks) -> Result<Vec<u8>> {
        blocks.insert(self.cid(), self.encode().into());
        car::write(self.cid(), &blocks)
    }

    /// Reads a CAR file whose root is a commit. Verifies the hash of each block, but not the signature.
    pub(crate) fn from_car(bytes: &[u8]) -> Result<(Self, Blocks)> {
        let (root, blocks) = car::read(bytes)?;
        let commit: Self =
            data::decode(blocks.get(&root).ok_or_else(|| Error::invalid("the commit block is missing"))?)?;
        if commit.version != REPO_VERSION || commit.cid() != root {
            return Err(Error::invalid("the root is not a canonical version 3 commit"));
        }
        Ok((commit, blocks))
    }

    /// Builds the event that tells consumers to reset their copy of the repository to this commit.
    pub(crate) fn sync_event(&self) -> Result<Frame> {
        let blocks = data::Ipld::Bytes(self.to_car(Blocks::new())?);
        let body = ipld!({"did": self.did.as_str(), "rev": self.rev.as_str(), "blocks": blocks});
        Ok(Frame::Message { kind: "#sync".into(), body })
    }

    /// Builds the `#commit` event. `blocks` holds the new records and the tree nodes that prove `ops`.
    pub(crate) fn event(&self, parent: Option<&Self>, ops: Vec<RecordOp>, blocks: Blocks) -> Result<Frame> {
        let event = CommitEvent {
            repo: self.did.clone(),
            commit: self.cid(),
            rev: self.rev.clone(),
            since: parent.map(|parent| parent.rev.clone()),
            prev_data: parent.map(|parent| parent.data),
            ops,
            blocks: self.to_car(blocks)?,
            blobs: Vec::new(),
            rebase: false,
            too_big: false,
        };
        event.check_limits()?;
        Ok(Frame::Message { kind: "#commit".into(), body: ipld_core::serde::to_ipld(event).map_err(Error::internal)? })
    }

    fn encode(&self) -> Vec<u8> {
        data::encode(self).expect("every field of a commit has a DAG-CBOR encoding")
    }
}

/// The body of a `#commit` event, without `seq` and `time`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CommitEvent {
    pub(crate) repo: Did,
    pub(crate) commit: Cid,
    pub(crate) rev: Tid,
    /// The revision of the previous commit.
    since: Option<Tid>,
    /// The root of the previous commit's tree.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) prev_data: Option<Cid>,
    pub(crate) ops: Vec<RecordOp>,
    #[serde(with = "serde_bytes")]
    pub(crate) blocks: Vec<u8>,
    // The protocol's schema deprecates these fields but still requires them.
    blobs: Vec<Cid>,
    rebase: bool,
    too_big: bool,
}

impl CommitEvent {
    pub(crate) fn check_limits(&self) -> Result<()> {
        if self.ops.len() > MAX_COMMIT_OPS || self.blocks.len() > MAX_COMMIT_BYTES {
            return Err(Error::invalid(format!(
                "a commit is limited to {MAX_COMMIT_OPS} writes and {MAX_COMMIT_BYTES} bytes"
            )));
        }
        Ok(())
    }
}

/// The change of one record from `prev` to `cid`, where `None` means absent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RecordOp {
    pub(crate) action: String,
    /// `COLLECTION/RKEY`.
    pub(crate) path: String,
    pub(crate) cid: Option<Cid>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) prev: Option<Cid>,
}

impl RecordOp {
    pub(crate) fn new(path: &str, prev: Option<Cid>, cid: Option<Cid>) -> Self {
        let action = match (prev, cid) {
            (_, None) => "delete",
            (None, Some(_)) => "create",
            (Some(_), Some(_)) => "update",
        };
        Self { action: action.into(), path: path.into(), cid, prev }
    }

    pub(crate) fn inverse(&self) -> Self {
        Self::new(&self.path, self.cid, self.prev)
    }
}

/// Returns the collection of a `COLLECTION/RKEY` path.
pub(crate) fn collection_of(path: &str) -> &str {
    path.split_once('/').map_or(path, |(collection, _)| collection)
}
