//! The gateway's access to rented VMs.

use async_trait::async_trait;
use atproto::Did;
use jiff::Timestamp;
use market::Result;
use rental::{Rental, Rentals, Request};
use russh::{Channel, client};

/// An authenticated connection to a VM's SSH server. It closes when it and its channels are dropped.
#[async_trait]
pub trait GuestConnection: Send + Sync {
    /// Opens a session channel.
    async fn open_session(&self) -> Result<Channel<client::Msg>, russh::Error>;

    /// Opens a channel to a TCP port, to which the VM's SSH server connects.
    async fn open_tcp(&self, host: &str, port: u16) -> Result<Channel<client::Msg>, russh::Error>;
}

#[async_trait]
impl<H: client::Handler> GuestConnection for client::Handle<H> {
    async fn open_session(&self) -> Result<Channel<client::Msg>, russh::Error> {
        self.channel_open_session().await
    }

    async fn open_tcp(&self, host: &str, port: u16) -> Result<Channel<client::Msg>, russh::Error> {
        self.channel_open_direct_tcpip(host, port.into(), "127.0.0.1", 0).await
    }
}

/// Rents VMs and connects to them. The methods without further documentation behave like those of [`Rentals`].
#[async_trait]
pub trait Vms: Send + Sync + 'static {
    /// Starts a rental.
    async fn request(&self, owner: &Did, request: Request) -> Result<Rental>;

    /// Returns the owner's newest rental of this name.
    fn get(&self, owner: &Did, name: &str) -> Option<Rental>;

    /// Returns the owner's rentals.
    fn list(&self, owner: &Did) -> Vec<Rental>;

    /// Waits until the rental differs from `known`. Returns `None` if it no longer exists.
    async fn changed(&self, known: &Rental) -> Option<Rental>;

    /// Stores the time at which the VM is released, which also applies after a restart.
    async fn set_expiry(&self, id: &str, expires_at: Timestamp) -> Result<()>;

    /// Starts to release the VM.
    async fn release(&self, id: &str) -> Result<()>;

    /// Opens a new connection to a VM that is ready, after checking its host key.
    async fn connect(&self, rental: &Rental) -> Result<Box<dyn GuestConnection>>;
}

/// The VMs of the compute market.
pub struct MarketVms {
    /// The service that rents them.
    pub rentals: Rentals,
    /// The peer-to-peer endpoint from which the gateway reaches them.
    pub endpoint: links::Endpoint,
}

#[async_trait]
impl Vms for MarketVms {
    async fn request(&self, owner: &Did, request: Request) -> Result<Rental> {
        self.rentals.request(owner, request, Vec::new()).await
    }

    fn get(&self, owner: &Did, name: &str) -> Option<Rental> {
        self.rentals.get(owner, name)
    }

    fn list(&self, owner: &Did) -> Vec<Rental> {
        self.rentals.list(owner)
    }

    async fn changed(&self, known: &Rental) -> Option<Rental> {
        self.rentals.wait_for(&known.id, |current| current != known).await
    }

    async fn set_expiry(&self, id: &str, expires_at: Timestamp) -> Result<()> {
        self.rentals.set_expiry(id, Some(expires_at)).await
    }

    async fn release(&self, id: &str) -> Result<()> {
        self.rentals.release(id).await
    }

    async fn connect(&self, rental: &Rental) -> Result<Box<dyn GuestConnection>> {
        let key = self.rentals.ssh_key(&rental.id).await?;
        Ok(Box::new(rental::ssh::connect(&self.endpoint, rental, key.expose()).await?))
    }
}
