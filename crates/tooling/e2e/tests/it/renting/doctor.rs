//! `doctor` calls the bidders through the link relay.

use anyhow::{Context, Result, ensure};
use atproto::xrpc::Call;
use e2e::Artifacts;
use e2e::gateway::block_on;
use e2e::market::{Account, Launch, Market, MarketOptions, Network};
use serde_json::{Value, json};

const HEARTBEAT_COLLECTION: &str = "com.publicdomainrelay.temp.market.heartbeat";

/// Returns the severities of the findings of the check `bidders`.
fn severities(market: &Market) -> Result<Vec<Value>> {
    let report = market.gateway.env.root_kubectl().output(&["get", "--raw", "/doctor"])?;
    let report: Value = serde_json::from_str(&report)?;
    let findings = report["findings"].as_array().context("no findings")?;
    Ok(findings
        .iter()
        .filter(|finding| finding["check"] == "bidders")
        .map(|finding| finding["severity"].clone())
        .collect())
}

/// Writes a heartbeat, as a bidder does whose relay still answers but no longer routes.
fn write_heartbeat(bidder: &Account) -> Result<()> {
    let mut heartbeat = bidder.records(HEARTBEAT_COLLECTION)?.pop().context("no heartbeat")?;
    let mut record = heartbeat["value"].take();
    record["createdAt"] = format!("{:.3}", jiff::Timestamp::now()).into();
    let rkey = heartbeat["uri"].as_str().and_then(|uri| uri.rsplit('/').next());
    let input = json!({"repo": bidder.did, "collection": HEARTBEAT_COLLECTION, "rkey": rkey, "record": record});
    block_on(bidder.pds.call::<Value>(&Call::procedure("com.atproto.repo.putRecord").json(&input)))?;
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn a_stranded_bidder_is_an_error_and_one_that_leaves_is_not() -> Result<()> {
        let network = Network::local()?;
        let account = network.account("bidder1.test")?;
        let gateway = Launch::with_flags(&[&format!("--market-bidder={}", account.did)]);
        let options = MarketOptions { gateway, ..MarketOptions::simulated(1) };
        let market = Market::start_on(Artifacts::from_environment()?, network, options)?;
        let bidder = &market.bidders[0];
        ensure!(bidder.account.did == account.did);
        assert_eq!(severities(&market)?, ["ok"]);

        bidder.crash();
        assert_eq!(severities(&market)?, ["warning"]);
        write_heartbeat(&account)?;
        assert_eq!(severities(&market)?, ["error"]);

        bidder.start()?;
        e2e::until("the bidder's response", e2e::WAIT_TIMEOUT, || Ok(severities(&market)? == ["ok"]))?;
        bidder.stop()?;
        assert_eq!(severities(&market)?, [""; 0]);
        market.teardown()
    }
}
