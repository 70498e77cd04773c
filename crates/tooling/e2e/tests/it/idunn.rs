//! Runs the end-to-end scenario of Idunn, the deployment daemon. It deploys, upgrades and kills a stateful service on a
//! temporary host while a client writes to it.

use anyhow::Result;
use e2e::idunn::{Host, Programs, run_scenario};

mod long {
    use super::*;

    #[test]
    fn no_write_is_lost_during_deployments_and_crashes() -> Result<()> {
        let host = Host::new(Programs::from_environment()?)?;
        run_scenario(&host)?;
        host.teardown()
    }
}
