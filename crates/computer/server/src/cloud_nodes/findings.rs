//! The check `cloud` of `doctor`.

use crate::cloud_account::{CHECK, unchecked};
use crate::config::CloudConfig;
use cloud::{CloudNodes, ErrorKind, Health};
use compute_api::pricing::format_micros;
use server_base::findings::{Checks, Finding};
use std::sync::Arc;
use std::time::Duration;

/// Each fsync of a volume takes one or two round trips.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(20);
const RESUME_FIX: &str = "remove the cause, and run `socialweb-computer cloud check`";

pub(super) fn register(checks: &Checks, nodes: &Arc<CloudNodes>, config: Arc<CloudConfig>) {
    // The checks outlive the controllers, which a replica stops when it loses its lease.
    let nodes = Arc::downgrade(nodes);
    checks.register(CHECK, move || {
        let nodes = nodes.upgrade();
        let config = config.clone();
        async move {
            let Some(nodes) = nodes else { return vec![unchecked()] };
            match nodes.health().await {
                Ok(health) => judge(&health, &config),
                Err(error) => vec![Finding::error(CHECK, error.to_string(), "check the store")],
            }
        }
    });
}

fn judge(health: &Health, config: &CloudConfig) -> Vec<Finding> {
    let mut findings = judge_types(health, config);
    findings.extend(judge_quota(health, config));
    if config.nodes.limits.nodes == 0 {
        findings.push(Finding::warning(CHECK, "no VM is created, because the limit is 0", "raise --cloud-max-nodes"));
    }
    if let Some(error) = &health.refusal {
        findings.push(Finding::error(CHECK, format!("the last request for a VM failed: {error}"), fix_for(error.kind)));
    }
    if let Some(error) = &health.old_refusal {
        let message = format!("the last request for a VM failed over an hour ago: {error}");
        findings.push(Finding::unknown(CHECK, message, "run `socialweb-computer cloud check`, which requests a VM"));
    }
    if let Some(error) = &health.ssh_key_error {
        let message =
            format!("the last VM was requested without an SSH key, so the cloud may mail its password: {error}");
        let fix = "create a token that may read and create SSH keys, and restart the server with --cloud-token-file";
        findings.push(Finding::warning(CHECK, message, fix));
    }
    for (vm, error) in &health.failed_deletions {
        let message = format!("VM {vm} is still billed, because it cannot be deleted: {error}");
        findings.push(Finding::error(CHECK, message, "delete it at the cloud; the server also keeps trying"));
    }
    for vm in &health.unconfirmed_deletions {
        let message =
            format!("VM {vm} may still be billed: the cloud has accepted its deletion, but no list confirms it");
        findings.push(Finding::error(CHECK, message, "delete it at the cloud; the server also keeps trying"));
    }
    for vm in &health.leftover_vms {
        let message = format!("VM {vm} was unused when the controllers started, and is not deleted yet");
        findings.push(Finding::unknown(CHECK, message, "run `doctor` again in ten minutes, or delete it at the cloud"));
    }
    for cluster in &health.denied_clusters {
        let message = format!("cluster {cluster} still has VMs, although its account may no longer use the cloud");
        let fix = "ask its owner to stop it, take it offline, or pass the account to --cloud-account";
        findings.push(Finding::error(CHECK, message, fix));
    }
    if let Some(pause) = health.pause {
        let message = format!(
            "no VM is requested for {} s, because the cloud has accepted the last requests without creating their VMs",
            pause.as_secs()
        );
        findings.push(Finding::error(CHECK, message, fix_for(ErrorKind::Unknown)));
    }
    if let Some(reason) = &health.failed_boots {
        let message = format!("no further VM is created, because the last ones did not reach this server: {reason}");
        findings.push(Finding::error(CHECK, message, RESUME_FIX));
    }
    for (cluster, reason) in &health.failed_joins {
        let message =
            format!("cluster {cluster} gets no further VM today, because its last ones did not join: {reason}");
        findings.push(Finding::error(
            CHECK,
            message,
            "check its webhooks for Nodes, and run `socialweb-computer cloud check`",
        ));
    }
    findings.push(match health.round_trip {
        None => {
            Finding::warning(CHECK, "no cloud node has reached this server yet", "run `socialweb-computer cloud check`")
        }
        Some(time) => {
            let message = format!("a round trip from the last node to this server took {} ms", time.as_millis());
            let fix = "each fsync of a volume waits that long; choose the --cloud-region of this server";
            if time > MAX_ROUND_TRIP { Finding::warning(CHECK, message, fix) } else { Finding::ok(CHECK, message) }
        }
    });
    findings
}

fn judge_types(health: &Health, config: &CloudConfig) -> Vec<Finding> {
    let offerings = match &health.offerings {
        Ok(offerings) => offerings,
        Err(error) => return vec![Finding::error(CHECK, error.to_string(), fix_for(error.kind))],
    };
    let mut findings = Vec::new();
    let cheapest_on_sale = offerings.iter().find(|offering| offering.is_available);
    if cheapest_on_sale.is_none() {
        findings.push(Finding::error(CHECK, "every type is sold out", fix_for(ErrorKind::SoldOut)));
    }
    if let Some(cheapest) = cheapest_on_sale {
        let price = format!("{} {} per hour", format_micros(cheapest.price.micros_per_hour), cheapest.price.currency);
        let message = format!(
            "the cloud lists its VMs; server {} has {}. Of those on sale, the cheapest type is {} for {price}",
            health.server_id, health.node_count, cheapest.name
        );
        findings.push(Finding::ok(CHECK, message));
        if config.nodes.limits.micros_per_hour.is_some_and(|limit| limit < cheapest.price.micros_per_hour) {
            findings.push(Finding::error(
                CHECK,
                "every type on sale exceeds the cost limit",
                "raise --cloud-max-hourly-cost",
            ));
        }
    }
    for name in config.nodes.types.iter().filter(|name| offerings.iter().all(|offering| offering.name != **name)) {
        let message = format!("the region does not sell the type {name} with the architecture of an agent");
        findings.push(Finding::warning(CHECK, message, "correct --cloud-type"));
    }
    findings
}

fn judge_quota(health: &Health, config: &CloudConfig) -> Option<Finding> {
    let quota = health.quota?;
    let message = format!("the account has {} VM(s), and a quota of {}", quota.used, quota.limit);
    let room = quota.limit.saturating_sub(quota.used) + health.node_count as u64;
    let max_nodes = config.nodes.limits.nodes;
    let has_node_cap = max_nodes < cloud::MAX_NODES;
    if room == 0 || (has_node_cap && room < max_nodes.into()) {
        return Some(Finding::warning(CHECK, message, "ask the cloud for a higher quota, or lower --cloud-max-nodes"));
    }
    Some(Finding::ok(CHECK, message))
}

fn fix_for(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::Unauthorized => "create a token with write access, and restart the server with --cloud-token-file",
        ErrorKind::Quota => "ask the cloud for a higher quota, or lower --cloud-max-nodes",
        ErrorKind::SoldOut => "add a region to --cloud-region, or choose other types with --cloud-type",
        ErrorKind::RateLimited => "give the server a project and a token of its own",
        ErrorKind::Rejected => {
            "check --cloud-region, --cloud-image and --cloud-type, and run `socialweb-computer cloud check`"
        }
        _ => "check this host's network and the cloud's status, and run `socialweb-computer cloud check`",
    }
}
