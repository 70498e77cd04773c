//! Checks the machines: no volume has two writers, and no machine lacks a claim.

use crate::deployment::Deployment;
use crate::gateway::{REQUEST_TIMEOUT, with_timeout};
use crate::journal::Journal;
use anyhow::{Result, bail, ensure};
use controller_runtime::Client;
use e2e::gateway::string;
use serde_json::Value;
use simulated_node::{MachineInfo, OpenVolume, Simulator};
use std::collections::{BTreeMap, BTreeSet};

/// Follows the machines of all hosts.
#[derive(Default)]
pub(crate) struct Observer {
    /// The machines that bidders have started. Each is one contract.
    rented: BTreeSet<String>,
    /// The volume and the machine that have opened it last, by cluster and handle.
    last_openers: BTreeMap<(String, String), (OpenVolume, String)>,
}

impl Observer {
    pub(crate) fn contracts(&self) -> u64 {
        self.rented.len() as u64
    }

    /// Fails if a disk has acknowledged a write that began after another machine had opened the volume. A machine that
    /// has lost its access without noticing is no writer.
    pub(crate) fn observe(&mut self, deployment: &Deployment) -> Result<()> {
        for bidder in &deployment.bidders {
            self.rented.extend(bidder.simulator.machines().into_iter().map(|machine| machine.id.0));
        }
        for guests in &deployment.guests {
            self.rented.extend(guests.reconcile()?);
        }
        for simulator in deployment.simulators() {
            let unsupported = simulator.unsupported();
            ensure!(unsupported.is_empty(), "the simulator does not support {unsupported:?}");
        }
        for machine in machines(deployment) {
            for volume in machine.volumes {
                let key = (volume.cluster.clone(), volume.handle.clone());
                match self.last_openers.get(&key) {
                    Some((last, opener)) if last.opened_at > volume.opened_at => {
                        let has_written = volume.last_write_started_at.is_some_and(|time| time > last.opened_at);
                        if has_written && *opener != machine.id.0 {
                            bail!("the machines {opener} and {} both write to {volume:?}", machine.id);
                        }
                    }
                    _ => drop(self.last_openers.insert(key, (volume, machine.id.0.clone()))),
                }
            }
        }
        Ok(())
    }
}

fn machines(deployment: &Deployment) -> Vec<MachineInfo> {
    deployment.simulators().flat_map(Simulator::machines).collect()
}

/// Waits until each machine that exists now is released, or runs for a NodeClaim.
pub(crate) fn wait_for_claims(deployment: &Deployment, journal: &Journal) -> Result<()> {
    let mut unchecked: BTreeSet<_> = machines(deployment).into_iter().map(|machine| machine.id).collect();
    journal.retry("find a claim for each machine", || {
        let claims = list_claims(deployment)?;
        let has_claim = |machine: &MachineInfo| {
            let mut specs = claims.iter().map(|claim| &claim["spec"]);
            specs.any(|spec| {
                spec["logicalCluster"].as_str() == machine.cluster.as_deref()
                    && spec["nodeName"].as_str() == machine.node_name.as_deref()
            })
        };
        let mut unclaimed = machines(deployment);
        unclaimed.retain(|machine| unchecked.contains(&machine.id) && !(machine.is_running && has_claim(machine)));
        unchecked = unclaimed.iter().map(|machine| machine.id.clone()).collect();
        ensure!(unclaimed.is_empty(), "these have none, or have ended and are not released: {unclaimed:?}");
        Ok(())
    })
}

/// Lists the NodeClaims of all accounts.
fn list_claims(deployment: &Deployment) -> Result<Vec<Value>> {
    let list = |client: &Client, path: &str| -> Result<Vec<Value>> {
        let mut list: Value = with_timeout(REQUEST_TIMEOUT, client.get_json(path))?;
        Ok(serde_json::from_value(list["items"].take())?)
    };
    let operator = deployment.replicas[0].operator()?;
    let mut claims = Vec::new();
    for workspace in list(&operator, "/apis/tenancy.kcp.io/v1alpha1/workspaces")? {
        let account = operator.cluster(string(&workspace["spec"]["cluster"])?);
        claims.extend(list(&account, &format!("/apis/{}/nodeclaims", api::API_VERSION))?);
    }
    Ok(claims)
}

/// Waits until all machines are released.
pub(crate) fn wait_for_no_machines(deployment: &Deployment, journal: &Journal) -> Result<()> {
    deployment.cloud.check_no_duplicates()?;
    journal.retry("see that all machines are released", || {
        let remaining = machines(deployment);
        ensure!(remaining.is_empty(), "these remain without a cluster: {remaining:?}");
        for guests in &deployment.guests {
            let vms = guests.reconcile()?;
            ensure!(vms.is_empty(), "these plain VMs remain without a ComputeContract: {vms:?}");
        }
        let vm_count = deployment.cloud.api.vms().len();
        ensure!(vm_count == 0, "{vm_count} cloud VM(s) remain without a cluster");
        Ok(())
    })
}
