//! Counts the suspended nodes on this host, and finds those that cannot resume.

use super::{Checks, Finding};
use api::NodeClaim;
use compute_api::MachineId;
use controller_runtime::{Informer, Informers};
use microvm::SuspensionError;
use server_base::providers::NodeHost;
use std::sync::Arc;

const CHECK: &str = "suspended-nodes";

/// Adds the check to `checks`.
pub fn register(checks: &Checks, informers: &Informers, host: Arc<dyn NodeHost>) {
    let claims = informers.of::<NodeClaim>();
    checks.register(CHECK, move || check(claims.clone(), host.clone()));
}

async fn check(claims: Informer<NodeClaim>, host: Arc<dyn NodeHost>) -> Vec<Finding> {
    if !claims.has_synced() {
        return vec![Finding::unknown(CHECK, "the nodes are not listed yet", "run `doctor` again")];
    }
    let mut count = 0;
    let mut unusable = Vec::new();
    for (_, claim) in claims.store().all() {
        let machine = MachineId(claim.metadata.uid.clone().unwrap_or_default());
        if !claim.is_suspended() || !host.is_suspended(&machine) {
            continue;
        }
        count += 1;
        if let Err(SuspensionError::Unusable(reason)) = host.check_resume(&[machine]).await {
            unusable.push(format!("in cluster {}, {reason}", claim.spec.logical_cluster));
        }
    }
    if let Some(first) = unusable.first() {
        let message = format!("{} of {count} saved node(s) cannot resume; for example, {first}", unusable.len());
        let fix =
            "undo the change to keep the memory of their Pods; otherwise their clusters start cold at the next wake";
        return vec![Finding::warning(CHECK, message, fix)];
    }
    if count == 0 {
        return Vec::new();
    }
    vec![Finding::ok(CHECK, format!("{count} node(s) are saved on this host"))]
}
