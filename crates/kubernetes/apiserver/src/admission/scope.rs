//! A request whose kind and target cluster have been looked up.

use crate::request::AuditAnnotations;
use crate::request::{RequestContext, RequestInfo, ResourceRequest};
use crate::storage::{Kind, LogicalClusterRecord, Target};
use apimachinery::auth::UserInfo;
use apimachinery::status::ApiError;

/// The attributes of a request that admission and the reader act on.
#[derive(Clone, Copy)]
pub(crate) struct RequestScope<'a> {
    /// The stored metadata of the request's cluster, one of many that this server hosts.
    pub(crate) cluster_record: &'a LogicalClusterRecord,
    pub(crate) kind: &'a Kind,
    pub(crate) namespace: Option<&'a str>,
    pub(crate) info: &'a RequestInfo,
    pub(crate) user: &'a UserInfo,
    /// The annotations of the request's audit event, which `RequestContext` calls `notes`.
    pub(crate) annotations: &'a AuditAnnotations,
    /// The error to return if an apply or update would create the object. It is set if the user lacks the `create`
    /// verb.
    pub(crate) create_refusal: Option<&'a ApiError>,
    /// The only CSR signer for which the user may approve or sign. `None` allows any signer.
    pub(crate) signer: Option<&'a str>,
}

impl<'a> RequestScope<'a> {
    pub(crate) fn new(
        context: &'a RequestContext,
        cluster_record: &'a LogicalClusterRecord,
        kind: &'a Kind,
        request: &'a ResourceRequest,
    ) -> Self {
        Self {
            cluster_record,
            kind,
            namespace: request.namespace.as_deref(),
            info: &context.info,
            user: &context.user,
            annotations: &context.notes,
            create_refusal: context.create_refusal.as_ref(),
            signer: context.signer.as_deref(),
        }
    }

    /// Identifies the object `name` within this scope.
    pub(crate) fn target(&self, name: &'a str) -> Target<'a> {
        Target { record: self.cluster_record, kind: self.kind, namespace: self.namespace, name }
    }
}
