//! Forwards the connections of the hosted relays to the leader. A relay connects its clients to each other, so it cannot
//! be divided among the replicas.

use crate::listen::{Service, SharedPorts};
use api::account::ROOT;
use runtime::{BoxError, Shutdown, TaskSet};
use server_base::forwarding::spawn_on_follower;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use transport::owners::{self, Owners};
use transport::tcp::{Acceptor, ResettingSocket, Stream, copy_with_resets};

/// This is only a fallback. The relay applies its own limits.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The maximum number of connections that one replica forwards to one relay.
const MAX_CONNECTIONS: usize = 4096;

/// One relay on the shared port at `address`.
#[derive(Clone)]
pub(super) struct SharedRelay {
    pub(super) owners: Arc<dyn Owners>,
    pub(super) ports: SharedPorts,
    pub(super) service: Service,
    pub(super) address: SocketAddr,
}

impl SharedRelay {
    fn name(&self) -> &'static str {
        if self.service == Service::LinkRelay { "link-relay" } else { "ingress-relay" }
    }

    /// Takes the relay's connections on this replica's port, while another replica is the leader.
    pub(super) fn forward_to_leader(self, tasks: &mut TaskSet) {
        let (relay, shutdown) = (self.clone(), tasks.shutdown().clone());
        spawn_on_follower(self.owners.clone(), tasks, self.name(), move || relay.clone().accept(shutdown.clone()));
    }

    async fn accept(self, shutdown: Shutdown) -> Result<(), BoxError> {
        let listener = self.ports.open(self.service, self.address).ok_or("the gateway's port is not shared")?;
        let total = MAX_CONNECTIONS.min(server_base::file_limit::soft_limit() / 32);
        let (per_address, connections) =
            (super::share_of_address(total, total), runtime::KeyedRefs::<IpAddr>::default());
        loop {
            let (client, peer) = listener.acceptor("a forwarded relay").accept().await;
            let key = runtime::address_key(peer.ip());
            let Some(permit) =
                connections.try_acquire(key, |counts| counts.of_key < per_address && counts.total < total)
            else {
                continue;
            };
            let (relay, shutdown) = (self.clone(), shutdown.clone());
            runtime::spawn(async move {
                if let Some(Err(error)) = shutdown.unless_triggered(relay.forward(client, peer.ip())).await {
                    tracing::debug!(%peer, %error, "a forwarded connection of a relay failed");
                }
                drop(permit);
            });
        }
    }

    async fn forward(&self, client: TcpStream, address: IpAddr) -> Result<(), BoxError> {
        let leader = owners::open(&*self.owners, self.name(), ROOT, "", address).await?;
        let leader = leader.ok_or("this replica has become the leader")?;
        Ok(copy_with_resets(ResettingSocket::new(client), leader, IDLE_TIMEOUT).await?)
    }

    /// Passes the connections of the other replicas to the relay. Only the leader calls this.
    pub(super) fn serve(self, tasks: &TaskSet) {
        let (relay, shutdown) = (self.clone(), tasks.shutdown().clone());
        let handler: owners::Handler = Box::new(move |stream, client| {
            let (relay, shutdown) = (relay.clone(), shutdown.clone());
            Box::pin(async move {
                if let Some(Err(error)) = shutdown.unless_triggered(relay.deliver(stream, client)).await {
                    tracing::debug!(%client, %error, "a forwarded connection of a relay failed");
                }
            })
        });
        self.owners.serve(self.name(), tasks, handler);
    }

    async fn deliver(&self, mut stream: Box<dyn Stream>, client: IpAddr) -> io::Result<()> {
        owners::accept(&*self.owners, &mut stream).await?;
        let (near, far) = socket_pair().await?;
        self.ports.deliver(self.service, self.address, (far, SocketAddr::new(client, 0))).await?;
        copy_with_resets(stream, ResettingSocket::new(near), IDLE_TIMEOUT).await
    }
}

/// Returns the two ends of a connection on loopback, because a relay accepts only TCP sockets.
async fn socket_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let near = TcpStream::connect(listener.local_addr()?).await?;
    near.set_nodelay(true)?;
    let (far, peer) = Acceptor::new(&listener, "a forwarded relay").accept().await;
    if peer != near.local_addr()? {
        return Err(io::Error::other("another process has connected to a port of the relay"));
    }
    Ok((near, far))
}
