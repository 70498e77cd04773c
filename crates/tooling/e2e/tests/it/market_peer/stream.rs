//! Rents from a peer that makes and takes no calls, and that evaluates the request's policy.

use super::driver::{Guests, Peer};
use super::request;
use anyhow::{Result, ensure};
use e2e::gateway::string;
use e2e::market::{MarketOptions, Network};
use e2e::rental::RentalEnv;
use jiff::SignedDuration;

mod long {
    use super::*;

    #[test]
    fn the_peer_bids_through_the_stream_once_our_policy_allows_it() -> Result<()> {
        let env = RentalEnv::on_market(Network::local()?, MarketOptions::simulated(0))?;
        let market = env.market()?;
        let account = market.network.account("peer.test")?;
        market.tenant.vouch_for(&account.did)?;
        let mut peer = Peer::bidder(&market.network, &market.relay, &account, Guests::Sandboxes)?;
        peer.call("followStream", market.network.local.relay_url().as_str())?;

        request(&env, "denied", SignedDuration::from_hours(1))?;
        let violations = string(&peer.call("waitForDenial", "denied")?)?;
        assert_eq!(violations, format!("{} has not vouched for {}", account.did, market.tenant.did));
        ensure!(account.records("com.publicdomainrelay.temp.market.bid")?.is_empty());
        env.release("denied")?;

        account.vouch_for(&market.tenant.did)?;
        request(&env, "allowed", SignedDuration::from_hours(1))?;
        peer.boot("allowed")?;
        env.wait_for_phase("allowed", "Ready")?;
        assert_eq!(env.release("allowed")?["end"]["termination"], "deleted_on_request");
        peer.teardown()?;
        env.teardown()
    }
}
