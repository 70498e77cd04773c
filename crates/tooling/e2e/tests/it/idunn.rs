//! Runs the end-to-end Idunn scenario.

use anyhow::Result;
use e2e::idunn::{Host, Programs, run_scenario};

#[test]
fn no_write_is_lost_during_deployments_and_crashes() -> Result<()> {
    let host = Host::new(Programs::from_environment()?)?;
    run_scenario(&host)?;
    host.teardown()
}
