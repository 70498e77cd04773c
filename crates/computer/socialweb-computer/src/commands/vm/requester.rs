//! Rents through the requester that runs on this host. It keeps the rental, enforces its expiry and serves its secrets.

use crate::account_names::Directory;
use crate::arguments::vm::BackendFlags;
use crate::paths::Paths;
use anyhow::Result;
use async_trait::async_trait;
use atproto::Secret;
use jiff::Timestamp;
use rental::{Rental, Request, SecretFile};
use requester_server::{Call, Connection, Servers};
use socialweb::commands::vm::backend::{Backend, not_found, refused};
use socialweb::commands::vm::link_settings::LinkSettings;
use socialweb::commands::vm::webrtc::TunnelOffer;
use std::path::PathBuf;

pub(super) struct LocalRequester {
    connection: Connection,
    state_dir: PathBuf,
    servers: Servers,
    links: LinkSettings,
}

impl LocalRequester {
    pub(super) async fn open(paths: &Paths, flags: &BackendFlags) -> Result<Self> {
        let mut links = LinkSettings::from_flags(&flags.dial).map_err(refused)?;
        let state_dir = crate::commands::requester::locate(paths)?;
        let connection = Connection::open(&state_dir)?;
        let servers: Servers = connection.call(Call::Servers).await?;
        if links.relays.is_empty() {
            links.relays.clone_from(&servers.link_relays);
            links.relay_ca_pem.clone_from(&servers.link_relay_ca_pem);
            links.discovery.clone_from(&servers.link_discovery);
        }
        links.allowed_networks.extend_from_slice(&servers.allowed_networks);
        Ok(Self { connection, state_dir, servers, links })
    }
}

#[async_trait(?Send)]
impl Backend for LocalRequester {
    async fn request(&self, request: Request, secrets: Vec<SecretFile>) -> Result<Rental> {
        let result = self.connection.call(Call::Request { request: Box::new(request), secrets }).await;
        result.map_err(|error| match error.downcast_ref::<rental::Error>() {
            Some(cause) if !cause.is_retryable() => refused(error),
            _ => error,
        })
    }

    async fn list(&self) -> Result<Vec<Rental>> {
        self.connection.call(Call::List).await
    }

    async fn get(&self, name: &str) -> Result<Rental> {
        let rental: Option<Rental> = self.connection.call(Call::Get { name: name.to_owned() }).await?;
        rental.ok_or_else(|| not_found(self, name))
    }

    async fn poll(&self, seen: &Rental) -> Result<Rental> {
        let rental: Option<Rental> = self.connection.call(Call::Poll { seen: Box::new(seen.clone()) }).await?;
        // A requester of a later release answers immediately if this command drops a field of the rental.
        if rental.as_ref() == Some(seen) {
            tokio::time::sleep(socialweb::commands::vm::gateway::MIN_POLL_INTERVAL).await;
        }
        rental.ok_or_else(|| not_found(self, &seen.name))
    }

    async fn release(&self, rental: &Rental) -> Result<()> {
        self.connection.call(Call::Release { id: rental.id.clone() }).await
    }

    async fn set_expiry(&self, rental: &Rental, time: Timestamp) -> Result<()> {
        self.connection.call(Call::SetExpiry { id: rental.id.clone(), time }).await
    }

    async fn start_service(&self, rental: &Rental, service: rental::GuestService) -> Result<Rental> {
        self.connection.call(Call::StartService { id: rental.id.clone(), service }).await
    }

    async fn ssh_key(&self, rental: &Rental) -> Result<Secret> {
        self.connection.call(Call::SshKey { id: rental.id.clone() }).await
    }

    async fn stun_server(&self) -> Result<Option<String>> {
        Ok(self.servers.stun_server.clone())
    }

    async fn connect_tunnel(&self, _: &Rental, offer: TunnelOffer) -> Result<String> {
        let TunnelOffer { id, tag, sdp, stun_server } = offer;
        self.connection.call(Call::ConnectTunnel { id, tag, sdp, stun_server }).await
    }

    fn link_settings(&self, _: &Rental) -> Result<LinkSettings> {
        Ok(self.links.clone())
    }

    fn flags(&self) -> Vec<String> {
        vec!["--requester".to_owned(), format!("--state={}", self.state_dir.display())]
    }

    fn suggest(&self, arguments: &str) -> String {
        format!("socialweb-computer vm {arguments} --requester")
    }

    fn directory(&self) -> Directory<'_> {
        self.servers.resolver().map_or(Directory::None, Directory::Direct)
    }
}
