//! Decides which requested VMs this host can run, and starts and destroys them.
//!
//! If the user data is exactly that of a node, the bidder does not execute it. It extracts the node's settings, and
//! starts its own node image with them, which is much faster than a boot. Any other user data is passed to cloud-init
//! in a plain VM, together with the bidder's additions.

use crate::guest_api::EVENTS_AUDIENCE_PREFIX;
use crate::guests::{Guest, Guests};
use crate::images::{ImageCache, ImageError, Source};
use crate::user_data::{self, Additions, PublicIssuer, UserData};
use crate::{GeneralVms, HostCheck, Options, VmKind, unavailable};
use async_trait::async_trait;
use compute_api::vm_image::ImageFiles;
use compute_api::{
    MachineId, MachineState, NodeProvider, NodeRequest, ProvisionOptions, Secret, VmEndReason, VmRequest, VmState,
};
use links::{RelayUrl, Ticket};
use market::VmHost;
use market_protocol::bidder::guest::BidderConfig;
use market_protocol::bidder::{Bid, HostRefusal};
use market_protocol::records::{Resources, TerminationReason, Vm};
use market_protocol::{ErrorKind, Result};
use node_api::{Architecture, GuestBoot, JoinSecret, LinkBoot, cloud_config};
use serde_json::json;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use transport::drain::Drain;

/// How long a released plain VM may take to shut down. The protocol fixes it.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(100);

/// The VMs of this host.
pub(crate) struct Vms {
    pub(crate) provider: Arc<dyn NodeProvider>,
    pub(crate) check_host: HostCheck,
    pub(crate) plain_vms: Option<GeneralVms>,
    pub(crate) images: Option<Arc<ImageCache>>,
    pub(crate) tools: crate::GuestTools,
    /// The IDs of the VMs whose contracts are ending. Their downloads are cancelled.
    pub(crate) terminating: watch::Sender<BTreeSet<String>>,
    pub(crate) guests: Guests,
    /// The URL at which VMs call the bidder.
    pub(crate) guest_url: String,
    /// The operator's link relays. VMs may connect to them even at private addresses.
    pub(crate) link_relays: Vec<RelayUrl>,
    pub(crate) relay_ca_pem: Option<String>,
    /// The pkarr server at which VMs resolve tickets that hold only a key.
    pub(crate) link_discovery: Option<atproto::Url>,
    pub(crate) issuer: PublicIssuer,
    pub(crate) drain: Drain,
}

const NO_LINK_DISCOVERY: &str = "the node finds its cluster through link discovery, which this bidder lacks; its \
                                 operator can enable discovery (CLI: set --link-discovery or --market-preset)";

/// The software that a request asks for.
#[derive(Debug)]
enum Workload {
    Node(LinkBoot),
    Plain(UserData),
}

#[async_trait]
impl VmHost for Vms {
    fn check(&self, vm: &Vm) -> Result<(), HostRefusal> {
        let size = self.check_workload(vm).map_err(HostRefusal::Declined)?;
        let Some((images, source)) = self.requested_image(vm).map_err(HostRefusal::Declined)? else { return Ok(()) };
        images.check(&source, size.disk_mib).map_err(|error| match error {
            ImageError::Pending => HostRefusal::Pending,
            refused => HostRefusal::Declined(refused.to_string()),
        })
    }

    async fn start(&self, id: &str, bid: &Bid) -> Result<()> {
        // A failure is not retried, so that the requester can choose another bidder without delay.
        let start_failed = |error: String| {
            tracing::warn!(vm = id, error, "cannot start a VM");
            ErrorKind::Unservable.error(error)
        };
        let workload = parse_request(&bid.vm, &self.link_relays).map_err(start_failed)?;
        let contract = bid.contract.as_ref().ok_or_else(|| start_failed("the bid has not been accepted".into()))?;
        let image = self.acquire_image(id, bid).await.map_err(|error| {
            tracing::warn!(vm = id, error, "cannot obtain the image of a VM");
            ErrorKind::InvalidRequest.error(error)
        })?;
        // A download can be repeated, so the drain does not wait for it. A partly started VM would be lost.
        if self.is_draining() {
            // The action stays in the bid's outbox. After an error, the next process would have to wait for the backoff.
            return std::future::pending().await;
        }
        let _hold = self.drain.request();
        let guest = self.guests.register(id, bid.reference.uri.rkey.as_str(), &contract.accept).await?;
        let started = match workload {
            Workload::Node(link) => self.start_node(bid, guest, link).await,
            Workload::Plain(user_data) => self.start_plain_vm(bid, guest, user_data, image).await,
        };
        started.map_err(start_failed)?;
        let requester = &bid.rfp.uri.repo;
        let size = bid.resources;
        tracing::info!(vm = id, %requester, size.cpus, size.memory_mib, "started a VM");
        Ok(())
    }

