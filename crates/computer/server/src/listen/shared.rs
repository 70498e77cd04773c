//! The ports that several services share. They stay open for as long as the process runs.

use super::router::Router;
use super::routes::Service;
use super::stable_port::StablePorts;
use crate::config::Config;
use anyhow::{Context, Result};
use runtime::TaskSet;
use server_base::files;
use server_base::tasks::spawn_until_shutdown;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::net::TcpListener;
use transport::drain::Drain;
use transport::tcp::{Connection, Listener};

/// The maximum number of connections of one port that have not reached their service.
const MAX_UNROUTED_CONNECTIONS: usize = 1024;

/// The shared ports of the server. Clones share the same state.
#[derive(Clone)]
pub(crate) struct SharedPorts {
    routers: Vec<Arc<Router>>,
    /// Every listener of the server uses this drain.
    pub(crate) drain: Drain,
    /// A loopback address that leads only to the API, if the API shares its port and has a link. Anyone can open the
    /// link, and must not reach the other services as a client on loopback.
    pub(crate) api_only_address: Option<SocketAddr>,
    /// Binds the ports of the gateway and the Ingress proxy if they are not shared.
    pub(crate) stable: StablePorts,
}

impl SharedPorts {
    /// Binds the shared ports and the API's port. Returns them with the API's listener.
    pub(crate) async fn bind(config: &Config, drain: Drain, tasks: &mut TaskSet) -> Result<(Self, Listener)> {
        let mut api_listener =
            Listener::from(super::bind(&config.state_dir.join(files::ADDRESS), config.api.listen).await?)
                .with_drain(drain.clone());
        let mut ports =
            Self { routers: Vec::new(), drain: drain.clone(), api_only_address: None, stable: StablePorts::default() };
        let max_unrouted = MAX_UNROUTED_CONNECTIONS.min(server_base::file_limit::soft_limit() / 16);
        for (address, routes) in super::plan::shared_ports(config)? {
            let has_api = routes.api.is_some();
            let router = Router::new(address, routes);
            let socket = if has_api {
                std::mem::replace(&mut api_listener, router.open(Service::Api).with_drain(drain.clone()))
            } else {
                let context = || format!("cannot listen on {address}; free the port, or change --gateway-listen");
                Listener::from(socket_handover::bind(address).with_context(context)?).with_drain(drain.clone())
            };
            if has_api && config.link.is_some() {
                ports.api_only_address = Some(open_api_only_port(router.clone(), drain.clone(), tasks).await?);
            }
            ports.routers.push(router.clone());
            spawn_until_shutdown(tasks, "shared port", move || {
                let routing = router.clone().run(socket.clone(), max_unrouted);
                async move { match routing.await {} }
            });
        }
        Ok((ports, api_listener))
    }

    /// Returns the listener of `service`, or `None` if `address` is not shared.
    pub(crate) fn open(&self, service: Service, address: SocketAddr) -> Option<Listener> {
        let router = self.routers.iter().find(|router| router.address == address)?;
        Some(router.open(service).with_drain(self.drain.clone()))
    }

    /// Passes a connection that another replica has accepted to a service of the shared port at `address`.
    pub(crate) async fn deliver(
        &self,
        service: Service,
        address: SocketAddr,
        connection: Connection,
    ) -> io::Result<()> {
        let router = self.routers.iter().find(|router| router.address == address).ok_or(io::ErrorKind::NotFound)?;
        router.deliver(service, connection).await
    }
}

async fn open_api_only_port(router: Arc<Router>, drain: Drain, tasks: &mut TaskSet) -> Result<SocketAddr> {
    let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("cannot listen on loopback")?;
    let (address, socket) = (socket.local_addr()?, Listener::from(socket).with_drain(drain));
    spawn_until_shutdown(tasks, "api port of the link", move || {
        let forwarding = router.clone().forward(socket.clone(), Service::Api);
        async move { match forwarding.await {} }
    });
    Ok(address)
}
