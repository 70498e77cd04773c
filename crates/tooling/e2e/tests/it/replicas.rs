//! Several replicas of `serve` on one etcd or PostgreSQL store, with failures of replicas and of the store.

mod admission;
mod cloud_suite;
mod features;
mod feed;
pub(crate) mod fleet;
mod issuers;
mod kinds;
mod links;
mod load;
pub(crate) mod logs;
mod nfs;
mod nodes;
mod openbao;
mod private_clusters;
mod proxy;
mod renting;
mod restores;
mod rolling;
mod serving;
mod settings;
mod sharing;
mod slow_readers;
mod suspension;
mod takedowns;
mod usage;
mod workspaces;

use anyhow::{Result, ensure};
use e2e::stores::{Etcd, Postgres};
use e2e::{IMAGE, Mode, WAIT_TIMEOUT, until};
use fleet::{Fleet, Tenant};
use load::Load;
use rustix::process::Signal;
use serde_json::json;
use std::time::{Duration, Instant};

/// The content of the write that a partition delays. The proxy looks for it in the traffic to the store.
const DELAYED_VALUE: &str = "delayed-by-the-partition";
/// Far above the usual failover time, because the test may run on an overloaded host.
const MAX_FAILOVER_TIME: Duration = Duration::from_secs(60);

fn survive_failures(fleet: Fleet, mut restart_store: impl FnMut() -> Result<()>) -> Result<()> {
    let tenants = [fleet.create_cluster("first", &[])?, fleet.create_cluster("second", &[])?];
    tenants.iter().try_for_each(|tenant| logs::create(&fleet, tenant))?;
    let loads = tenants.each_ref().map(|tenant| Load::start(tenant.clients.clone()));
    let recover = || {
        fleet.wait_until_balanced()?;
        loads.iter().try_for_each(Load::wait_for_progress)
    };
    let tenant = &tenants[0];
    recover()?;

    let owner = fleet.owner(tenant)?;
    fleet.replicas[owner].env.crash();
    check_failover(&fleet, tenant, owner, "kill")?;
    fleet.replicas[owner].env.start()?;
    recover()?;

    let owner = fleet.owner(tenant)?;
    fleet.replicas[owner].signal(Signal::STOP)?;
    check_failover(&fleet, tenant, owner, "freeze")?;
    fleet.replicas[owner].signal(Signal::CONT)?;
    recover()?;

    // The partition begins while a transaction is on its way to the store, and delivers it after the failover.
    let owner = fleet.owner(tenant)?;
    let partition = &fleet.replicas[owner].partition;
    partition.begin_at(DELAYED_VALUE);
    let delayed = json!({"metadata": {"name": "delayed"}, "data": {"value": DELAYED_VALUE}});
    until("the delayed write", WAIT_TIMEOUT, || {
        ensure!(!tenant.try_create(owner, load::CONFIG_MAPS, &delayed), "a write crossed the partition");
        Ok(partition.is_active())
    })?;
    check_failover(&fleet, tenant, owner, "partition")?;
    until("the partitioned replica to report it", WAIT_TIMEOUT, || Ok(fleet.replicas[owner].reports_lost_store()))?;
    partition.heal();
    recover()?;

    restart_store()?;
    recover()?;
    let names = tenant.kubectl.names(&["configmaps"])?;
    ensure!(!names.contains(&"configmap/delayed".to_owned()), "a deposed owner has committed a write");
    loads.into_iter().try_for_each(Load::verify)?;
    tenants.iter().try_for_each(logs::check)?;
    fleet.teardown()
}

/// Waits until another replica accepts a Deployment for the cluster, and its controllers create the ReplicaSet.
fn check_failover(fleet: &Fleet, tenant: &Tenant, failed: usize, fault: &str) -> Result<()> {
    let (started, survivor) =
        (fleet.replicas[failed].partition.began_at().unwrap_or_else(Instant::now), fleet.other(failed));
    let labels = json!({"fault": fault});
    let deployment = json!({"metadata": {"name": fault}, "spec": {
        "replicas": 0,
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "main", "image": IMAGE}]}},
    }});
    until(&format!("a failover after the {fault}"), MAX_FAILOVER_TIME, || {
        tenant.try_create(survivor, "/apis/apps/v1/namespaces/default/deployments", &deployment);
        let path = format!("/apis/apps/v1/namespaces/default/replicasets?labelSelector=fault%3D{fault}");
        Ok(tenant.try_get(survivor, &path).is_some_and(|list| list["items"][0].is_object()))
    })?;
    println!("failover after the {fault}: {:.1?}", started.elapsed());
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn three_replicas_on_etcd_survive_failures() -> Result<()> {
        let mut etcd = Etcd::start(3)?;
        let fleet =
            Fleet::start(Mode::ChildProcess, 3, &etcd.addresses(), |proxies| etcd.url_for(proxies, "replicas"), &[])?;
        survive_failures(fleet, || etcd.restart_member(0))
    }

    #[test]
    fn two_replicas_on_postgresql_survive_failures() -> Result<()> {
        let mut postgres = Postgres::start()?;
        let fleet = Fleet::start(
            Mode::ChildProcess,
            2,
            &[postgres.address()],
            |proxies| postgres.url_for(proxies, "replicas"),
            &[],
        )?;
        survive_failures(fleet, || postgres.restart())
    }
}
