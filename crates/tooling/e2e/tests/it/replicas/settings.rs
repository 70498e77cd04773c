//! The live settings of the Gateway with several replicas.

use super::serving::GatewayBalancer;
use crate::applications::patch;
use anyhow::{Result, ensure};
use e2e::gateway::{GatewayEnv, User, local_network};
use e2e::stores::Etcd;
use e2e::{Mode, WAIT_TIMEOUT, until};
use serde_json::json;

/// The accounts on each side of the policy. There are several, so that each replica is likely to own one.
const USERS: usize = 6;

/// Waits until each gateway gives each user the expected outcome.
fn wait_for_outcome(balancer: &GatewayBalancer, gateways: &[GatewayEnv], users: &[User], expected: &str) -> Result<()> {
    for (replica, gateway) in gateways.iter().enumerate() {
        balancer.select(replica);
        for user in users {
            until(&format!("{expected} for {} at replica {replica}", user.did), WAIT_TIMEOUT, || {
                let outcome = gateway.outcome(&user.tokens(), "listClusters", &json!({}));
                Ok(outcome.is_ok_and(|outcome| outcome.starts_with(expected)))
            })?;
        }
    }
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn a_changed_sign_in_policy_applies_on_both_replicas_and_survives_restarts() -> Result<()> {
        let (etcd, network) = (Etcd::start(1)?, local_network()?);
        let create_users = |prefix: &str| {
            (0..USERS)
                .map(|number| User::create(&network, &format!("{prefix}{number}.test")))
                .collect::<Result<Vec<_>>>()
        };
        let (former, current) = (create_users("former")?, create_users("current")?);
        let dids = |users: &[User]| users.iter().map(|user| user.did.to_string()).collect::<Vec<_>>();
        let allow_former = format!("--allow-account={}", dids(&former).join(","));
        let (balancer, mut fleet) = GatewayBalancer::start_pair(Mode::ChildProcess, &etcd, &network, &[&allow_former])?;
        // The proxies must stay alive.
        let (mut gateways, mut proxies) = (Vec::new(), Vec::new());
        for replica in fleet.replicas.drain(..) {
            let (env, store_proxies) = replica.into_parts();
            gateways.push(GatewayEnv::connect(env)?);
            proxies.push(store_proxies);
        }
        let pids = || gateways.iter().map(|gateway| gateway.env.pid()).collect::<Result<Vec<_>>>();
        let started_pids = pids()?;
        wait_for_outcome(&balancer, &gateways, &former, "200")?;
        wait_for_outcome(&balancer, &gateways, &current, "403")?;

        patch(&gateways[1].env.root_kubectl(), "gateway/gateway", json!({"signIn": {"accounts": dids(&current)}}))?;
        wait_for_outcome(&balancer, &gateways, &current, "200")?;
        wait_for_outcome(&balancer, &gateways, &former, "403")?;
        ensure!(pids()? == started_pids, "a replica has restarted");

        // One of the two is the leader, which merges its flags again. They still name the former accounts.
        for restarted in &gateways {
            restarted.env.crash();
            restarted.env.start()?;
            wait_for_outcome(&balancer, &gateways, &current, "200")?;
            wait_for_outcome(&balancer, &gateways, &former, "403")?;
        }
        gateways.into_iter().try_for_each(|gateway| gateway.env.teardown())
    }
}
