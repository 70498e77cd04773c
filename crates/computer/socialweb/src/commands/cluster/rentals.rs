//! Formats a cluster's compute market settings, and its attempts to rent nodes, for the `cluster` commands.
//!
//! Other hosts (*bidders*) bid to run each node. They are identified by their AT Protocol account ID (DID).

use api::Cluster;
use api::market::Rental;

/// Returns the market settings that the cluster specifies, as flags.
pub(super) fn flags(cluster: &Cluster) -> Vec<String> {
    let market = &cluster.spec.market;
    let mut flags = Vec::new();
    if cluster.uses_cloud() {
        flags.push(format!("--node-provider {}", api::cloud::PROVIDER));
    } else if let Some(provider) = cluster.spec.nodes.provider {
        flags.push(format!("--node-provider {}", provider.as_str()));
    }
    if let Some(policy) = &market.policy {
        let name = market_protocol::policy::parse(policy).map_or_else(|_| "(invalid)".to_owned(), |policy| policy.name);
        flags.push(format!("--market-policy {name}"));
    }
    flags.extend(market.bidders.iter().map(|did| format!("--bidder {did}")));
    flags.extend(market.denied_bidders.iter().map(|did| format!("--deny-bidder {did}")));
    flags
}

/// Returns the lines of `cluster get` for one rental.
pub(super) fn describe(rental: &Rental) -> Vec<String> {
    let state = rental.outcome.as_ref().or(rental.steps.last().map(|step| &step.name));
    let mut lines = vec![format!("rental:           {} ({})", rental.node, state.map_or("Requested", String::as_str))];
    for bid in &rental.bids {
        let price = bid.cost.map(|cost| if cost == 0 { "free".to_owned() } else { format!("cost {cost}") });
        let details =
            price.into_iter().chain(bid.message.clone()).reduce(|price, message| format!("{price}; {message}"));
        let detail = details.map(|text| format!(": {text}")).unwrap_or_default();
        lines.push(format!("  bidder:         {} {}{detail}", bid.bidder, bid.result));
    }
    let steps: Vec<_> =
        rental.steps.iter().map(|step| format!("{} +{:.2}s", step.name, rental.seconds_until(step))).collect();
    lines.push(format!("  steps:          {}", steps.join(", ")));
    lines.extend(rental.message.iter().map(|message| format!("  message:        {message}")));
    lines
}