    async fn destroy(&self, id: &str) -> Result<()> {
        self.stop(id, Duration::ZERO).await
    }

    async fn release(&self, id: &str, bid: &Bid) -> Result<()> {
        // A guest that has not registered its key is still booting, so it has no work to finish.
        let has_booted = self.guests.find(|guest| guest.vm_id == id && guest.host_key.is_some()).await.is_some();
        let is_graceful = has_booted && VmKind::of(&bid.vm) == VmKind::General;
        self.stop(id, if is_graceful { STOP_GRACE_PERIOD } else { Duration::ZERO }).await
    }

    fn is_draining(&self) -> bool {
        self.drain.is_withdrawn()
    }
}

impl Vms {
    /// Opens the cache that `options` configure, if any. It downloads through the resolver's address guard.
    pub(crate) async fn open_image_cache(
        options: &Options,
        resolver: &atproto::Resolver,
    ) -> Result<Option<Arc<ImageCache>>> {
        let (Some(options), http) = (options.image_cache.clone(), resolver.http().clone()) else { return Ok(None) };
        let cache = runtime::spawn_blocking(move || ImageCache::open(options, http)).await.map_err(unavailable)?;
        let cache = cache.map_err(|error| unavailable(format!("cannot open the cache of guest images: {error}")))?;
        Ok(Some(Arc::new(cache)))
    }

    /// Protects the image of a VM that an earlier run has started.
    pub(crate) fn claim_image(&self, id: &str, vm: &Vm) {
        if let (Some(images), Ok(Some(source))) = (&self.images, Source::of(vm)) {
            images.claim(id, &source);
        }
    }

    /// Checks everything about a VM but its image, and returns its size.
    fn check_workload(&self, vm: &Vm) -> Result<Resources, String> {
        let check_host = match parse_request(vm, &self.link_relays)? {
            Workload::Node(_) => &self.check_host,
            // The guest agent of a plain VM is this program.
            Workload::Plain(_) if self.provider.architectures()[0] != Architecture::NATIVE => {
                return Err("this bidder emulates its VMs' architecture, so it runs only nodes".into());
            }
            Workload::Plain(user_data) => {
                user_data.downloads(&self.tools).map_err(|error| error.to_string())?;
                let check_host = &self.plain_vms()?.check_host;
                user_data.check_issuer(&self.issuer)?;
                if user_data.needs_link_discovery() && self.link_discovery.is_none() {
                    return Err(NO_LINK_DISCOVERY.into());
                }
                check_host
            }
        };
        let size = vm.resources().map_err(|error| error.to_string())?;
        check_host(size)?;
        Ok(size)
    }

    /// Returns the image that a request names, and the cache for it.
    fn requested_image(&self, vm: &Vm) -> Result<Option<(&Arc<ImageCache>, Source)>, String> {
        let Some(source) = Source::of(vm).map_err(|error| error.to_string())? else { return Ok(None) };
        let can_boot = self.plain_vms()?.provider.boots_other_images();
        let images = self.images.as_ref().filter(|_| can_boot).ok_or("this bidder does not run custom images")?;
        Ok(Some((images, source)))
    }

    /// Downloads the image that a bid's request names, unless it is cached.
    async fn acquire_image(&self, id: &str, bid: &Bid) -> Result<Option<ImageFiles>, String> {
        let Some((images, source)) = self.requested_image(&bid.vm)? else { return Ok(None) };
        // A VM is destroyed only after its start has returned.
        let mut terminating = self.terminating.subscribe();
        let ended = async { drop(terminating.wait_for(|ids| ids.contains(id)).await) };
        tokio::select! {
            files = images.acquire(id, &source, bid.resources.disk_mib) => files.map(Some).map_err(|error| error.to_string()),
            () = ended => Err("the contract ended during the download".into()),
        }
    }

