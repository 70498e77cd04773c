//! Keeps a gateway or a bidder from running other people's VMs without confinement.

use crate::arguments::ServeOptions;
use crate::arguments::bidder::BidderOptions;
use anyhow::{Context, Result, bail};
use microvm::Confinement;

/// Fails if the server has a gateway and local nodes, and cannot confine them.
pub(super) fn check_server(options: &ServeOptions) -> Result<()> {
    let runs_others_vms = options.gateway.gateway_listen.is_some() && options.renting.max_local_nodes > 0;
    if !runs_others_vms || options.allow_unconfined_vms {
        return Ok(());
    }
    require_confinement("gateway", "\n  - pass --max-local-nodes 0, so that this host runs no VMs")
}

/// Fails if the bidder cannot confine its VMs.
pub(super) fn check_bidder(options: &BidderOptions) -> Result<()> {
    if options.allow_unconfined_vms { Ok(()) } else { require_confinement("bidder", "") }
}

fn require_confinement(role: &str, further_fixes: &str) -> Result<()> {
    let confinement = Confinement::probe().context("cannot check whether VMs can be confined")?;
    let Confinement::Unconfined { cause, fix } = confinement else { return Ok(()) };
    bail!(
        "this {role} would run other people's VMs unconfined, because {cause}. A guest that exploits QEMU could then \
         read the server's keys. Do one of the following:\n  - {fix}\n  - run the server as root, with the privilege to \
         create namespaces (`install {role} --user root`){further_fixes}\n  - pass --allow-unconfined-vms, if you \
         trust every user"
    )
}
