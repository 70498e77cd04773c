//! Describes what a removal or a revocation has ended, and what still grants access.

use atproto::Did;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeSet;

/// The output of `removeMember` and `revokeAllAccess`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Report {
    pub(crate) revoked: Vec<Entry>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) adopted: Vec<Entry>,
    remaining_access: Vec<Entry>,
    /// The clusters that could not be read.
    pub(crate) unchecked: BTreeSet<String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) repeat: BTreeSet<Repeat>,
}

/// The input of a further `removeMember`, for a cluster that could not be read.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Repeat {
    pub(crate) member: Did,
    pub(crate) cluster: String,
}

/// A credential, a member or a Kubernetes object.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Entry {
    pub(crate) kind: Cow<'static, str>,
    pub(crate) name: String,
    /// The owner, if the entry is in another account than that of the call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) account: Option<Did>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cluster: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) namespace: Option<String>,
    /// Set for a share link, a header secret or an SSH key, whose name need not be unique.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
    /// Set for a webhook from a release that recorded no author.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) author_unknown: bool,
}

impl Entry {
    pub(crate) fn new(kind: &'static str, name: &str, cluster: Option<&str>) -> Self {
        Self { kind: kind.into(), name: name.to_owned(), cluster: cluster.map(str::to_owned), ..Self::default() }
    }
}

impl Report {
    /// Lists an entry that still grants access. It can concern several of the removed members.
    pub(crate) fn add_remaining(&mut self, entry: Entry) {
        if !self.remaining_access.contains(&entry) {
            self.remaining_access.push(entry);
        }
    }

    /// Adds the report for an account of which the caller is a member.
    pub(crate) fn add_shared(&mut self, owner: &Did, shared: Self) {
        let with_owner = |entry: Entry| Entry { account: Some(owner.clone()), ..entry };
        self.revoked.extend(shared.revoked.into_iter().map(with_owner));
        self.remaining_access.extend(shared.remaining_access.into_iter().map(with_owner));
        self.unchecked.extend(shared.unchecked);
    }

    /// Whether it has no entry that is known to concern the member.
    pub(crate) fn is_empty(&self) -> bool {
        self.revoked.is_empty()
            && self.adopted.is_empty()
            && self.remaining_access.iter().all(|entry| entry.author_unknown)
    }
}
