//! Accounts: their names, paths, limits and usage. An account is a [`Workspace`](crate::Workspace) in `root`.
//!
//! `root` is the operator's top-level workspace. The owner of an account is an AT Protocol user, who has a permanent ID
//! (a DID) and a changeable user name (a handle). A *denied* account is blocked: its certificates are revoked and its
//! nodes are released, but its data is kept.

mod history;
mod index;
mod limits;
mod members;
mod monthly_limits;
mod names;
mod usage;

pub use history::{NodeHistory, NodeSample};
pub use index::WorkspaceIndex;
pub use limits::{
    AccountUsage, DEFAULT_MAX_MEMORY_BYTES, MAX_CERTIFICATES_ANNOTATION, MAX_CLUSTERS_ANNOTATION,
    MAX_MEMORY_BYTES_ANNOTATION, MAX_NODES_ANNOTATION, MAX_STORED_BYTES_ANNOTATION, MAX_VOLUME_BYTES_ANNOTATION,
    MAX_WORKSPACES_ANNOTATION, MemoryShare, MemoryUsage, Resources, max_certificates, max_memory_bytes, max_workspaces,
};
pub(crate) use limits::{LIMIT_ANNOTATIONS, parse_limit};
pub use members::{GRANTED_BY_ANNOTATION, MemberRole};
pub use monthly_limits::{
    LimitState, LimitStatus, MAX_NODE_HOURS_ANNOTATION, MAX_TRAFFIC_BYTES_ANNOTATION, MonthlyLimits, MonthlyResource,
    parse_node_hours,
};
pub(crate) use names::hash;
pub use names::{
    ROOT, account_of, cluster_name_of, cluster_path, is_account_id, is_logical_cluster_name, is_workspace,
    logical_cluster_name, nested_workspace_name, new_account_id, owning_account, workspace_name, workspace_of,
    workspace_path,
};
pub use usage::{
    ClusterUsage, Month, MonthlyUsage, NodeGroup, NodeUsage, OUTSIDE_CLUSTERS, StorageSize, Traffic, USAGE_PATH,
    UsageReport,
};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The DID of the operator account. It has no Workspace: its clusters are those in `root`.
pub const OPERATOR_DID: &str = "did:local:operator";
/// The Workspace annotation with the owner's DID.
pub const DID_ANNOTATION: &str = "socialweb.computer/did";
/// The Workspace annotation with the owner's last known handle.
pub const HANDLE_ANNOTATION: &str = "socialweb.computer/handle";
/// The Workspace annotation that denies the account. Its value is a [`Denial`].
pub const DENIED_ANNOTATION: &str = "socialweb.computer/denied";
/// The Workspace annotation with the time of the last suspension. Changing it invalidates the account's sessions.
pub const SUSPENDED_AT_ANNOTATION: &str = "socialweb.computer/suspended-at";
/// The Workspace annotation with the operator's reason for the suspension, which the owner sees.
pub const SUSPENSION_REASON_ANNOTATION: &str = "socialweb.computer/suspension-reason";
/// The group in the certificates of a cluster's owner.
pub const OWNERS_GROUP: &str = "socialweb.computer:cluster-owners";

/// The reason why an account is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Denial {
    /// The owner revoked their own access.
    User,
    /// The operator denied the account.
    Operator,
    /// The DID was deleted.
    Tombstone,
}

impl Denial {
    /// The value of [`DENIED_ANNOTATION`].
    pub fn as_str(self) -> &'static str {
        match self {
            Self::User => "User",
            Self::Operator => "Operator",
            Self::Tombstone => "Tombstone",
        }
    }

    /// Parses the value of [`DENIED_ANNOTATION`].
    pub fn parse(text: &str) -> Option<Self> {
        [Self::User, Self::Operator, Self::Tombstone].into_iter().find(|denial| denial.as_str() == text)
    }
}

/// The record of a client certificate that was issued to a cluster's owner.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CertificateRecord {
    /// The serial number, in lower-case hexadecimal.
    pub serial: String,
    /// A label chosen by the issuer, such as a session ID.
    pub issued_by: String,
    /// When the certificate was issued.
    pub created_at: Timestamp,
    /// When the certificate expires.
    pub not_after: Timestamp,
    /// Whether the certificate was requested without a lifetime. It then lasts as long as the cluster's CA.
    pub no_expiry: bool,
    /// When the certificate was revoked.
    pub revoked_at: Option<Timestamp>,
}

impl CertificateRecord {
    /// The start of `issued_by` in a member's certificate. The member's DID and a space follow it.
    pub const MEMBER_PREFIX: &str = "member ";

    /// The DID of the member who holds the certificate, unless it is the owner's.
    pub fn member(&self) -> Option<&str> {
        self.issued_by.strip_prefix(Self::MEMBER_PREFIX)?.split(' ').next()
    }
}
