//! Ending a rental needs the owner's account server (PDS). An owner whose PDS is down cannot pile up ended rentals.

use super::*;
use e2e::gateway::outcome;

#[test]
fn unfinished_rentals_count_toward_a_limit_and_can_still_be_released() -> Result<()> {
    /// `--account-max-vms`, and 32 more.
    const LIMIT: usize = 34;
    let market = start_market(0, &["--account-max-vms=2", "--gateway-rate-limit=1000"])?;
    let Market { gateway, network, session, tenant, relay, .. } = market;
    block_on(network.local.shutdown());
    // Naming a bidder avoids the search for one, which needs the network.
    let input = |index: usize| json!({"request": {"name": format!("vm{index}"), "bidders": [tenant.did]}});
    let release = |index: usize| gateway.call(&session, "releaseVm", &json!({"name": format!("vm{index}")}));
    gateway.call(&session, "requestVm", &input(0))?;
    for index in 1..LIMIT {
        gateway.call(&session, "requestVm", &input(index))?;
        release(index)?;
    }

    let refusal = gateway.try_call(&session, "requestVm", &input(LIMIT))?;
    assert_eq!(outcome(&refusal), "429 RateLimitExceeded");
    let reason = String::from_utf8_lossy(&refusal.body);
    assert!(reason.contains("limit of 34 rentals that are active or still being cleaned up"), "{reason}");
    assert_eq!(release(0)?["phase"], "Ended");
    assert_eq!(gateway.call(&session, "listVms", &json!({}))?["vms"].as_array().map(Vec::len), Some(LIMIT));
    gateway.env.teardown()?;
    relay.teardown()
}
