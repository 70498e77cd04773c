//! The TUN interface and routes that connect the kernel to the Pod mesh, the encrypted network between hosts.

use crate::boot::modules::Modules;
use crate::link::NodeLink;
use crate::net::link::{self as netlink, Links};
use links::mesh::{Ipv4Net, MTU, Mesh, Peers};
use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;

const NAME: &str = "mesh0";

/// The mesh's network interface, which exists until the agent exits.
pub(super) struct Interface {
    mesh: Arc<Mesh>,
    /// The runtime of the node's encrypted connections to other hosts (`NodeLink`). Packets are read and sent there,
    /// without switching threads.
    runtime: Handle,
    netlink: Links,
    index: u32,
    routes: BTreeSet<Ipv4Net>,
}

impl Interface {
    /// Creates the interface without routes. Blocks.
    pub(super) fn create(link: &NodeLink, pod_cidr: Ipv4Net) -> io::Result<Self> {
        Modules::system().load("tun")?;
        let _runtime_context = link.runtime.enter();
        // The replacement is `unsafe`. This constructor is sound for a descriptor that it owns.
        #[allow(deprecated)]
        let device = Arc::new(AsyncFd::with_interest(os_linux::tun::open(NAME)?, Interest::READABLE)?);
        let (mut netlink, index) = (Links::open()?, netlink::index(NAME)?);
        // The node's own packets get this source address. Peers accept only addresses in its Pod CIDR.
        netlink.add_address(index, pod_cidr.hosts().next().unwrap_or(pod_cidr.addr()), 32)?;
        netlink.bring_up(NAME)?;

        let writer = Arc::clone(&device);
        let mesh = Arc::new(Mesh::new(link.endpoint.clone(), pod_cidr, move |packet| {
            // A failed write is ordinary packet loss.
            let _ = rustix::io::write(&writer, packet);
        }));
        runtime::spawn(forward_outgoing(device, Arc::clone(&mesh)));
        Ok(Self { mesh, runtime: link.runtime.clone(), netlink, index, routes: BTreeSet::new() })
    }

    /// Replaces the peers and the routes to their Pods. These routes are more specific than that of the cluster CIDR.
    pub(super) fn set_peers(&mut self, peers: Peers) -> io::Result<()> {
        let desired: BTreeSet<_> = peers.keys().copied().collect();
        let _runtime_context = self.runtime.enter();
        self.mesh.set_peers(peers);
        for added in &desired - &self.routes {
            self.netlink.add_link_route(self.index, added)?;
            self.routes.insert(added);
        }
        for removed in &self.routes - &desired {
            self.routes.remove(&removed);
            self.netlink.remove_link_route(self.index, removed)?;
        }
        Ok(())
    }
}

async fn forward_outgoing(device: Arc<AsyncFd<OwnedFd>>, mesh: Arc<Mesh>) {
    let mut packet = [0; MTU];
    loop {
        match device.async_io(Interest::READABLE, |device| Ok(rustix::io::read(device, &mut packet)?)).await {
            Ok(length) => mesh.send(&packet[..length]),
            Err(error) => return tracing::error!(%error, "cannot read from {NAME}"),
        }
        // A busy Pod must not starve the network disks and the API connection, which share this thread.
        tokio::task::coop::consume_budget().await;
    }
}
