//! Cloud nodes on two replicas. Only `cargo xtask e2e cloud` runs this.

use super::fleet::Fleet;
use crate::cloud_nodes::{ON_CLOUD, Services, as_strs};
use crate::cloud_suite::crashes::kill_at_each_step;
use anyhow::Result;
use e2e::cloud::TestCloud;
use e2e::stores::Postgres;
use e2e::{Mode, WAIT_TIMEOUT, until};

#[test]
fn a_failover_at_any_step_leaks_no_vm_and_creates_none_twice() -> Result<()> {
    let postgres = Postgres::start()?;
    let services = Services::start()?;
    let cloud = TestCloud::simulated()?;
    let flags = services.flags(&cloud.serve_flags("command", 1), &[]);
    let store_url = |proxies: &[_]| postgres.url_for(proxies, "replicas");
    let fleet = Fleet::start(Mode::ChildProcess, 2, &[postgres.address()], store_url, &as_strs(&flags))?;
    let tenant = fleet.create_cluster("shop", &[ON_CLOUD])?;
    kill_at_each_step(&cloud, &tenant.kubectl, || {
        let owner = fleet.owner(&tenant)?;
        fleet.replicas[owner].env.crash();
        until("the failover", WAIT_TIMEOUT, || Ok(fleet.replicas[fleet.other(owner)].owns(&tenant)))?;
        fleet.replicas[owner].env.start()?;
        fleet.wait_until_balanced()
    })?;
    fleet.teardown()?;
    services.relay.teardown()
}
