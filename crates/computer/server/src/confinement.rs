//! Keeps a gateway or a bidder from running other people's VMs without confinement.

use crate::Config;
use crate::machines::MachineConfig;
use anyhow::{Context, Result, bail};
use microvm::Confinement;

/// Fails if the server has a gateway and local nodes, and cannot confine them.
pub(super) fn check_server(config: &Config) -> Result<()> {
    let runs_others_vms = config.gateway.is_some() && config.max_local_nodes > 0;
    if !runs_others_vms || config.machines.allow_unconfined {
        return Ok(());
    }
    require_confinement("gateway", "\n  - pass --max-local-nodes 0, so that this host runs no VMs")
}

/// Fails if the bidder cannot confine its VMs.
pub(super) fn check_bidder(machines: &MachineConfig) -> Result<()> {
    if machines.allow_unconfined { Ok(()) } else { require_confinement("bidder", "") }
}

fn require_confinement(role: &str, further_fixes: &str) -> Result<()> {
    let confinement = Confinement::probe().context("cannot check whether VMs can be confined")?;
    let Confinement::Unconfined { cause, fix } = confinement else { return Ok(()) };
    bail!(
        "this {role} would run other people's VMs unconfined, because {cause}. A guest that exploits QEMU could then \
         read the server's keys. Do one of the following:\n  - {fix}\n  - run the server as root, with the privilege to \
         create namespaces (`service install {role} --user root`){further_fixes}\n  - pass --allow-unconfined-vms, \
         if you trust every user"
    )
}