    /// Returns why a VM has ended, as the protocol's reason and as a message. Returns `None` if it may be running.
    pub(crate) async fn find_exit(&self, id: &str) -> Option<(TerminationReason, String)> {
        let id = MachineId(id.into());
        if let Some(plain_vms) = &self.plain_vms {
            match plain_vms.provider.observe_vm(&id).await {
                VmState::Ended { reason, message } => return Some((termination_reason(reason), message)),
                VmState::Running | VmState::Unknown { .. } => return None,
                VmState::NotFound => {}
            }
        }
        let MachineState::Lost { reason } = self.provider.observe(&id).await else { return None };
        Some((TerminationReason::VmmExited, reason))
    }

    /// Lists the VMs of both kinds, including those that have exited. The list may be incomplete.
    pub(crate) async fn list(&self) -> Result<BTreeSet<MachineId>> {
        let mut ids = self.provider.list().await.map_err(unavailable)?;
        if let Some(plain_vms) = &self.plain_vms {
            match plain_vms.provider.list_vms().await {
                Ok(plain_ids) => ids.extend(plain_ids),
                Err(error) => tracing::warn!(error, "cannot list the plain VMs"),
            }
        }
        Ok(ids.into_iter().collect())
    }

    fn plain_vms(&self) -> Result<&GeneralVms, String> {
        self.plain_vms.as_ref().ok_or_else(|| {
            let version = LinkBoot::VERSION;
            format!("this bidder runs only socialweb-computer nodes with version {version} of the user data")
        })
    }

    fn relay_urls(&self) -> Vec<String> {
        self.link_relays.iter().map(ToString::to_string).collect()
    }

    async fn start_node(&self, bid: &Bid, guest: Guest, link: LinkBoot) -> Result<(), String> {
        let boot = GuestBoot {
            link,
            control_plane: self.guest_url.clone(),
            role: guest.role,
            accept_uri: guest.accept.uri.to_string(),
            accept_cid: guest.accept.cid,
            relays: self.relay_urls(),
        };
        let request = NodeRequest {
            id: MachineId(guest.vm_id.clone()),
            // A provider connects the VMs of one cluster to each other, so each rented VM gets its own cluster ID.
            cluster: guest.vm_id.clone(),
            node_name: guest.vm_id,
            cpus: bid.resources.cpus,
            memory_mib: bid.resources.memory_mib,
            boot_config: json!(boot).to_string(),
            join_secret: Secret::new(json!(JoinSecret { token: guest.bind_secret.expose().into() }).to_string()),
        };
        let options = ProvisionOptions { disk_mib: Some(bid.resources.disk_mib), ..ProvisionOptions::default() };
        self.provider.provision(&request, &options).await.map(drop).map_err(|error| error.to_string())
    }

    async fn start_plain_vm(
        &self,
        bid: &Bid,
        guest: Guest,
        user_data: UserData,
        image: Option<ImageFiles>,
    ) -> Result<(), String> {
        let config = BidderConfig {
            base: self.guest_url.clone(),
            audience: format!("{EVENTS_AUDIENCE_PREFIX}{}", guest.role),
            role: guest.role,
            tools: user_data.downloads(&self.tools).map_err(|error| error.to_string())?,
            link_relays: self.relay_urls(),
            link_relay_ca_pem: self.relay_ca_pem.clone(),
            link_discovery: self.link_discovery.clone(),
            ..BidderConfig::default()
        };
        let additions = Additions {
            config,
            bind_secret: &guest.bind_secret,
            rfp: &bid.rfp,
            bid: &bid.reference,
            accept: &guest.accept,
            identity: &bid.config,
            vm: bid.vm_record(),
        };
        let user_data = Secret::new(user_data.render(&additions).map_err(|error| error.to_string())?);
        let mut request = VmRequest::new(MachineId(guest.vm_id), user_data::hostname(&bid.vm.role), user_data);
        let size = bid.resources;
        request.cpus = size.cpus;
        request.memory_mib = size.memory_mib;
        request.disk_mib = size.disk_mib;
        request.image = image;
        request.allowed_urls = self.relay_urls();
        request.allowed_urls.push(self.guest_url.clone());
        self.plain_vms()?.provider.start_vm(&request).await.map_err(|error| error.to_string())
    }

