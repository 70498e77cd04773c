//! One write, as dynamic admission sees it.

use crate::audit::Notes;
use crate::registry::{Kind, LogicalClusterRecord};
use apimachinery::admission_rules::{Criteria, Operation, Write};
use apimachinery::auth::UserInfo;
use apimachinery::definition::{GroupVersionKind, ResourceDefinition};
use serde_json::Value;
use std::sync::Arc;

/// One write. The object as it will be goes beside it, because admission may still change it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Review<'a> {
    /// The cluster.
    pub(crate) record: &'a LogicalClusterRecord,
    /// Group, version and resource of the path. What is written can be of another kind, see [`Review::gvk`].
    pub(crate) kind: &'a Kind,
    /// What else the objects are served as.
    pub(crate) equivalents: &'a [Arc<Kind>],
    pub(crate) operation: Operation,
    /// The last part of the path, such as `status` or `exec`.
    pub(crate) subresource: Option<&'a str>,
    /// The Namespace object that the object is in; `None` for what is in none, Namespaces too.
    pub(crate) namespace: Option<&'a Value>,
    /// As the client gave it: empty when it is to be generated, or when a whole collection is deleted.
    pub(crate) name: &'a str,
    pub(crate) user: &'a UserInfo,
    /// Where is noted what its audit event is to say.
    pub(crate) notes: &'a Notes,
    /// `CreateOptions`, `UpdateOptions` or `DeleteOptions`; null for streams.
    pub(crate) options: &'a Value,
    /// Whether nothing will be stored.
    pub(crate) dry_run: bool,
    /// The object as it is, if there is one.
    pub(crate) old: Option<&'a Value>,
}

impl Review<'_> {
    /// Of what kind is what is written: a Deployment's `scale` takes a Scale.
    pub(crate) fn gvk(&self, object: Option<&Value>) -> GroupVersionKind {
        let written = object.or(self.old);
        let text = |field: &str| written.and_then(|object| object[field].as_str());
        match (text("apiVersion"), text("kind")) {
            (Some(api_version), Some(kind)) => {
                let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
                GroupVersionKind { group: group.into(), version: version.into(), kind: kind.into() }
            }
            _ => self.kind.gvk.clone(),
        }
    }

    /// Whether the write is to a Namespace.
    pub(crate) fn is_of_namespace(&self) -> bool {
        let resource = self.kind.resource();
        resource.group.is_empty() && resource.resource == "namespaces"
    }

    /// The version of the kind that somebody wants to see the write in; `None` if it is none of theirs.
    pub(crate) fn shown_to(&self, criteria: &Criteria, object: Option<&Value>) -> Option<&Kind> {
        let equivalents: Vec<&ResourceDefinition> = self.equivalents.iter().map(|kind| &***kind).collect();
        let write = Write {
            operation: self.operation,
            kind: self.kind,
            equivalents: &equivalents,
            subresource: self.subresource.unwrap_or_default(),
            name: self.name,
            namespace: self.namespace,
            object,
            old: self.old,
        };
        let wanted = &criteria.matches(&write)?.gvk;
        Some(self.equivalents.iter().map(|kind| &**kind).find(|kind| kind.gvk == *wanted).unwrap_or(self.kind))
    }
}
