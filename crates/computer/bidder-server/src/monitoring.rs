//! Derives the metrics of the bidder from the changes to its bids.

use market::Bids;
use market_protocol::bidder::{Bid, Phase};
use metrics::Metrics;

/// Records the metrics of the VMs that this server rents out.
pub(super) fn observe_bids(bids: &Bids, metrics: &Metrics) {
    let phases = metrics.bids.tracker(&["Open", "Closed", "Accepted", "Running", "Terminating", "Terminated"]);
    bids.on_change(move |before, after| phases.record(before.map(bid_phase), after.map(bid_phase)));
}

fn bid_phase(bid: &Bid) -> &'static str {
    match bid.phase {
        Phase::Open => "Open",
        Phase::Closed => "Closed",
        Phase::Accepted => "Accepted",
        Phase::Running => "Running",
        Phase::Terminating => "Terminating",
        Phase::Terminated => "Terminated",
    }
}
