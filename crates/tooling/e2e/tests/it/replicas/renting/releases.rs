//! Runs replicas from an earlier release, and upgrades them one after the other.

use anyhow::{Context, Result};
use e2e::Artifacts;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use tempfile::TempDir;

/// Returns the artifacts with the `socialweb-computer` and the `socialweb-node` in `directory`.
pub(super) fn earlier_artifacts(directory: &Path) -> Result<Artifacts> {
    let mut artifacts = Artifacts::from_environment()?;
    let program = directory.join("socialweb-computer");
    artifacts.program = program.canonicalize().with_context(|| format!("cannot find {}", program.display()))?;
    match directory.join("socialweb-node").canonicalize() {
        Ok(agent) => artifacts.agent = agent,
        Err(error) => test_support::skip_check(format!("cannot find the earlier release's socialweb-node: {error}")),
    }
    Ok(artifacts)
}

/// The programs of one replica. They are symbolic links, so its command line is the same in each release.
struct Installation {
    artifacts: Artifacts,
    _directory: TempDir,
}

impl Installation {
    fn create(release: &Artifacts) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let program = directory.path().join("socialweb-computer");
        let agent = directory.path().join("socialweb-node");
        symlink(&release.program, &program)?;
        symlink(&release.agent, &agent)?;
        Ok(Self { artifacts: Artifacts { program, agent, ..release.clone() }, _directory: directory })
    }

    fn switch_to(&self, release: &Artifacts) -> Result<()> {
        for (target, link) in [(&release.program, &self.artifacts.program), (&release.agent, &self.artifacts.agent)] {
            fs::remove_file(link)?;
            symlink(target, link)?;
        }
        Ok(())
    }
}

mod extended {
    use super::{Installation, earlier_artifacts};
    use crate::replicas::MAX_FAILOVER_TIME;
    use crate::replicas::renting::deployment::{Deployment, Owner};
    use crate::replicas::renting::{Fault, Scenario};
    use anyhow::{Context, Result, ensure};
    use e2e::hosts::with_hub;
    use e2e::{Artifacts, IMAGE};
    use std::path::PathBuf;
    use std::time::Duration;

    /// The directory with the programs of the previous release.
    const EARLIER_RELEASE: &str = "E2E_EARLIER_RELEASE";
    const GRACE_PERIOD_FLAG: &str = "--market-grace-period=40s";
    /// It exceeds the grace period, so a replica that does not understand the node's heartbeats would replace it.
    const HEARTBEAT_CHECK_TIME: Duration = Duration::from_secs(60);

    /// Checks that both replicas serve the Ingress and the API, and that the node and its containers are the same.
    fn check_serving(scenario: &Scenario<'_>, stage: &str) -> Result<()> {
        scenario.owner()?;
        for replica in 0..2 {
            scenario.deployment.direct_clients_to(replica);
            let stored = scenario.rows.wait_for_new_row(MAX_FAILOVER_TIME);
            stored.with_context(|| format!("replica {replica} does not serve the Ingress {stage}"))?;
            let inventory = scenario.inventory()?;
            ensure!(inventory == scenario.inventory, "{:#} has become {inventory:#} {stage}", scenario.inventory);
        }
        scenario.load.wait_for_progress().with_context(|| format!("the API does not work {stage}"))
    }

    fn upgrade(scenario: &Scenario<'_>, index: usize, installation: &Installation) -> Result<()> {
        let replica = scenario.deployment.replicas()[index];
        scenario.deployment.direct_clients_to(1 - index);
        replica.stop()?;
        installation.switch_to(&Artifacts::from_environment()?)?;
        replica.start()?;
        check_serving(scenario, &format!("after the upgrade of replica {index}"))?;
        std::thread::sleep(HEARTBEAT_CHECK_TIME);
        check_serving(scenario, &format!("{HEARTBEAT_CHECK_TIME:?} after the upgrade of replica {index}"))
    }

    /// The node's owner is a follower. `upgrades_owner_first` selects whether it or the leader gets this release first.
    fn survive_rolling_upgrade(upgrades_owner_first: bool) -> Result<()> {
        let Some(directory) = std::env::var_os(EARLIER_RELEASE).map(PathBuf::from) else {
            test_support::skip!("{EARLIER_RELEASE} does not name the directory of an earlier release");
        };
        let earlier = earlier_artifacts(&directory)?;
        with_hub(|hub| {
            let installations = [Installation::create(&earlier)?, Installation::create(&earlier)?];
            let programs = installations.each_ref().map(|installation| &installation.artifacts);
            let deployment = Deployment::start_with_programs(hub, programs, 1, &[GRACE_PERIOD_FLAG])?;
            let manifest = include_str!("../../manifests/rows-in-file.yaml").replace("IMAGE", IMAGE);
            let scenario = Scenario::start(&deployment, Owner::Follower, |kubectl| kubectl.apply(&manifest))?;
            let owner = scenario.owner()?;
            let first = if upgrades_owner_first { owner } else { 1 - owner };

            upgrade(&scenario, first, &installations[first])?;
            // The other release takes the node over.
            scenario.survive(Fault::Kill, scenario.owner()?)?;
            check_serving(&scenario, "after a failover between the releases")?;
            upgrade(&scenario, 1 - first, &installations[1 - first])?;
            scenario.finish()?;
            deployment.teardown()
        })
    }

    #[test]
    fn a_rolling_upgrade_that_begins_with_the_owner_keeps_a_rented_node() -> Result<()> {
        survive_rolling_upgrade(true)
    }

    #[test]
    fn a_rolling_upgrade_that_begins_with_the_leader_keeps_a_rented_node() -> Result<()> {
        survive_rolling_upgrade(false)
    }
}
