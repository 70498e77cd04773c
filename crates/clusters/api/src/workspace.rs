//! The `Workspace` kind of kcp's `tenancy.kcp.io` API group.
//!
//! Each user account is one Workspace. Its *logical cluster* is the isolated set of API objects that holds the
//! account's Clusters. The owner is an AT Protocol user with a permanent ID (DID) and a user name (handle). An account
//! is *denied*, or blocked, when the operator suspends it, the owner revokes their access, or the DID is deleted.
//!
//! These types have only the fields that accounts need. [`crate::kcp::tenancy::Workspace`] has all of them. The API
//! server keeps the other fields when an update omits them.

use crate::account::{
    DENIED_ANNOTATION, DID_ANNOTATION, Denial, HANDLE_ANNOTATION, Resources, SUSPENSION_REASON_ANNOTATION,
    workspace_name,
};
use k8s_openapi::Resource as _;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The API group of [`Workspace`].
pub const TENANCY_GROUP: &str = "tenancy.kcp.io";
/// Finalizer that blocks the deletion of a `Workspace` until its Clusters are deleted.
pub const WORKSPACE_FINALIZER: &str = "socialweb.computer/workspace";

/// An account: a logical cluster that contains the account's Clusters.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Workspace {
    /// `tenancy.kcp.io/v1alpha1`.
    pub api_version: String,
    /// `Workspace`.
    pub kind: String,
    /// Standard object's metadata. Annotations hold the owner and the limits.
    pub metadata: ObjectMeta,
    /// Desired state.
    #[serde(default)]
    pub spec: WorkspaceSpec,
    /// Observed state.
    #[serde(default)]
    pub status: WorkspaceStatus,
}

/// The desired state of a workspace.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
pub struct WorkspaceSpec {
    /// Name of the workspace's logical cluster. The API server sets it at creation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
}

/// The observed state of a workspace.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
pub struct WorkspaceStatus {
    /// `Ready`, `Unavailable` while the account is denied, or `Terminating`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
}

impl Workspace {
    /// Returns a new Workspace for a DID.
    pub fn for_account(did: &str) -> Self {
        let metadata = ObjectMeta {
            name: Some(workspace_name(did)),
            annotations: Some([(DID_ANNOTATION.to_owned(), did.to_owned())].into()),
            ..ObjectMeta::default()
        };
        Self { api_version: Self::API_VERSION.to_owned(), kind: Self::KIND.to_owned(), metadata, ..Self::default() }
    }

    /// The owner's DID.
    pub fn did(&self) -> Option<&str> {
        self.annotation(DID_ANNOTATION)
    }

    /// The owner's last known handle.
    pub fn handle(&self) -> Option<&str> {
        self.annotation(HANDLE_ANNOTATION)
    }

    /// The reason why the account is denied, if it is.
    pub fn denial(&self) -> Option<Denial> {
        Denial::parse(self.annotation(DENIED_ANNOTATION)?)
    }

    /// The operator's reason, if the account is suspended with one.
    pub fn suspension_reason(&self) -> Option<&str> {
        if self.denial() == Some(Denial::Operator) { self.annotation(SUSPENSION_REASON_ANNOTATION) } else { None }
    }

    /// The account's limits, given the server's defaults.
    pub fn limits(&self, defaults: Resources) -> Resources {
        self.metadata.annotations.as_ref().map_or(defaults, |annotations| defaults.with_overrides(annotations))
    }

    fn annotation(&self, key: &str) -> Option<&str> {
        self.metadata.annotations.as_ref()?.get(key).map(String::as_str)
    }
}
