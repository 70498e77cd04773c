//! Reads the bills of cloud VMs from their NodeClaims.

use api::NodeClaim;
use api::cloud::BILL_ANNOTATION;
use compute_api::pricing::{Bill, format_micros};
use controller_runtime::{ObjectKey, Store};
use scheduling::meta::annotation;
use std::collections::BTreeMap;

/// The index of the claims for cloud VMs, by the name of their Cluster.
const INDEX: &str = "cloud-cluster";

/// Adds the index that [`of_cluster`] needs.
pub(crate) fn add_index(claims: &Store<NodeClaim>) {
    claims.add_index(INDEX, |claim| Vec::from_iter(claim.is_for_cloud().then(|| claim.spec.cluster_name.clone())));
}

/// Lists the bills of a Cluster's VMs, including those that are being deleted.
pub(crate) fn of_cluster(claims: &Store<NodeClaim>, cluster: &ObjectKey) -> Vec<Bill> {
    claims.indexed(INDEX, &cluster.cluster, &cluster.name).iter().filter_map(|(_, claim)| of_claim(claim)).collect()
}

/// Returns `None` unless a cloud has accepted the claim.
pub(crate) fn of_claim(claim: &NodeClaim) -> Option<Bill> {
    serde_json::from_str(annotation(&claim.metadata, BILL_ANNOTATION)?).ok()
}

/// Returns the message of the condition `CloudCost`, or `None` without bills.
pub(crate) fn describe(bills: &[Bill]) -> Option<String> {
    let currency = &bills.first()?.price.currency;
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut micros_per_hour: u64 = 0;
    for bill in bills {
        *counts.entry(&bill.machine_type).or_default() += 1;
        micros_per_hour = micros_per_hour.saturating_add(bill.price.micros_per_hour);
    }
    let types: Vec<_> = counts.iter().map(|(machine_type, count)| format!("{count} x {machine_type}")).collect();
    Some(format!("{} {currency} per hour for {}", format_micros(micros_per_hour), types.join(", ")))
}
