//! The link relay and the ingress relay that run in the server's process, on the gateway's port.

mod certificates;
mod owners;
mod replicas;
mod vm_hosts;

use self::certificates::RelayCertificates;
use self::owners::SubscriberOwners;
use self::replicas::SharedRelay;
use self::vm_hosts::VmHosts;
use crate::components::Core;
use crate::link::Link;
use crate::listen::Service;
use anyhow::{Context, Result};
use links::relay::{HostedOptions, HostedRelay};
use rental::Rentals;
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use server_base::findings::Finding;
use std::sync::Arc;
use std::time::Duration;
use transport::certificates::{CertificateSource, Holder};
use transport::tcp::Listener;

const CHECK: &str = "relays";
/// How long the check waits for a certificate that is being ordered.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_INGRESS_RELAY_CONNECTIONS_PER_ADDRESS: usize = 256;

/// Lets the leader's relays serve the clients that reach this replica, and the VMs of its `rentals`.
pub(super) fn start_forwarding(core: &Core, rentals: Option<Rentals>, tasks: &mut TaskSet) {
    for relay in shared_relays(core) {
        relay.forward_to_leader(tasks);
    }
    if core.config.relays.ingress.is_some()
        && let Some(rentals) = rentals
    {
        vm_hosts::report_to_leader(rentals, &core.peers, tasks);
    }
}

/// Returns no relay if the server has no replicas.
fn shared_relays(core: &Core) -> Vec<SharedRelay> {
    let Some(owners) = core.peers.owners() else { return Vec::new() };
    let gateway = &core.config.gateway;
    let relays = &core.config.relays;
    let link = relays.link.as_ref().map(|_| Service::LinkRelay);
    let ingress = relays.ingress.as_ref().map(|_| Service::IngressRelay);
    let relay =
        |service| SharedRelay { owners: owners.clone(), ports: core.ports.clone(), service, address: gateway.listen };
    link.into_iter().chain(ingress).map(relay).collect()
}

/// Starts the relays on the leader. The ingress relay serves only the admitted bidders, the VMs of `rentals`
/// and those that the other replicas report.
pub(super) fn start(core: &Core, link: Option<&Link>, rentals: Option<Rentals>, tasks: &mut TaskSet) -> Result<()> {
    if let Some(relay) = &core.atproto_relay {
        relay.start(core.storage.store.clone(), tasks);
    }
    let relays = &core.config.relays;
    if relays.hosts().is_empty() {
        return Ok(());
    }
    let open =
        |service| core.ports.open(service, core.config.gateway.listen).context("the gateway's port is not shared");
    let certificates: Arc<dyn CertificateSource> = Arc::new(RelayCertificates::load(core)?);
    let open_files = server_base::file_limit::soft_limit();
    if let Some(host) = relays.link_host() {
        let mut options = HostedOptions::new(host.to_owned(), certificates.clone());
        options.own_endpoints = link.map(|link| link.own_endpoints(core));
        options.admission = link.map(|link| link.admission.clone());
        options.gateway = link.map(|link| link.ticket.id());
        options.max_clients = options.max_clients.min(open_files / 16);
        options.max_clients_per_address = share_of_address(options.max_clients_per_address, options.max_clients);
        // A handshake uses two file descriptors.
        options.max_handshakes = options.max_handshakes.min(open_files / 64);
        spawn_link_relay(HostedRelay::new(options), open(Service::LinkRelay)?, tasks);
    }
    if let Some(url) = relays.ingress.clone() {
        let mut limits = ingress_relay::Limits::default();
        limits.connections = limits.connections.min(open_files / 16);
        limits.connections_per_address =
            share_of_address(MAX_INGRESS_RELAY_CONNECTIONS_PER_ADDRESS, limits.connections);
        // With a lower limit, a few strangers could register enough keys to exclude the VMs.
        limits.subscribers = limits.connections;
        let listener = open(Service::IngressRelay)?;
        let vms = VmHosts::start(rentals, &core.peers, tasks);
        let owners = SubscriberOwners::start(core.storage.store.clone(), url.clone(), vms, tasks);
        let relay = ingress_relay::Server::start_hosted(listener, url, limits, certificates.clone(), owners)?;
        tasks.on_shutdown("ingress relay", async move { relay.shutdown().await });
    }
    for relay in shared_relays(core) {
        relay.serve(tasks);
    }
    let hosts = relays.hosts();
    core.checks.register(CHECK, move || check_certificates(hosts.clone(), certificates.clone()));
    Ok(())
}

/// Lowers the limit of one address, so that it cannot fill a relay whose `total` a low file descriptor limit has reduced.
fn share_of_address(limit: usize, total: usize) -> usize {
    limit.min(total.div_ceil(4))
}

fn spawn_link_relay(relay: HostedRelay, listener: Listener, tasks: &mut TaskSet) {
    let shutdown = tasks.shutdown().clone();
    tasks.spawn("link relay", TaskPolicy::Restart(BackoffOptions::default()), move || {
        let (relay, listener, shutdown) = (relay.clone(), listener.clone(), shutdown.clone());
        async move {
            relay.serve(&listener, &shutdown).await;
            Ok(())
        }
    });
}

async fn check_certificates(hosts: Vec<String>, certificates: Arc<dyn CertificateSource>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for host in hosts {
        let result = tokio::time::timeout(CHECK_TIMEOUT, certificates.certificate(&host, Holder::Operator)).await;
        let reason = match result {
            Ok(Ok(_)) => {
                findings.push(Finding::ok(CHECK, format!("the relay at {host} runs in this server")));
                continue;
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the order has not finished".to_owned(),
        };
        let fix = format!(
            "check that {host} resolves to this host and that port 80 is open, or add it to --gateway-tls-cert"
        );
        findings.push(Finding::error(CHECK, format!("the relay at {host} has no certificate: {reason}"), fix));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_gets_at_most_a_quarter_of_a_relay() {
        assert_eq!([4096, 256, 1].map(|total| share_of_address(256, total)), [256, 64, 1]);
    }
}
