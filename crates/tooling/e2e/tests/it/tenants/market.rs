//! The shapes that need a gateway and a market.

use super::quiet::QuietAccount;
use super::{LAUNCHER, restart};
use crate::renting::{create_pod, sign_out, wait_for_public_request};
use crate::workspaces::{create_at, create_cluster};
use anyhow::Result;
use e2e::gateway::{block_on, outcome};
use e2e::market::{Launch, Market, MarketOptions};
use serde_json::json;

/// Starts a market without bidders, whose gateway has the memory limit.
fn start_market(flags: &[&str]) -> Result<Market> {
    let launcher = LAUNCHER.iter().map(|word| (*word).to_owned()).collect();
    let gateway = Launch { launcher, ..Launch::with_flags(flags) };
    Market::with_options(MarketOptions { gateway, ..MarketOptions::new(0) })
}

mod long {
    use super::*;

    /// Ending a rental needs the owner's PDS. An owner whose PDS is down cannot pile up ended rentals.
    #[test]
    fn unfinished_rentals_count_toward_a_limit_and_can_still_be_released() -> Result<()> {
        /// `--account-max-vms`, and 32 more.
        const LIMIT: usize = 34;
        let market = start_market(&["--account-max-vms=2", "--gateway-rate-limit=1000"])?;
        let Market { gateway, network, session, tenant, relay, .. } = market;
        let quiet = QuietAccount::create(&gateway.env)?;
        block_on(network.local.shutdown());
        // Naming a bidder avoids the search for one, which needs the network.
        let input = |index: usize| json!({"request": {"name": format!("vm{index}"), "bidders": [tenant.did]}});
        let release = |index: usize| gateway.call(&session, "releaseVm", &json!({"name": format!("vm{index}")}));
        gateway.call(&session, "requestVm", &input(0))?;
        for index in 1..LIMIT {
            gateway.call(&session, "requestVm", &input(index))?;
            release(index)?;
        }

        let check_refusal = || {
            let refusal = gateway.try_call(&session, "requestVm", &input(LIMIT))?;
            assert_eq!(outcome(&refusal), "429 RateLimitExceeded");
            let reason = String::from_utf8_lossy(&refusal.body);
            assert!(reason.contains("limit of 34 rentals that are active or still being cleaned up"), "{reason}");
            anyhow::Ok(())
        };
        check_refusal()?;
        assert_eq!(release(0)?["phase"], "Ended");
        assert_eq!(gateway.call(&session, "listVms", &json!({}))?["vms"].as_array().map(Vec::len), Some(LIMIT));

        let quiet = quiet.check_around(|| restart(&gateway.env))?;
        check_refusal()?;
        drop(quiet);
        gateway.env.teardown()?;
        relay.teardown()
    }

    #[test]
    fn a_market_cluster_in_a_nested_workspace_rents_after_a_sign_out() -> Result<()> {
        let market = start_market(&[])?;
        let quiet = QuietAccount::create(&market.gateway.env)?;
        let (root, top) = (market.gateway.env.root_kubectl(), api::account::workspace_name(market.tenant.did.as_str()));
        let path = format!("root:{top}:team");
        let team = create_at(&root, &path)?;
        let kubectl = create_cluster(&root, &path, "ci")?;
        team.run_ok(&["patch", "cluster", "ci", "--type=merge", r#"-p={"spec":{"nodes":{"provider":"market"}}}"#])?;
        sign_out(&market)?;
        let quiet = quiet.check_around(|| restart(&market.gateway.env))?;

        create_pod(&kubectl)?;
        wait_for_public_request(&market)?;
        quiet.check()?;
        drop(quiet);
        market.teardown()
    }
}
