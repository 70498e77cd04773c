//! The fields of a `Cluster` that configure and report the renting of nodes.
//!
//! On the compute market, the cluster's owner publishes a request for a VM, and other hosts (*bidders*) bid on it.
//! Bidders are identified by DID, the permanent ID of an AT Protocol account.

mod labels;

pub use labels::rented_node_labels;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The annotation of a `NodeClaim` that names the expiring node which it replaces. Such a claim may exceed the limits
/// on the number of nodes.
pub const REPLACES_ANNOTATION: &str = "socialweb.computer/replaces";
/// The `status.provider` of a rented `NodeClaim`, and the [`PROVIDER_LABEL`] of its Node.
pub const PROVIDER: &str = "market";
/// The label that marks a rented Node.
pub const PROVIDER_LABEL: &str = "socialweb.computer/provider";
/// The label of a rented Node that identifies its bidder.
pub const BIDDER_LABEL: &str = "socialweb.computer/bidder";
/// An annotation of a `Cluster`. Each new value ends the backoff after failed attempts to get a node.
pub(crate) const RETRY_ANNOTATION: &str = "socialweb.computer/retry-nodes";
/// Maximum length of each list of bidders.
pub(crate) const MAX_LISTED_BIDDERS: usize = 32;
/// Maximum size of a policy (the rules for which bidders may win), which must fit in one AT Protocol record.
pub(crate) const MAX_POLICY_BYTES: usize = 16 << 10;

/// Returns a JSON merge patch that makes a `Cluster` try to get its missing nodes now.
pub fn retry_patch() -> serde_json::Value {
    serde_json::json!({"metadata": {"annotations": {RETRY_ANNOTATION: jiff::Timestamp::now().to_string()}}})
}

/// Returns the value of a cluster's [`RETRY_ANNOTATION`].
pub fn retry_request(cluster: &crate::Cluster) -> Option<&String> {
    cluster.metadata.annotations.as_ref()?.get(RETRY_ANNOTATION)
}

/// Where the new nodes of a cluster run.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum NodeSource {
    /// On the server's host.
    #[default]
    Local,
    /// On VMs that are rented from the compute market.
    Market,
    /// On the server's host while it has capacity, and otherwise on rented VMs.
    LocalFirst,
}

impl NodeSource {
    /// The serialized name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Market => "market",
            Self::LocalFirst => "local-first",
        }
    }
}

impl std::str::FromStr for NodeSource {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut sources = [Self::Local, Self::Market, Self::LocalFirst].into_iter();
        sources.find(|source| source.as_str() == text).ok_or("must be local, market or local-first")
    }
}

/// Selects the bidders that may run a cluster's nodes. Changes apply to new nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct MarketSettings {
    /// The name of a built-in policy, or the YAML text of a workflow. It is published with each request. The default
    /// requires the owner and the bidder to vouch for each other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    /// If not empty, only the bidders with these DIDs can win.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bidders: Vec<String>,
    /// The DIDs of bidders that cannot win.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub denied_bidders: Vec<String>,
}

impl MarketSettings {
    pub(crate) fn is_unset(&self) -> bool {
        *self == Self::default()
    }
}

/// One attempt to rent a VM for a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Rental {
    /// Name of the Node.
    pub node: String,
    /// Name of the `ComputeContract` object, which the server's operator can read.
    pub contract: String,
    /// The response of each bidder.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bids: Vec<RentalBid>,
    /// DID of the bidder whose bid was accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub winner: Option<String>,
    /// The steps so far, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<RentalStep>,
    /// Why the rental ended, such as `Complete`, `NoBids`, `PolicyDenied` or `BidderLost`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
    /// The cause of a failure, and how to fix it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

impl Rental {
    /// Returns the time from the first step to `step`, in seconds.
    pub fn seconds_until(&self, step: &RentalStep) -> f64 {
        self.steps.first().map_or(0.0, |first| step.time.0.duration_since(first.time.0).as_secs_f64())
    }
}

/// A bidder's response to a request for a VM.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
pub struct RentalBid {
    /// The bidder's DID.
    pub bidder: String,
    /// `Won`, `Offered`, `Denied` (by the cluster's policy), `Declined` (by the bidder), `Replaced` (it won but did not
    /// confirm), or `Invited` (no response).
    pub result: String,
    /// The price, or 0 for a free bid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost: Option<i64>,
    /// The reason for a refusal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// A step of a rental.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema, PartialEq)]
pub struct RentalStep {
    /// `Requested`, `Published`, `WinnerSelected`, `Accepted`, `Confirmed`, `Joined`, `Releasing` or `Released`.
    pub name: String,
    /// When the step was reached.
    pub time: MicroTime,
}
