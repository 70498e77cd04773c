//! The attributes of a request under admission.

use crate::request::AuditAnnotations;
use crate::storage::{Kind, LogicalClusterRecord};
use apimachinery::admission_rules::{Criteria, Operation, Write};
use apimachinery::auth::UserInfo;
use apimachinery::definition::{GroupVersionKind, ResourceDefinition};
use serde_json::Value;
use std::sync::Arc;

/// The attributes of one request. The new object is passed separately because admission can mutate it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Review<'a> {
    pub(crate) cluster_record: &'a LogicalClusterRecord,
    /// The resource in the request path. The body can be of another kind; see [`Review::gvk`].
    pub(crate) kind: &'a Kind,
    /// The other groups and versions that serve the same objects.
    pub(crate) equivalent_kinds: &'a [Arc<Kind>],
    pub(crate) operation: Operation,
    /// The last part of the path, such as `status` or `exec`.
    pub(crate) subresource: Option<&'a str>,
    /// The object's Namespace. `None` for cluster-scoped objects, including Namespaces.
    pub(crate) namespace: Option<&'a Value>,
    /// Empty if the name will be generated, and for deletecollection.
    pub(crate) name: &'a str,
    pub(crate) user: &'a UserInfo,
    /// The annotations of the request's audit event.
    pub(crate) annotations: &'a AuditAnnotations,
    /// `CreateOptions`, `UpdateOptions` or `DeleteOptions`; null for streams.
    pub(crate) options: &'a Value,
    pub(crate) dry_run: bool,
    /// The stored object, if there is one.
    pub(crate) old: Option<&'a Value>,
}

impl Review<'_> {
    /// The kind of the request body. For example, it is Scale for `deployments/scale`.
    pub(crate) fn gvk(&self, object: Option<&Value>) -> GroupVersionKind {
        let body = object.or(self.old);
        let string_field = |field: &str| body.and_then(|object| object[field].as_str());
        match (string_field("apiVersion"), string_field("kind")) {
            (Some(api_version), Some(kind)) => {
                let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
                GroupVersionKind { group: group.into(), version: version.into(), kind: kind.into() }
            }
            _ => self.kind.gvk.clone(),
        }
    }

    /// Whether the request is for a Namespace.
    pub(crate) fn is_for_namespace(&self) -> bool {
        let resource = self.kind.resource();
        resource.group.is_empty() && resource.resource == "namespaces"
    }

    /// The version of the resource that `criteria` match, or `None` if they do not match the request.
    pub(crate) fn matched_kind(&self, criteria: &Criteria, object: Option<&Value>) -> Option<&Kind> {
        let equivalent_kinds: Vec<&ResourceDefinition> = self.equivalent_kinds.iter().map(|kind| &***kind).collect();
        let write = Write {
            operation: self.operation,
            kind: self.kind,
            equivalents: &equivalent_kinds,
            subresource: self.subresource.unwrap_or_default(),
            name: self.name,
            namespace: self.namespace,
            object,
            old: self.old,
        };
        let matched = &criteria.matches(&write)?.gvk;
        Some(self.equivalent_kinds.iter().map(|kind| &**kind).find(|kind| kind.gvk == *matched).unwrap_or(self.kind))
    }
}
