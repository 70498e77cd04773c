//! The fields of a NodeClaim on which the decisions about nodes depend.

use compute_api::NodeExpiry;

/// The state of a claim, simplified for scaling decisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClaimState {
    /// Pending or provisioning.
    Coming,
    /// Its node has joined.
    Joined,
    /// The provider declined it, or its node never joined. Retries need a backoff.
    Declined,
    /// Its machine was lost after it had joined.
    Failed,
    /// Being deleted.
    Releasing,
}

/// A `NodeClaim`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Claim {
    /// Its name.
    pub(crate) name: String,
    /// The node that it is for.
    pub(crate) node: String,
    /// The index of its /24 in the cluster's Pod CIDR.
    pub(crate) pod_range: Option<u8>,
    /// Its state.
    pub(crate) state: ClaimState,
    /// A human-readable reason for the state.
    pub(crate) message: String,
    /// When the provider reclaims its machine, if known.
    pub(crate) expiry: Option<NodeExpiry>,
}
