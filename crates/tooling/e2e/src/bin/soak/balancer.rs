//! The TCP load balancer in front of the replicas.

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::net::{TcpListener, TcpStream};
use transport::tcp::Acceptor;

pub(crate) struct Balancer {
    backends: Vec<Ipv4Addr>,
    healthy: Mutex<BTreeSet<Ipv4Addr>>,
    connections: AtomicUsize,
}

impl Balancer {
    /// Forwards these ports of 127.0.0.1 to the same ports of `backends`, for the life of the process.
    pub(crate) async fn start(ports: &[u16], backends: Vec<Ipv4Addr>) -> io::Result<Arc<Self>> {
        let balancer = Arc::new(Self { backends, healthy: Mutex::default(), connections: AtomicUsize::new(0) });
        for &port in ports {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
            let balancer = balancer.clone();
            runtime::spawn(async move {
                Acceptor::new(&listener, "the balancer").serve(|client, _| balancer.clone().forward(client, port)).await
            });
        }
        Ok(balancer)
    }

    pub(crate) fn set_health(&self, backend: Ipv4Addr, is_healthy: bool) {
        let mut healthy = self.healthy.lock();
        if is_healthy {
            healthy.insert(backend);
        } else {
            healthy.remove(&backend);
        }
    }

    /// Takes turns among the healthy backends. If there is none, it uses all, as the balancers of clouds do.
    fn candidates(&self, port: u16) -> Vec<SocketAddr> {
        let mut backends = Vec::from_iter(self.healthy.lock().iter().copied());
        if backends.is_empty() {
            backends.clone_from(&self.backends);
        }
        let first = self.connections.fetch_add(1, Ordering::Relaxed) % backends.len();
        backends.rotate_left(first);
        backends.into_iter().map(|ip| SocketAddr::from((ip, port))).collect()
    }

    async fn forward(self: Arc<Self>, mut client: TcpStream, port: u16) -> io::Result<()> {
        let mut server = TcpStream::connect(&*self.candidates(port)).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)
    }
}
