//! A replica admits the nodes of another one, although strangers have all the link connections that they can get.

mod long {
    use crate::replicas::renting::deployment::{Deployment, Owner};
    use crate::replicas::renting::{Fault, Scenario};
    use anyhow::Result;
    use e2e::IMAGE;
    use e2e::hosts::with_hub;
    use e2e::strangers::{CONNECTION_LIMIT_FLAG, Strangers};

    #[test]
    fn the_node_of_a_follower_joins_through_the_leader_and_survives_a_failover() -> Result<()> {
        with_hub(|hub| {
            let deployment = Deployment::start(hub, 1, &[CONNECTION_LIMIT_FLAG])?;
            let _strangers = Strangers::fill(&deployment.market.gateway.env.root_kubectl())?;
            let manifest = include_str!("../../manifests/rows-in-file.yaml").replace("IMAGE", IMAGE);
            let scenario = Scenario::start(&deployment, Owner::Follower, |kubectl| kubectl.apply(&manifest))?;
            scenario.survive(Fault::Kill, scenario.owner()?)?;
            scenario.finish()?;
            deployment.teardown()
        })
    }
}
