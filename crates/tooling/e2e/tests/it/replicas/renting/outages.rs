//! A rented node and its volume outlast the loss of the leader, and freezes of the store, the relay and all replicas.

mod long {
    use crate::replicas::MAX_FAILOVER_TIME;
    use crate::replicas::fleet::signal;
    use crate::replicas::renting::deployment::{Deployment, Owner};
    use crate::replicas::renting::releases::earlier_artifacts;
    use crate::replicas::renting::{Fault, Scenario};
    use anyhow::{Context, Result, ensure};
    use e2e::hosts::with_hub;
    use e2e::{Artifacts, IMAGE};
    use rustix::process::{Pid, Signal, kill_process};
    use std::fs;
    use std::path::Path;
    use std::time::{Duration, Instant};

    /// The directory with the programs of another release, which then runs the replicas.
    const OTHER_RELEASE: &str = "E2E_OUTAGE_RELEASE";
    /// It exceeds the lease of a replica, and the grace period of the node.
    const FREEZE_TIME: Duration = Duration::from_secs(45);
    const GRACE_PERIOD_FLAG: &str = "--market-grace-period=40s";
    /// A replica logs this when it starts its controllers, and when their shards change.
    const SHARDS_MESSAGE: &str = "this replica's shards";

    #[derive(Clone, Copy, Debug)]
    enum Target {
        Store,
        Relay,
        Replicas,
    }

    fn set_frozen(deployment: &Deployment, target: Target, is_frozen: bool) -> Result<()> {
        let sent = if is_frozen { Signal::STOP } else { Signal::CONT };
        match target {
            Target::Store if is_frozen => deployment.postgres.borrow_mut().freeze(),
            Target::Store => deployment.postgres.borrow_mut().thaw(),
            Target::Relay => {
                let pid = Pid::from_raw(deployment.market.relay.pid()?.try_into()?).context("the PID is zero")?;
                Ok(kill_process(pid, sent)?)
            }
            Target::Replicas => deployment.replicas().into_iter().try_for_each(|replica| signal(replica, sent)),
        }
    }

    fn count_shard_changes(deployment: &Deployment) -> Result<usize> {
        let mut count = 0;
        for replica in deployment.replicas() {
            count += fs::read_to_string(replica.directory().join("serve.log"))?.matches(SHARDS_MESSAGE).count();
        }
        ensure!(count > 0, "no replica has logged its shards");
        Ok(count)
    }

    fn survive_freeze(scenario: &Scenario<'_>, target: Target) -> Result<()> {
        let deployment = scenario.deployment;
        let changes_before = count_shard_changes(deployment)?;
        set_frozen(deployment, target, true)?;
        std::thread::sleep(FREEZE_TIME);
        set_frozen(deployment, target, false)?;

        let thawed_at = Instant::now();
        let stored = scenario.rows.wait_for_new_row(MAX_FAILOVER_TIME);
        stored.with_context(|| format!("no recovery from the freeze of the {target:?}"))?;
        println!("{target:?}: a row was stored through the Ingress {:.1?} after the freeze", thawed_at.elapsed());
        scenario.load.wait_for_progress()?;
        let inventory = scenario.inventory()?;
        ensure!(inventory == scenario.inventory, "{target:?} changed {:#} to {inventory:#}", scenario.inventory);
        let changes = count_shard_changes(deployment)? - changes_before;
        ensure!(changes == 0, "the freeze of the {target:?} restarted controllers or moved shards {changes} times");
        Ok(())
    }

    /// Checks that the tenant's owner has the file of the volume open, and that the other replica does not.
    fn check_one_writer(scenario: &Scenario<'_>) -> Result<()> {
        let name = scenario.kubectl.output(&["get", "pvc", "data-db-0", "-o=jsonpath={.spec.volumeName}.img"])?;
        let owner = scenario.owner()?;
        for (index, replica) in scenario.deployment.replicas().into_iter().enumerate() {
            let descriptors = fs::read_dir(format!("/proc/{}/fd", replica.pid()?))?;
            let mut files = descriptors.flatten().filter_map(|entry| fs::read_link(entry.path()).ok());
            let is_open = files.any(|file| file.to_string_lossy().contains(name.trim()));
            ensure!(is_open == (index == owner), "replica {owner} owns {name}, and is_open is {is_open} on {index}");
        }
        Ok(())
    }

    #[test]
    fn frozen_servers_and_a_killed_leader_release_no_vm_and_lose_no_write() -> Result<()> {
        let programs = match std::env::var_os(OTHER_RELEASE) {
            Some(directory) => earlier_artifacts(Path::new(&directory))?,
            None => Artifacts::from_environment()?,
        };
        with_hub(|hub| {
            let deployment = Deployment::start_with_programs(hub, [&programs; 2], 1, &[GRACE_PERIOD_FLAG])?;
            let manifest = include_str!("../../manifests/rows-in-file.yaml").replace("IMAGE", IMAGE);
            let scenario = Scenario::start(&deployment, Owner::Leader, |kubectl| kubectl.apply(&manifest))?;
            for target in [Target::Store, Target::Replicas, Target::Relay] {
                survive_freeze(&scenario, target)?;
                check_one_writer(&scenario)?;
            }
            scenario.survive(Fault::Kill, scenario.owner()?)?;
            check_one_writer(&scenario)?;
            scenario.finish()?;
            deployment.teardown()
        })
    }
}
