//! Nodes join and return although strangers have all the connections that they can get, at the gateway or at its relay.

use crate::cloud_nodes::{ON_CLOUD, Services, as_strs};
use crate::renting::create_pod;
use anyhow::{Context, Result};
use e2e::cloud::TestCloud;
use e2e::gateway::{block_on, string};
use e2e::market::{Bidder, Launch, LinkRelay, Market, MarketOptions, Network};
use e2e::strangers::{CONNECTION_LIMIT_FLAG, Strangers, read_ticket};
use e2e::{Artifacts, TestEnv, WAIT_TIMEOUT, until};
use links::Ticket;

/// Restarts `relay` with room for one client. Returns a stranger that has taken it.
fn fill_relay(relay: &LinkRelay, admitted: &[Ticket]) -> Result<links::Endpoint> {
    let mut flags = vec!["--max-clients=1".to_owned()];
    flags.extend(admitted.iter().map(|ticket| format!("--admit={ticket}")));
    let options = links::Options { relays: vec![relay.url.parse()?], ..links::Options::default() };
    relay.restart_with(&as_strs(&flags))?;
    block_on(async {
        let stranger = links::Endpoint::bind(links::SecretKey::generate(), options).await?;
        tokio::time::timeout(WAIT_TIMEOUT, stranger.online()).await.context("the stranger has not connected")?;
        Ok(stranger)
    })
}

#[test]
fn a_rented_node_joins_through_a_full_relay() -> Result<()> {
    let network = Network::local()?;
    let gateway = Launch::with_flags(&[&format!("--market-bidder={}", network.account("bidder1.test")?.did)]);
    let options = MarketOptions { gateway, ..MarketOptions::simulated(2) };
    let market = Market::start_on(Artifacts::from_environment()?, network, options)?;
    let env = &market.gateway.env;
    let kubectl = market.cluster("rented", &[])?;
    // The gateway announces the first bidder.
    let admitted = [read_ticket(&env.root_kubectl())?, string(&market.bidders[1].status()?["ticket"])?.parse()?];
    env.stop()?;
    market.bidders.iter().try_for_each(Bidder::stop)?;
    let _stranger = fill_relay(&market.relay, &admitted)?;
    env.start()?;
    // A bidder is ready only once it is connected to the relay.
    market.bidders.iter().try_for_each(Bidder::start)?;
    create_pod(&kubectl)?;
    kubectl.wait(&["pod/sleeper"], "--for=condition=Ready")?;
    let report = env.root_kubectl().output(&["get", "--raw", "/doctor"])?;
    assert!(report.contains("admits this gateway's nodes even if it is full"), "{report}");
    market.cli.output("cluster delete rented")?;
    market.teardown()
}

#[test]
fn a_cloud_node_joins_through_a_full_relay() -> Result<()> {
    let services = Services::start()?;
    let cloud = TestCloud::simulated()?;
    let env = TestEnv::simulated(&as_strs(&services.flags(&cloud.serve_flags("command", 1), &[])))?;
    let kubectl = env.cluster("shop", &[ON_CLOUD])?;
    let ticket = read_ticket(&env.root_kubectl())?;
    env.stop()?;
    let _stranger = fill_relay(&services.relay, &[ticket])?;
    env.start()?;
    create_pod(&kubectl)?;
    kubectl.wait(&["pod/sleeper"], "--for=condition=Ready")?;
    env.run(&["cluster", "delete", "shop"])?;
    env.teardown()
}

#[test]
fn a_rented_node_joins_and_returns_after_a_restart() -> Result<()> {
    let market = Market::simulated(1, &[CONNECTION_LIMIT_FLAG])?;
    let env = &market.gateway.env;
    let kubectl = market.cluster("rented", &[])?;
    let _strangers = Strangers::fill(&env.root_kubectl())?;
    create_pod(&kubectl)?;
    kubectl.wait(&["pod/sleeper"], "--for=condition=Ready")?;

    env.stop()?;
    env.start()?;
    until("the node's return", WAIT_TIMEOUT, || Ok(kubectl.run_ok(&["exec", "sleeper", "--", "true"]).is_ok()))?;
    market.cli.output("cluster delete rented")?;
    market.teardown()
}

#[test]
fn a_cloud_node_joins() -> Result<()> {
    let services = Services::start()?;
    let cloud = TestCloud::simulated()?;
    let flags = services.flags(&cloud.serve_flags("command", 1), &[CONNECTION_LIMIT_FLAG]);
    let env = TestEnv::simulated(&as_strs(&flags))?;
    let kubectl = env.cluster("shop", &[ON_CLOUD])?;
    let _strangers = Strangers::fill(&env.root_kubectl())?;
    create_pod(&kubectl)?;
    kubectl.wait(&["pod/sleeper"], "--for=condition=Ready")?;
    env.run(&["cluster", "delete", "shop"])?;
    env.teardown()
}
