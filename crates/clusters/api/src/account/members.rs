//! The roles with which an account's owner shares its clusters with other accounts.

use serde::{Deserialize, Serialize};

/// The annotation with the DID of the member who created a binding or a token Secret, or last extended its access.
pub const GRANTED_BY_ANNOTATION: &str = "socialweb.computer/granted-by";

/// The rights of a member. Each role includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    /// Reads objects and logs, but no secrets.
    View,
    /// Deploys and changes workloads, and reads secrets.
    Edit,
    /// Also changes settings, RBAC and members, and deletes clusters.
    Admin,
}

impl MemberRole {
    /// All roles, the lowest first.
    pub const ALL: &[Self] = &[Self::View, Self::Edit, Self::Admin];

    /// The name in the API and the CLI.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::View => "view",
            Self::Edit => "edit",
            Self::Admin => "admin",
        }
    }

    /// The group in the certificates of the members with this role.
    pub fn group(self) -> &'static str {
        match self {
            Self::View => "socialweb.computer:members:view",
            Self::Edit => "socialweb.computer:members:edit",
            Self::Admin => "socialweb.computer:members:admin",
        }
    }
}
