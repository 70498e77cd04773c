//! The stored contract of a rented node, with the annotations that connect it to a cluster.
//!
//! Releasing a VM can take longer than deleting its cluster or account. Contracts are therefore stored apart from both,
//! in `root`.

use api::account::workspace_of;
use jiff::{SignedDuration, Timestamp};
use market::Object;
use market_protocol::requester::{Contract, Step};
use std::sync::Arc;
use vault::KeyKind;

/// The annotation with the DID of the cluster's owner.
pub(crate) const OWNER: &str = "requester.socialweb.computer/owner";
/// The annotation with the name of the `Cluster` object.
pub(crate) const CLUSTER: &str = "requester.socialweb.computer/cluster";
/// The annotation with the name of the logical cluster.
pub(crate) const LOGICAL_CLUSTER: &str = "requester.socialweb.computer/logical-cluster";
/// The annotation with the name of the Node and its NodeClaim.
pub(crate) const NODE: &str = "requester.socialweb.computer/node";
/// The annotation with the time at which the node became Ready.
pub(crate) const JOINED_AT: &str = "requester.socialweb.computer/joined-at";
/// The annotation of a node whose kernel cannot attach volumes.
pub(crate) const LACKS_VOLUMES: &str = "requester.socialweb.computer/lacks-volumes";
/// Present if the node can attach volumes, but cannot mount the host's images.
pub(crate) const LACKS_IMAGES: &str = "requester.socialweb.computer/lacks-images";
/// The annotation that explains why the node was given up although its bidder reported no failure.
pub(crate) const LOSS: &str = "requester.socialweb.computer/loss";
/// The annotation with the time at which the cluster released the node.
pub(crate) const RELEASED_AT: &str = "requester.socialweb.computer/released-at";

/// The prefix of the vault paths of join credentials. The contract's name follows it.
pub(crate) const SECRETS_PREFIX: &str = KeyKind::RentedNodeSecret.vault_path();

#[derive(Clone)]
pub(crate) struct NodeContract(pub(crate) Arc<Object<Contract>>);

impl NodeContract {
    /// Returns `None` for the contract of a VM that is not a node.
    pub(crate) fn new(object: Arc<Object<Contract>>) -> Option<Self> {
        object.annotations.contains_key(NODE).then_some(Self(object))
    }

    /// The contract's name, which is also the machine's ID and the NodeClaim's UID.
    pub(crate) fn name(&self) -> &str {
        &self.0.name
    }

    pub(crate) fn state(&self) -> &Contract {
        &self.0.state
    }

    /// Returns the value of an annotation, or an empty string.
    fn annotation(&self, key: &str) -> &str {
        self.0.annotations.get(key).map_or("", String::as_str)
    }

    /// Parses an annotation that holds a time.
    pub(crate) fn time(&self, key: &str) -> Option<Timestamp> {
        self.annotation(key).parse().ok()
    }

    pub(crate) fn owner(&self) -> &str {
        self.annotation(OWNER)
    }

    pub(crate) fn cluster_name(&self) -> &str {
        self.annotation(CLUSTER)
    }

    pub(crate) fn logical_cluster(&self) -> &str {
        self.annotation(LOGICAL_CLUSTER)
    }

    pub(crate) fn node_name(&self) -> &str {
        self.annotation(NODE)
    }

    pub(crate) fn workspace(&self) -> &str {
        workspace_of(self.logical_cluster())
    }

    pub(crate) fn is_released(&self) -> bool {
        self.time(RELEASED_AT).is_some()
    }

    pub(crate) fn lacks_volumes(&self) -> bool {
        self.0.annotations.contains_key(LACKS_VOLUMES)
    }

    pub(crate) fn lacks_images(&self) -> bool {
        self.lacks_volumes() || self.0.annotations.contains_key(LACKS_IMAGES)
    }

    pub(crate) fn loss(&self) -> Option<&str> {
        self.0.annotations.get(LOSS).map(String::as_str)
    }

    /// Whether the cluster still uses the node, or is waiting for it.
    pub(crate) fn is_active(&self) -> bool {
        !self.is_released() && self.loss().is_none() && self.state().outcome.is_none()
    }

    /// The Unix time at which the contract ends. A contract of an earlier release has none.
    pub(crate) fn expires_at(&self) -> Option<i64> {
        self.state().expires_at().map(Timestamp::as_second)
    }

    /// The time from the request until the contract ends.
    pub(crate) fn lifetime(&self) -> Option<SignedDuration> {
        Some(self.state().history.first()?.time.duration_until(self.state().expires_at()?))
    }

    /// The DID of the winning bidder.
    pub(crate) fn winner(&self) -> Option<&str> {
        Some(self.state().winner.as_ref()?.bid.bidder().as_str())
    }

    /// The time at which the winner confirmed that it is starting the VM.
    pub(crate) fn confirmed_at(&self) -> Option<Timestamp> {
        Some(self.state().history.iter().find(|transition| transition.step == Step::Receipt)?.time)
    }
}

pub(crate) fn secrets_path(contract_name: &str) -> String {
    format!("{SECRETS_PREFIX}{contract_name}")
}
