//! An application on rented nodes survives the failure of the replica that runs its contracts and serves its disks.

mod deployment;
mod outages;
mod releases;
mod rows;
mod strangers;

use super::MAX_FAILOVER_TIME;
use super::load::Load;
use anyhow::{Context, Result, ensure};
use deployment::{Deployment, Owner, Tenant};
use e2e::hosts::with_hub;
use e2e::ingress::Site;
use e2e::{IMAGE, Kubectl, Machine, WAIT_TIMEOUT, until};
use rows::Rows;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Instant;

const CLUSTER: &str = "rows";
const REQUEST_COLLECTION: &str = "com.publicdomainrelay.temp.compute.vm";
const INGRESS: &str = "
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
    - http:
        paths: [{path: /cgi-bin, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]
";

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    /// The process keeps its file locks and its connections.
    Freeze,
    /// The host reaches neither the store, the other replica, the link relay nor the accounts' server.
    Partition,
}

/// A cluster whose application and API are under load.
struct Scenario<'a> {
    deployment: &'a Deployment,
    tenant: Tenant,
    kubectl: Kubectl,
    rows: Arc<Rows>,
    load: Load,
    /// The result of [`Self::inventory`] before the first fault.
    inventory: Value,
}

impl<'a> Scenario<'a> {
    /// `install` creates an application with the label `app: web`, whose Pod `db-0` has the volume.
    fn start(deployment: &'a Deployment, owner: Owner, install: impl FnOnce(&Kubectl) -> Result<()>) -> Result<Self> {
        let (tenant, gateway) = (deployment.sign_in_tenant(owner)?, &deployment.market.gateway);
        let (kubectl, _) = gateway.cluster(&tenant.session, CLUSTER)?;
        install(&kubectl)?;
        kubectl.apply(INGRESS)?;
        let cluster = gateway.call(&tenant.session, "getCluster", &json!({"name": CLUSTER}))?;
        let rows = Rows::start(Site::of_cluster(&cluster["cluster"])?);
        rows.wait_for_new_row(3 * WAIT_TIMEOUT).with_context(|| kubectl.output(&["events"]).unwrap_or_default())?;
        kubectl.wait(&["pods", "--all"], "--for=condition=Ready")?;
        let load = Load::start(deployment.clients(&kubectl)?);
        let mut scenario = Self { deployment, tenant, kubectl, rows, load, inventory: Value::Null };
        scenario.inventory = scenario.inventory()?;
        Ok(scenario)
    }

    /// Identifies the containers, the nodes, the VMs and the published requests for VMs.
    fn inventory(&self) -> Result<Value> {
        let fields = "--output=jsonpath={.items[*].metadata.uid} {.items[*].status.containerStatuses[*].state}";
        Ok(json!({
            "nodes and containers": self.kubectl.output(&["get", "nodes,pods", fields])?,
            "VMs": self.deployment.market.machines()?.iter().map(Machine::id).collect::<Vec<_>>(),
            "requests": self.tenant.account.records(REQUEST_COLLECTION)?,
        }))
    }

    fn owner(&self) -> Result<usize> {
        self.deployment.owner_of(&self.tenant)
    }

    /// Injects a fault, waits for the application, repairs the fault, and waits until the shards have moved back.
    fn survive(&self, fault: Fault, failed: usize) -> Result<()> {
        let (replica, host) = (self.deployment.replicas()[failed], &self.deployment.hosts[failed]);
        self.deployment.direct_clients_to(1 - failed);
        self.rows.wait_for_new_row(WAIT_TIMEOUT)?;
        match fault {
            Fault::Kill => replica.crash(),
            Fault::Freeze => super::fleet::signal(replica, Signal::STOP)?,
            Fault::Partition => host.disconnect()?,
        }
        let started = Instant::now();
        self.rows.wait_for_new_row(MAX_FAILOVER_TIME).with_context(|| format!("no failover after {fault:?}"))?;
        println!("{fault:?}: a row was stored through the Ingress after {:.1?}", started.elapsed());
        self.load.wait_for_progress()?;

        match fault {
            Fault::Kill => replica.start()?,
            Fault::Freeze => super::fleet::signal(replica, Signal::CONT)?,
            Fault::Partition => host.reconnect()?,
        }
        self.owner()?;
        self.rows.wait_for_new_row(MAX_FAILOVER_TIME).with_context(|| format!("no recovery from {fault:?}"))?;
        self.load.wait_for_progress()?;
        let inventory = self.inventory()?;
        ensure!(inventory == self.inventory, "{fault:?} changed {:#} to {inventory:#}", self.inventory);
        Ok(())
    }

