//! Grants: the access that a consumer cluster gives to the provider of an APIExport, for one resource.
//!
//! The key of a grant is `r/<group>/<resource>./<cluster>/_/<identity>`. Because `.` directly precedes `/`, a
//! resource's grants and objects form one key range, and a single store watch delivers the changes to both in order.
//! The value starts like a tombstone, so code that scans all object keys skips it.

use crate::storage::encoding::{Object, tombstone};
use crate::storage::keys::{self, KeyParts};
use apimachinery::definition::GroupResource;
use apimachinery::selector::{LabelSelector, Labels};
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use store::{Entry, Revision};

/// Appended to the resource segment of a grant's key. No resource name contains it.
pub(crate) const RESOURCE_SUFFIX: char = '.';

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grant {
    /// `*` stands for all verbs.
    pub(crate) verbs: Vec<String>,
    /// A label selector in the syntax of a query. Empty for all objects.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) labels: String,
    /// Limits the grant to the object with this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
}

impl Grant {
    pub(crate) fn everything() -> Self {
        Self { verbs: vec!["*".into()], labels: String::new(), name: None }
    }

    pub(crate) fn read_one(name: &str) -> Self {
        Self { verbs: READ_VERBS.map(String::from).into(), labels: String::new(), name: Some(name.to_owned()) }
    }

    pub(super) fn encode(&self) -> Result<Bytes, ApiError> {
        Ok([tombstone(), super::encode(self)?].concat().into())
    }
}

pub(crate) const READ_VERBS: [&str; 3] = ["get", "list", "watch"];

/// The common prefix of a resource's grants.
pub(crate) fn prefix(resource: &GroupResource) -> String {
    let mut prefix = keys::resource_prefix(resource);
    prefix.insert(prefix.len() - 1, RESOURCE_SUFFIX);
    prefix
}

pub(crate) fn key(resource: &GroupResource, cluster: &str, identity: &str) -> Bytes {
    format!("{}{cluster}/{}", prefix(resource), keys::relative(None, identity)).into()
}

/// Returns the cluster of a key below `prefix`, if the grant is for the export `identity`.
pub(crate) fn cluster_of<'a>(key: &'a [u8], prefix: &str, identity: &str) -> Option<&'a str> {
    KeyParts::parse(key, prefix).filter(|parts| parts.name == identity).map(|parts| parts.cluster)
}

/// A grant as it was read from the store, with its selector parsed.
#[derive(Clone, Debug)]
pub(crate) struct StoredGrant {
    pub(crate) grant: Grant,
    pub(crate) labels: LabelSelector,
    pub(crate) key: Bytes,
    /// The revision of its last change.
    pub(crate) revision: Revision,
}

impl StoredGrant {
    pub(crate) fn decode(entry: &Entry) -> Result<Self, ApiError> {
        let value = entry.value.slice(tombstone().len().min(entry.value.len())..);
        let grant: Grant = super::decode(&Entry { value, ..entry.clone() })?;
        Ok(Self {
            labels: LabelSelector::parse(&grant.labels)?,
            grant,
            key: entry.key.clone(),
            revision: entry.modified,
        })
    }

    pub(crate) fn allows(&self, verb: &str) -> bool {
        self.grant.verbs.iter().any(|granted| granted == verb || granted == "*")
    }

    pub(crate) fn selects<L: Labels + ?Sized>(&self, name: &str, labels: &L) -> bool {
        self.grant.name.as_ref().is_none_or(|granted| granted == name) && self.labels.matches(labels)
    }

    /// Fails with 410 for a revision before the grant, whose objects the provider may not have been allowed to see.
    pub(crate) fn check_revision(&self, requested: Revision) -> Result<(), ApiError> {
        if requested >= self.revision {
            return Ok(());
        }
        Err(ApiError::expired(format!("too old resource version: {requested} ({})", self.revision)))
    }

    /// Fails with 403 if the grant does not cover a stored object.
    pub(crate) fn check(&self, resource: &GroupResource, name: &str, object: &Object) -> Result<(), ApiError> {
        if self.selects(name, object) {
            return Ok(());
        }
        let message = "the object is outside the accepted permission claim";
        Err(ApiError::forbidden(&resource.group, &resource.resource, name, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::encoding::Stored;
    use crate::storage::kinds::core;

    #[test]
    fn a_grant_is_never_read_as_an_object() {
        let grant = Grant { labels: "a=b".into(), ..Grant::read_one("x") };
        let (key, value) = (key(&core("secrets"), "c", "id"), grant.encode().unwrap());
        assert_eq!(key, "r/core/secrets./c/_/id");
        assert!(Stored::decode(&value).unwrap().object().is_none());
        let entry = Entry { key, value, created: Revision(1), modified: Revision(1) };
        assert_eq!(StoredGrant::decode(&entry).unwrap().grant, grant);
    }
}
