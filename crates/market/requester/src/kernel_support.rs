//! Keeps a cluster from renting again from a bidder whose nodes cannot attach the volumes or mount the kept images that
//! its Pods wait for.
//!
//! A bid does not describe the guest kernel, so the cluster learns this from the bidder's first node. The fact is kept
//! in the Cluster's status, as the message of the winning bid.

use crate::stored_messages;
use api::market::Rental;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec};
use node_api::kernel::{LACKS_EROFS, LACKS_NBD};
use std::collections::BTreeSet;

/// After this time the bidder is tried again, because its kernel may have changed.
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_hours(24);

pub(crate) fn cannot_attach_volumes(node: &Node) -> bool {
    has_condition(node, LACKS_NBD)
}

pub(crate) fn cannot_mount_images(node: &Node) -> bool {
    has_condition(node, LACKS_NBD) || has_condition(node, LACKS_EROFS)
}

fn has_condition(node: &Node, type_: &str) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == type_ && condition.status == "True")
}

pub(crate) fn lacks_images(rental: &Rental) -> bool {
    rental.bids.first().is_some_and(|bid| bid.result == "Won" && stored_messages::lacks_images(bid))
}

fn lacks_volumes(rental: &Rental) -> bool {
    rental.bids.first().is_some_and(|bid| bid.result == "Won" && stored_messages::lacks_volumes(bid))
}

/// Lists the bidders whose current or recent nodes could not attach volumes.
pub(crate) fn bidders_without_volumes(rentals: &[Rental], now: Timestamp) -> BTreeSet<String> {
    recent_winners(rentals, now, lacks_volumes)
}

/// Lists the bidders whose current or recent nodes could not mount the host's images.
pub(crate) fn bidders_without_images(rentals: &[Rental], now: Timestamp) -> BTreeSet<String> {
    recent_winners(rentals, now, lacks_images)
}

fn recent_winners(rentals: &[Rental], now: Timestamp, is_match: fn(&Rental) -> bool) -> BTreeSet<String> {
    let is_recent = |rental: &&Rental| {
        rental.outcome.is_none()
            || rental.steps.last().is_some_and(|step| now.duration_since(step.time.0) < RETRY_INTERVAL)
    };
    let matching = rentals.iter().filter(|rental| is_match(rental)).filter(is_recent);
    matching.filter_map(|rental| rental.winner.clone()).collect()
}

/// Whether the next node is useless unless it can attach volumes. That holds if all waiting Pods have a volume claim. If
/// no Pod waits, the node replaces one that expires, and any running Pod with a claim may have to move to it.
pub(crate) fn next_node_needs_volumes(pods: &[Pod]) -> bool {
    let specs = pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none()).filter_map(|pod| pod.spec.as_ref());
    let (waiting, bound): (Vec<&PodSpec>, Vec<&PodSpec>) =
        specs.partition(|spec| spec.node_name.as_deref().unwrap_or_default().is_empty());
    if waiting.is_empty() { bound.into_iter().any(has_claim) } else { waiting.into_iter().all(has_claim) }
}

fn has_claim(spec: &PodSpec) -> bool {
    spec.volumes.iter().flatten().any(|volume| volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stored_messages::{NO_IMAGES, NO_VOLUMES};
    use serde_json::json;

    #[test]
    fn a_bidder_is_remembered_for_a_day_after_its_node() {
        let rental = |winner: &str, message: Option<&str>, outcome: Option<&str>, time: &str| -> Rental {
            let rental = json!({
                "node": "n", "contract": winner, "winner": winner, "outcome": outcome,
                "bids": [{"bidder": winner, "result": "Won", "message": message}],
                "steps": [{"name": "Joined", "time": time}],
            });
            serde_json::from_str(&rental.to_string()).unwrap()
        };
        let (old, recent) = ("2030-01-01T00:00:00.000000Z", "2030-01-03T00:00:00.000000Z");
        let rentals = [
            rental("active", Some(NO_VOLUMES), None, old),
            rental("recent", Some(NO_VOLUMES), Some("Complete"), recent),
            rental("old", Some(NO_VOLUMES), Some("Complete"), old),
            rental("no-erofs", Some(NO_IMAGES), Some("Complete"), recent),
            rental("capable", None, None, recent),
        ];
        let bidders = bidders_without_volumes(&rentals, "2030-01-03T12:00:00Z".parse().unwrap());
        assert_eq!(Vec::from_iter(bidders), ["active", "recent"]);
        let bidders = bidders_without_images(&rentals, "2030-01-03T12:00:00Z".parse().unwrap());
        assert_eq!(Vec::from_iter(bidders), ["active", "no-erofs", "recent"]);
    }

    #[test]
    fn a_waiting_pod_without_a_claim_can_use_any_bidder() {
        let pod =
            |spec: serde_json::Value| -> Pod { serde_json::from_str(&json!({"spec": spec}).to_string()).unwrap() };
        let with_claim =
            pod(json!({"containers": [], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]}));
        let (plain, bound) = (pod(json!({"containers": []})), pod(json!({"containers": [], "nodeName": "n"})));
        let mut bound_with_claim = with_claim.clone();
        bound_with_claim.spec.as_mut().unwrap().node_name = Some("n".into());
        assert!(next_node_needs_volumes(&[bound_with_claim, bound.clone()]));
        assert!(next_node_needs_volumes(&[with_claim.clone(), bound.clone()]));
        assert!(!next_node_needs_volumes(&[with_claim, plain]));
        assert!(!next_node_needs_volumes(&[bound]));
    }
}