    /// Gives a VM `grace_period` to shut down, and destroys it.
    async fn stop(&self, id: &str, grace_period: Duration) -> Result<()> {
        let machine = MachineId(id.into());
        if let Some(GeneralVms { provider, .. }) = &self.plain_vms {
            provider.stop_vm(&machine, grace_period).await.map_err(unavailable)?;
        }
        self.provider.release(&machine).await.map_err(unavailable)?;
        self.guests.remove(id).await?;
        if let Some(images) = &self.images {
            images.release(id);
        }
        tracing::info!(vm = id, "destroyed a VM");
        Ok(())
    }
}

fn termination_reason(reason: VmEndReason) -> TerminationReason {
    match reason {
        VmEndReason::GuestPowerOff => TerminationReason::GuestPoweroff,
        VmEndReason::VmmExited => TerminationReason::VmmExited,
        VmEndReason::OutOfMemory => TerminationReason::Oom,
        VmEndReason::HostReboot => TerminationReason::HostReboot,
    }
}

/// Returns the settings of the node that a request asks for, or `None` if it is for a plain VM.
pub(crate) fn node_settings(vm: &Vm) -> Option<LinkBoot> {
    cloud_config::recognise(&vm.user_data, vm.architecture()?)
}

/// Determines the workload of a request, or explains why this bidder cannot serve it.
fn parse_request(vm: &Vm, allowed_relays: &[RelayUrl]) -> Result<Workload, String> {
    if vm.location.as_ref().is_some_and(|location| *location != json!({})) {
        return Err("this bidder does not guarantee a location".into());
    }
    let Some(link) = node_settings(vm) else { return UserData::parse(vm).map(Workload::Plain) };
    if vm.image.is_some() {
        return Err("this bidder does not run nodes on custom images".into());
    }
    let ticket: Ticket = link.ticket.parse().map_err(|_| "the gateway's ticket is invalid")?;
    if let Some(relay) = ticket.relays().next()
        && ticket.relays().all(|relay| is_private(relay) && !allowed_relays.contains(relay))
    {
        return Err(format!(
            "this bidder's VMs cannot reach the private link relay {relay}; use the same relay as the bidder (CLI: \
             --link-relay)"
        ));
    }
    Ok(Workload::Node(link))
}

/// Detects link relays that a VM's egress filter is certain to block. This only avoids useless bids, and enforces
/// nothing.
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
        Vm { user_data: cloud_config::render(&link, node_api::Architecture::Amd64).unwrap(), ..Vm::default() }
    }

    #[test]
    fn only_unmodified_node_requests_are_nodes() {
        let vm = node_request(&"https://relay.test".parse().unwrap());
        assert!(matches!(parse_request(&vm, &[]), Ok(Workload::Node(link)) if link.contract == "node"));
        let modified = Vm { user_data: format!("{}packages: [git]\n", vm.user_data), ..vm.clone() };
        assert!(matches!(parse_request(&modified, &[]), Ok(Workload::Plain(_))));
        let user_data = vm.user_data.replace("x86_64", "aarch64");
        let arm64 = Vm { kind: Vm::kind_for(Architecture::Arm64), user_data, ..vm.clone() };
        assert!(matches!(parse_request(&arm64, &[]), Ok(Workload::Node(_))));
        for (request, expected) in [
            (Vm { image: Some(json!({"url": "https://image.test"})), ..vm.clone() }, "custom images"),
            (Vm { location: Some(json!({"country": "NZ"})), ..vm.clone() }, "location"),
            (Vm { user_data: "#!/bin/sh".into(), ..vm.clone() }, "not a valid cloud-config"),
        ] {
            assert!(parse_request(&request, &[]).unwrap_err().contains(expected), "{expected}");
        }
    }

    #[test]
    fn a_private_relay_must_be_one_of_the_operators() {
        let relay: RelayUrl = "http://127.0.0.1:3340".parse().unwrap();
        let vm = node_request(&relay);
        assert!(parse_request(&vm, &[]).unwrap_err().contains("cannot reach the private link relay"));
        assert!(matches!(parse_request(&vm, &[relay]), Ok(Workload::Node(_))));
    }
}
