//! A service and a site under Idunn, from their repositories to their clients.

use anyhow::Result;
use e2e::idunn::{Host, Programs, story};

#[test]
fn a_service_is_deployed_replaced_killed_and_held_up_without_a_lost_write() -> Result<()> {
    let host = Host::set(Programs::from_environment()?)?;
    story(&host)?;
    host.strike()
}
