//! The gateway's access to rented VMs.

use async_trait::async_trait;
use atproto::Did;
use jiff::Timestamp;
use market::{ErrorKind, Result};
use rental::{Rental, Rentals, Request};
use russh::{Channel, client};

/// A session channel to a VM's SSH server.
pub struct GuestChannel {
    /// The channel, on which nothing has been requested yet.
    pub channel: Channel<client::Msg>,
    /// The owner of the connection, which is dropped when the session ends.
    pub connection: Box<dyn Send>,
}

/// Rents VMs and connects to them. The methods without further documentation behave like those of [`Rentals`].
#[async_trait]
pub trait Vms: Send + Sync + 'static {
    /// Starts a rental.
    async fn request(&self, owner: &Did, request: Request) -> Result<Rental>;

    /// Returns the owner's newest rental of this name.
    fn get(&self, owner: &Did, name: &str) -> Option<Rental>;

    /// Waits until the rental differs from `known`. Returns `None` if it no longer exists.
    async fn changed(&self, known: &Rental) -> Option<Rental>;

    /// Stores the time at which the VM is released, which also applies after a restart.
    async fn set_expiry(&self, id: &str, expires_at: Timestamp) -> Result<()>;

    /// Starts to release the VM.
    async fn release(&self, id: &str) -> Result<()>;

    /// Opens a new connection to a VM that is ready, after checking its host key.
    async fn connect(&self, rental: &Rental) -> Result<GuestChannel>;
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

    async fn changed(&self, known: &Rental) -> Option<Rental> {
        self.rentals.wait_for(&known.id, |current| current != known).await
    }

    async fn set_expiry(&self, id: &str, expires_at: Timestamp) -> Result<()> {
        self.rentals.set_expiry(id, Some(expires_at)).await
    }

    async fn release(&self, id: &str) -> Result<()> {
        self.rentals.release(id).await
    }

    async fn connect(&self, rental: &Rental) -> Result<GuestChannel> {
        let key = self.rentals.ssh_key(&rental.id).await?;
        let connection = rental::ssh::connect(&self.endpoint, rental, key.expose()).await?;
        let channel = connection.channel_open_session().await.map_err(|error| {
            ErrorKind::Unavailable.error(format!("VM {} did not open a session: {error}", rental.name))
        })?;
        Ok(GuestChannel { channel, connection: Box::new(connection) })
    }
}
