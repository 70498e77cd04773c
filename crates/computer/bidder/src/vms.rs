//! Decides which requested VMs this host can run, and starts and destroys them.
//!
//! A renter (requester) wants each VM as a node of its cluster. The request's `user_data` is a cloud-config that sets
//! up such a node. This host (the *bidder*) never executes it. The host extracts the node's settings, and boots its own
//! image with them.
//!
//! The settings include a *ticket*, the peer-to-peer (iroh) address of the renter's server (the *gateway*). A ticket
//! consists of a public key and a list of relay servers.

use crate::guests::Guests;
use crate::{HostCheck, unavailable};
use async_trait::async_trait;
use compute_api::{MachineId, NodeProvider, NodeRequest, ProvisionOptions, Secret};
use links::{RelayUrl, Ticket};
use market::VmHost;
use market_protocol::bidder::Bid;
use market_protocol::records::Vm;
use market_protocol::{ErrorKind, Result};
use node_api::{GuestBoot, JoinSecret, LinkBoot, cloud_config};
use serde_json::json;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The VMs of this host.
pub(crate) struct Vms {
    pub(crate) provider: Arc<dyn NodeProvider>,
    pub(crate) check_host: HostCheck,
    pub(crate) guests: Guests,
    /// The URL at which VMs call the bidder.
    pub(crate) guest_url: String,
    /// The operator's iroh relays. VMs may connect to them even at private addresses.
    pub(crate) relays: Vec<RelayUrl>,
}

#[async_trait]
impl VmHost for Vms {
    fn check(&self, vm: &Vm) -> Result<(), String> {
        parse_request(vm, &self.relays)?;
        (self.check_host)(vm.resources().map_err(|error| error.to_string())?)
    }

    async fn start(&self, id: &str, bid: &Bid) -> Result<()> {
        let start_failed = |error: String| {
            tracing::warn!(vm = id, error, "cannot start a VM");
            ErrorKind::Unservable.error(error)
        };
        let link = parse_request(&bid.vm, &self.relays).map_err(start_failed)?;
        let contract = bid.contract.as_ref().ok_or_else(|| start_failed("the bid has not been accepted".into()))?;
        let guest = self.guests.register(id, bid.reference.uri.rkey.as_str(), &contract.accept).await?;
        let boot = GuestBoot {
            link,
            control_plane: self.guest_url.clone(),
            role: guest.role,
            accept_uri: contract.accept.uri.to_string(),
            accept_cid: contract.accept.cid.clone(),
            relays: self.relays.iter().map(ToString::to_string).collect(),
        };
        let request = NodeRequest {
            id: MachineId(id.into()),
            // A provider connects the VMs of one cluster to each other, so each rented VM gets its own cluster ID.
            cluster: id.into(),
            node_name: id.into(),
            cpus: bid.resources.cpus,
            memory_mib: bid.resources.memory_mib,
            boot_config: json!(boot).to_string(),
            join_secret: Secret::new(json!(JoinSecret { token: guest.bind_secret.expose().into() }).to_string()),
        };
        let mut options = ProvisionOptions::default();
        options.disk_mib = Some(bid.resources.disk_mib);
        // A failure is not retried, so that the requester can rent from another host without delay.
        self.provider.provision_with(&request, &options).await.map_err(|error| start_failed(error.to_string()))?;
        tracing::info!(vm = id, requester = %bid.rfp.uri.repo, request.cpus, request.memory_mib, "started a VM");
        Ok(())
    }

    async fn destroy(&self, id: &str) -> Result<()> {
        self.provider.release(&MachineId(id.into())).await.map_err(unavailable)?;
        self.guests.remove(id).await?;
        tracing::info!(vm = id, "destroyed a VM");
        Ok(())
    }
}

/// Extracts the node's settings from a request, or explains why this bidder cannot serve it.
fn parse_request(vm: &Vm, allowed_relays: &[RelayUrl]) -> Result<LinkBoot, String> {
    if vm.image.is_some() {
        return Err("this bidder does not run custom images".into());
    }
    if vm.location.as_ref().is_some_and(|location| *location != json!({})) {
        return Err("this bidder does not guarantee a location".into());
    }
    let link = cloud_config::recognise(&vm.user_data).ok_or_else(|| {
        format!("this bidder runs only socialweb-computer nodes with version {} of the user data", LinkBoot::VERSION)
    })?;
    let ticket: Ticket = link.ticket.parse().map_err(|_| "the gateway's ticket is invalid")?;
    if let Some(relay) = ticket.relays().next()
        && ticket.relays().all(|relay| is_private(relay) && !allowed_relays.contains(relay))
    {
        return Err(format!("this bidder's VMs cannot reach the private relay {relay}; use the same --link-relay"));
    }
    Ok(link)
}

/// Detects relays that a VM's egress filter is certain to block. This only avoids useless bids, and enforces nothing.
fn is_private(relay: &RelayUrl) -> bool {
    let host = relay.host_str().unwrap_or_default().trim_end_matches('.');
    matches!(host, "localhost" | "[::1]") || host.parse().is_ok_and(|ip: Ipv4Addr| ip.is_loopback() || ip.is_private())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_request(relay: &RelayUrl) -> Vm {
        let link = LinkBoot {
            version: LinkBoot::VERSION,
            ticket: Ticket::new(links::SecretKey::from_bytes(&[1; 32]).public(), [relay.clone()]).to_string(),
            contract: "node".into(),
            audience: "api://gateway?actx=test".into(),
            agent_url: "https://gateway.test/agent".into(),
            agent_sha256: "0".repeat(64),
            relay_ca_pem: None,
        };
        Vm { user_data: cloud_config::render(&link).unwrap(), ..Vm::default() }
    }

    #[test]
    fn only_unmodified_node_requests_are_served() {
        let vm = node_request(&"https://relay.test".parse().unwrap());
        assert_eq!(parse_request(&vm, &[]).unwrap().contract, "node");
        for (request, expected) in [
            (Vm { image: Some(json!({"url": "https://image.test"})), ..vm.clone() }, "custom images"),
            (Vm { location: Some(json!({"country": "NZ"})), ..vm.clone() }, "location"),
            (Vm { user_data: format!("{}packages: [git]\n", vm.user_data), ..vm.clone() }, "runs only"),
        ] {
            assert!(parse_request(&request, &[]).unwrap_err().contains(expected), "{expected}");
        }
    }

    #[test]
    fn a_private_relay_must_be_one_of_the_operators() {
        let relay: RelayUrl = "http://127.0.0.1:3340".parse().unwrap();
        let vm = node_request(&relay);
        assert!(parse_request(&vm, &[]).unwrap_err().contains("cannot reach the private relay"));
        assert_eq!(parse_request(&vm, &[relay]).unwrap().contract, "node");
    }
}
