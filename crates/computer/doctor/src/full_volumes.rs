//! Finds the volumes of the operator's clusters that are full and cannot grow. Accounts have their own webhooks.

use super::{Checks, Finding};
use api::Cluster;
use api::account::ROOT;
use controller_runtime::{Informer, Informers};

const CHECK: &str = "volumes";

/// Adds the check to `checks`.
pub fn register(checks: &Checks, informers: &Informers) {
    checks.register_with(CHECK, informers.of::<Cluster>(), |clusters| std::future::ready(check(&clusters)));
}

fn check(clusters: &Informer<Cluster>) -> Vec<Finding> {
    if !clusters.has_synced() {
        return vec![Finding::unknown(CHECK, "the clusters are not listed yet", "run `doctor` again")];
    }
    let mut count = 0;
    let mut full = Vec::new();
    for cluster in clusters.store().in_cluster(ROOT) {
        let name = cluster.metadata.name.as_deref().unwrap_or_default();
        for volume in &cluster.status.volumes {
            count += 1;
            if let Some(cause) = &volume.full {
                full.push((format!("{}/{} of cluster {name}", volume.namespace, volume.claim), cause.clone()));
            }
        }
    }
    match full.first() {
        Some((volume, cause)) => {
            vec![Finding::error(CHECK, format!("{} volume(s) are full, such as {volume}", full.len()), cause)]
        }
        None if count == 0 => Vec::new(),
        None => vec![Finding::ok(CHECK, format!("none of the operator's {count} volume(s) is full"))],
    }
}
