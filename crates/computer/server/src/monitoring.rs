//! Derives the metrics of scaling, sleep and the compute market from the changes to the objects that describe them.
//!
//! A `NodeClaim` is a request for one node. A *contract* is this server's rental of a VM from another host.

use api::sleep::SleepPhase;
use api::{Cluster, NodeClaim, NodeClaimPhase};
use controller_runtime::{Change, Informers};
use market::Contracts;
use market_protocol::requester::{Contract, Outcome, Step};
use metrics::{Metrics, PhaseTracker};
use std::sync::Arc;

/// Records the metrics of Clusters and NodeClaims.
pub(super) fn observe_clusters(informers: &Informers, metrics: &Arc<Metrics>) {
    let clusters = metrics.clusters.tracker(&["Ready", "Asleep", "Waking", "WakeFailed"]);
    let claims = metrics.node_claims.tracker(&["Pending", "Provisioning", "Joined", "Declined", "Failed", "Releasing"]);
    let (for_clusters, for_claims) = (Arc::clone(metrics), Arc::clone(metrics));
    informers.of::<Cluster>().store().on_change(move |change| record_cluster(&for_clusters, &clusters, change));
    informers.of::<NodeClaim>().store().on_change(move |change| record_claim(&for_claims, &claims, change));
    let hibernation = metrics.hibernation.tracker(&["Active", "Hibernated"]);
    informers.of::<Cluster>().store().on_change(move |change| {
        let (before, after) = (change.before.as_deref(), change.after.as_deref());
        hibernation.record(before.map(hibernation_phase), after.map(hibernation_phase));
    });
}

fn hibernation_phase(cluster: &Cluster) -> &'static str {
    if clusters::is_hibernated(cluster) { "Hibernated" } else { "Active" }
}

fn record_cluster(metrics: &Metrics, phases: &PhaseTracker, change: &Change<Cluster>) {
    let (before, after) = (change.before.as_deref(), change.after.as_deref());
    phases.record(before.map(Cluster::display_phase), after.map(Cluster::display_phase));
    let uid = change.object().metadata.uid.as_deref().unwrap_or_default();
    match (before.map(Cluster::sleep_phase), after.map(Cluster::sleep_phase)) {
        (Some(Some(SleepPhase::Asleep)), Some(Some(SleepPhase::Waking))) => metrics.wakes.start(uid),
        // A wake that has failed once can still succeed.
        (_, Some(Some(SleepPhase::Waking | SleepPhase::WakeFailed))) => {}
        (_, Some(None)) => metrics.wakes.finish(uid),
        (_, Some(Some(SleepPhase::Asleep)) | None) => metrics.wakes.cancel(uid),
    }
}

fn record_claim(metrics: &Metrics, phases: &PhaseTracker, change: &Change<NodeClaim>) {
    let (before, after) = (change.before.as_deref(), change.after.as_deref());
    phases.record(before.map(claim_phase), after.map(claim_phase));
    let uid = change.object().metadata.uid.as_deref().unwrap_or_default();
    match after.map(|claim| claim.status.phase) {
        Some(NodeClaimPhase::Pending) => metrics.node_joins.start(uid),
        Some(NodeClaimPhase::Provisioning) => {}
        Some(NodeClaimPhase::Joined) => metrics.node_joins.finish(uid),
        Some(NodeClaimPhase::Failed | NodeClaimPhase::Releasing) | None => metrics.node_joins.cancel(uid),
    }
}

fn claim_phase(claim: &NodeClaim) -> &'static str {
    match claim.status.phase {
        NodeClaimPhase::Pending => "Pending",
        NodeClaimPhase::Provisioning => "Provisioning",
        NodeClaimPhase::Joined if claim.is_suspended() => "Suspended",
        NodeClaimPhase::Joined => "Joined",
        NodeClaimPhase::Failed if claim.status.declined => "Declined",
        NodeClaimPhase::Failed => "Failed",
        NodeClaimPhase::Releasing => "Releasing",
    }
}

/// Records the metrics of the VMs that this server rents.
pub(super) fn observe_contracts(contracts: &Contracts, metrics: Arc<Metrics>) {
    let steps = metrics.contracts.tracker(&["held"]);
    metrics.contract_outcomes.declare(&OUTCOMES.map(|(_, label)| label));
    contracts.on_change(move |before, after| {
        steps.record(before.and_then(contract_step), after.and_then(contract_step));
        if let (Some(Contract { outcome: None, .. }), Some(Contract { outcome: Some(outcome), .. })) = (before, after) {
            let label = OUTCOMES.iter().find(|(known, _)| known == outcome).map_or("other", |(_, label)| label);
            metrics.contract_outcomes.increment(label);
        }
    });
}

const OUTCOMES: [(Outcome, &str); 8] = [
    (Outcome::Complete, "complete"),
    (Outcome::WriteFailed, "write_failed"),
    (Outcome::NoBids, "no_bids"),
    (Outcome::BidsDenied, "bids_denied"),
    (Outcome::NoReceipt, "no_receipt"),
    (Outcome::ReceiptInvalid, "receipt_invalid"),
    (Outcome::NetworkTimeout, "network_timeout"),
    (Outcome::Terminated, "terminated"),
];

fn contract_step(contract: &Contract) -> Option<&'static str> {
    Some(match contract.history.last()?.step {
        Step::Requested => "requested",
        Step::RfpSubmitted => "rfp_submitted",
        Step::WinnerSelected => "winner_selected",
        Step::Accepted => "accepted",
        Step::Receipt => "receipt",
        Step::Held => "held",
        Step::Releasing => "releasing",
        Step::Released => "released",
    })
}
