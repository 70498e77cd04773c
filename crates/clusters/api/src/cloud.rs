//! The fields of a `Cluster` and a `NodeClaim` for nodes from the operator's cloud account.

use crate::market::PROVIDER_LABEL;
use crate::{Cluster, NodeClaim};
use std::time::Duration;

/// The [`PROVIDER_LABEL`] of a cloud node and its `NodeClaim`, and that claim's `status.provider`.
pub const PROVIDER: &str = "cloud";
/// The annotation of a `NodeClaim` with its VM's type, price and start, as JSON.
pub const BILL_ANNOTATION: &str = "socialweb.computer/bill";
/// The type of the condition that a `Cluster` has while it has cloud VMs.
pub const COST_CONDITION: &str = "CloudCost";
/// The annotation of the operator's `Cluster` that `cloud check` creates. It gets a node even after repeated failures.
pub const CHECK_ANNOTATION: &str = "socialweb.computer/cloud-check";

/// The time by which the boot of a cloud VM can exceed that of a local one.
const BOOT_ALLOWANCE: Duration = Duration::from_secs(180);

impl Cluster {
    /// The time that a wake of this cluster may take, given the server's timeout for local nodes.
    pub fn wake_timeout(&self, local_timeout: Duration) -> Duration {
        if self.uses_cloud() { local_timeout + BOOT_ALLOWANCE } else { local_timeout }
    }
}

impl NodeClaim {
    /// Whether the claim requests a cloud VM. The scaler decides this when it creates the claim.
    pub fn is_for_cloud(&self) -> bool {
        let provider = self.metadata.labels.as_ref().and_then(|labels| labels.get(PROVIDER_LABEL));
        provider.is_some_and(|provider| provider == PROVIDER)
    }

    /// Whether the machine is rented from the market or from a cloud. Its node then reaches the server only over links.
    pub fn is_remote(&self) -> bool {
        let provider = self.status.provider.as_deref().unwrap_or_default();
        self.is_for_cloud() || self.status.rental.is_some() || is_remote_provider(provider)
    }
}

/// Whether this value of [`PROVIDER_LABEL`] marks a node that runs on no host of the server.
pub fn is_remote_provider(provider: &str) -> bool {
    provider == PROVIDER || provider == crate::market::PROVIDER
}
