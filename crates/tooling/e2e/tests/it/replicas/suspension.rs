//! A failover during a suspension. This test needs no VM.

use super::fleet::Fleet;
use crate::sleep::operators::start_busy_and_empty_node;
use anyhow::Result;
use e2e::stores::Postgres;
use e2e::{Mode, WAIT_TIMEOUT, until};

/// The release of the empty node delays the save, so that the owner is gone before it.
const DAEMON_STOP_SECONDS: u32 = 10;

mod long {
    use super::*;

    #[test]
    fn a_failover_before_the_save_leaves_the_running_node_alone() -> Result<()> {
        let postgres = Postgres::start()?;
        let mut fleet = Fleet::start(
            Mode::ChildProcess,
            2,
            &[postgres.address()],
            |proxies| postgres.url_for(proxies, "replicas"),
            &[],
        )?;
        let tenant = fleet.create_cluster("asleep", &["--sleep-mode=suspend", "--pods-per-node=1", "--hold=1h"])?;
        let home = fleet.replicas.remove(fleet.owner(&tenant)?);
        let survivor = &fleet.replicas[0];
        let kubectl = &tenant.kubectl;
        fleet.balancer.set_backends(vec![survivor.address]);
        let kept = start_busy_and_empty_node(kubectl, DAEMON_STOP_SECONDS)?;

        home.env.run(&["cluster", "sleep", "asleep", "--no-wait"])?;
        home.env.crash();
        let describe = || survivor.env.run(&["cluster", "get", "asleep"]).unwrap_or_default();
        until("the refusal", WAIT_TIMEOUT, || Ok(describe().contains("runs on another host since a failover")))?;
        until("the resume", WAIT_TIMEOUT, || Ok(describe().contains("LastWake=True (Resumed)")))?;
        kubectl.run_ok(&["exec", "kept", "--", "true"])?;
        assert_eq!(kubectl.get("pod/kept")?["metadata"]["uid"], kept);

        home.env.start()?;
        kubectl.run_ok(&["delete", "daemonset/agent", "pod/kept", "--cascade=foreground"])?;
        survivor.env.run(&["cluster", "delete", "asleep"])?;
        home.env.wait_for_no_machines()?;
        home.env.teardown()?;
        fleet.teardown()
    }
}
