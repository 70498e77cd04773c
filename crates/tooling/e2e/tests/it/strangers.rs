//! Nodes join and return although strangers have all the link connections that they can get.

use crate::cloud_nodes::{ON_CLOUD, Services, as_strs};
use crate::renting::create_pod;
use anyhow::Result;
use e2e::cloud::TestCloud;
use e2e::market::Market;
use e2e::strangers::{CONNECTION_LIMIT_FLAG, Strangers};
use e2e::{TestEnv, WAIT_TIMEOUT, until};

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