    /// Checks that nothing was lost, deletes the cluster, and checks that nothing is left.
    fn finish(self) -> Result<()> {
        self.load.verify()?;
        // A new Pod mounts the volume again, so it reads the server's file and not the node's cache.
        self.kubectl.run_ok(&["delete", "pod/db-0"])?;
        self.rows.verify()?;
        let market = &self.deployment.market;
        market.gateway.call(&self.tenant.session, "deleteCluster", &json!({"name": CLUSTER}))?;
        market.wait_for_no_machines()?;
        until("the end of all contracts", WAIT_TIMEOUT, || {
            Ok(market.gateway.env.root_kubectl().names(&["computecontracts"])?.is_empty())
        })?;
        let requests = self.tenant.account.records(REQUEST_COLLECTION)?;
        ensure!(requests.is_empty(), "a request for a VM is still published: {requests:?}");
        Ok(())
    }
}

mod extended {
    use super::*;
    use crate::database::GUESTBOOK_MANIFEST;
    use e2e::{DebianImage, Registry};
    use std::time::Duration;

    const IMAGES: [DebianImage; 2] = [DebianImage::POSTGRES, DebianImage::WEB];
    /// Two such containers do not fit on one node, so each bidder runs one.
    const LARGE_REQUEST: &str = "          resources: {requests: {cpu: 600m}}\n          envFrom:";

    fn database_survives_all_faults(owner: Owner) -> Result<()> {
        let cache_dir = &DebianImage::cache_dir()?;
        // The hub cannot reach the package mirror.
        IMAGES.iter().try_for_each(|image| image.build_layer(cache_dir).map(drop))?;
        with_hub(|hub| {
            let registry = Registry::start()?;
            IMAGES.iter().try_for_each(|image| image.push(&registry, cache_dir).map(drop))?;
            let deployment = Deployment::start(hub, 2, &[&registry.serve_flag()])?;
            let (_, registry_port) = registry.address().rsplit_once(':').context("the registry has no port")?;
            let _registry_proxies = deployment.expose_hub_port(registry_port.parse()?)?;
            let scenario = Scenario::start(&deployment, owner, |kubectl| {
                registry.create_secret(kubectl, "registry")?;
                let manifest = GUESTBOOK_MANIFEST.replace("REGISTRY", registry.address());
                kubectl.apply(&manifest.replace("          envFrom:", LARGE_REQUEST))?;
                kubectl.apply(include_str!("../manifests/rows-in-postgresql.yaml"))
            })?;
            for bidder in &deployment.market.bidders {
                ensure!(bidder.machines()?.len() == 1, "{} does not run one node", bidder.account.handle);
            }
            for fault in [Fault::Kill, Fault::Freeze, Fault::Partition] {
                scenario.survive(fault, scenario.owner()?)?;
            }
            if owner == Owner::Follower {
                // The owner becomes the leader, and then hands the shard to the restarted replica.
                scenario.survive(Fault::Kill, 1 - scenario.owner()?)?;
            }
            scenario.finish()?;
            deployment.teardown()
        })
    }

    #[test]
    fn postgresql_on_rented_nodes_survives_the_failures_of_the_leader() -> Result<()> {
        database_survives_all_faults(Owner::Leader)
    }

    #[test]
    fn postgresql_on_rented_nodes_survives_the_failures_of_a_follower() -> Result<()> {
        database_survives_all_faults(Owner::Follower)
    }

    #[test]
    fn an_owner_that_the_leader_cannot_reach_keeps_its_nodes() -> Result<()> {
        /// Exceeds the grace period, and the 35 s that a node gets in addition to reconnect.
        const PARTITION_TIME: Duration = Duration::from_secs(70);
        with_hub(|hub| {
            let deployment = Deployment::start(hub, 1, &["--market-grace-period=10s"])?;
            let manifest = include_str!("../manifests/rows-in-file.yaml").replace("IMAGE", IMAGE);
            let scenario = Scenario::start(&deployment, Owner::Follower, |kubectl| kubectl.apply(&manifest))?;
            let owner_index = scenario.owner()?;
            let (owner, leader) = (&deployment.hosts[owner_index], &deployment.hosts[1 - owner_index]);
            deployment.direct_clients_to(owner_index);
            owner.block(leader)?;
            std::thread::sleep(PARTITION_TIME);
            scenario.rows.wait_for_new_row(WAIT_TIMEOUT)?;
            owner.unblock(leader)?;
            scenario.load.wait_for_progress()?;
            assert_eq!(scenario.inventory()?, scenario.inventory);
            scenario.finish()?;
            deployment.teardown()
        })
    }
}

mod long {
    use super::*;

    #[test]
    fn a_rented_node_and_its_volume_survive_a_frozen_owner() -> Result<()> {
        with_hub(|hub| {
            let deployment = Deployment::start(hub, 1, &[])?;
            let manifest = include_str!("../manifests/rows-in-file.yaml").replace("IMAGE", IMAGE);
            let scenario = Scenario::start(&deployment, Owner::Follower, |kubectl| kubectl.apply(&manifest))?;
            scenario.survive(Fault::Freeze, scenario.owner()?)?;
            scenario.finish()?;
            deployment.teardown()
        })
    }
}
