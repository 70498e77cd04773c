//! Runs the end-to-end Idunn scenario.

use anyhow::Result;
use e2e::idunn::{Host, Programs, story};

#[test]
fn deployments_crashes_and_brakes_lose_no_write() -> Result<()> {
    let host = Host::new(Programs::from_environment()?)?;
    story(&host)?;
    host.teardown()
}
