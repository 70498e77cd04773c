//! Passes a client's sessions and forwarded ports to the replica that owns its account, and therefore its VMs.
//!
//! The account is known only after the key exchange, so the client's connection itself cannot be passed on. The replica
//! that has authenticated the client instead opens an SSH connection of its own to the owner, and relays each channel.

use crate::GuestConnection;
use crate::environment::Environment;
use crate::forwarding::failure;
use crate::relay::{self, Client, Program, SignalPath};
use crate::server::{ConnectionState, Gateway};
use crate::session::{self, Abort};
use atproto::Did;
use runtime::{BoxError, Shutdown};
use russh::keys::PublicKeyOrCertificate;
use russh::{Channel, ChannelId, ChannelOpenFailure, client};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use transport::owners;
use transport::tcp::Stream;

/// The name under which the SSH gateways of the replicas reach each other.
pub(crate) const SERVICE: &str = "ssh";
pub(crate) const MOVED: &str = "the account has moved to another replica of the server; connect again";
const LOST: &str = "the connection to the account's replica of the server was lost; connect again";
/// How often a session checks that this replica still owns its account.
const OWNERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// An authenticated connection to the SSH gateway of an account's owner.
pub(crate) type OwnerConnection = client::Handle<OwnerHandler>;

/// Lives as long as the connection to the owner. The owner decides when that has been idle for too long, so it counts
/// as a session here.
pub(crate) struct OwnerHandler {
    state: Arc<ConnectionState>,
    _session: watch::Receiver<()>,
}

impl Drop for OwnerHandler {
    fn drop(&mut self) {
        self.state.owner_closed.trigger();
    }
}

impl client::Handler for OwnerHandler {
    type Error = russh::Error;

    /// The stream has already authenticated the replica.
    async fn check_server_key(&mut self, _: &PublicKeyOrCertificate) -> Result<bool, Self::Error> {
        Ok(true)
    }

    /// The error of the call that opens a channel lacks the description.
    async fn channel_open_failure(
        &mut self,
        _: ChannelId,
        _: ChannelOpenFailure,
        description: &str,
        _: &str,
        _: &mut client::Session,
    ) -> Result<(), Self::Error> {
        self.state.owner_refusal.send_replace(description.to_owned());
        Ok(())
    }
}

/// Connects to the owner of an account that the client at `address` has authenticated as. Returns `None` if this replica
/// is the owner. The error is an explanation for the client.
pub(crate) async fn connect(
    gateway: &Gateway,
    account: &Did,
    address: IpAddr,
    state: &Arc<ConnectionState>,
) -> Result<Option<Arc<OwnerConnection>>, String> {
    let Some(owners) = &gateway.options.owners else { return Ok(None) };
    let Some(cluster) = gateway.accounts.logical_cluster(account).await.map_err(|error| error.message)? else {
        return Ok(None);
    };
    let opened = owners::open(&**owners, SERVICE, &cluster, account.as_str(), address).await;
    let Some(stream) = opened.map_err(|error| error.to_string())? else { return Ok(None) };
    let handler = OwnerHandler { state: state.clone(), _session: state.running_sessions.subscribe() };
    let mut config = client::Config::default();
    config.keepalive_interval = Some(gateway.options.keepalive_interval);
    match log_in(config, stream, handler, account).await {
        Ok(connection) => Ok(Some(Arc::new(connection))),
        Err(error) => {
            tracing::debug!(%account, %error, "cannot log in to the SSH gateway of another replica");
            Err(LOST.to_owned())
        }
    }
}

async fn log_in(
    config: client::Config,
    stream: Box<dyn Stream>,
    handler: OwnerHandler,
    account: &Did,
) -> Result<OwnerConnection, BoxError> {
    let mut connection = client::connect_stream(Arc::new(config), stream, handler).await?;
    if !connection.authenticate_none(account.as_str()).await?.success() {
        return Err("the replica has rejected the login".into());
    }
    Ok(connection)
}

/// Runs a session on the owner. `closed` reports that the client has left, and is triggered when the session is over.
pub(crate) async fn run_session(
    owner: &OwnerConnection,
    environment: Environment,
    program: &Program,
    client: &Client,
    closed: &Shutdown,
) {
    let relayed = async {
        let variables = environment.into_variables().map_err(Abort::Failed)?;
        let (reader, writer) = owner.channel_open_session().await.map_err(|_| Abort::Failed(LOST.into()))?.split();
        let relay = relay::run_channel(client, reader, &writer, program, &variables, SignalPath::Channel);
        let result = closed.unless_triggered(relay).await;
        // The connection may have other channels, so the owner must learn that this one has ended.
        let _ = writer.close().await;
        result.ok_or(Abort::Disconnected)?.map_err(|_| Abort::Failed(LOST.into()))
    };
    session::finish(client, relayed.await, closed).await;
}

/// Opens a forwarded connection through the owner, which interprets `host` like that of a client.
pub(crate) async fn open_tcp(
    owner: &OwnerConnection,
    state: &ConnectionState,
    host: &str,
    port: u16,
) -> Result<Channel<client::Msg>, ChannelOpenFailure> {
    let mut refusal = state.owner_refusal.subscribe();
    match GuestConnection::open_tcp(owner, host, port).await {
        Ok(channel) => Ok(channel),
        Err(russh::Error::ChannelOpenFailure(kind)) => {
            state.owner_closed.unless_triggered(refusal.changed()).await;
            Err(failure(kind, &refusal.borrow()))
        }
        Err(_) => Err(failure(ChannelOpenFailure::ConnectFailed, LOST)),
    }
}

/// Whether another replica has taken over an account. An outage counts as no.
pub(crate) async fn has_moved(gateway: &Gateway, account: &Did) -> bool {
    let Some(owners) = &gateway.options.owners else { return false };
    gateway.accounts.logical_cluster(account).await.ok().flatten().is_some_and(|cluster| !owners.is_local(&cluster))
}

/// Waits until this replica no longer owns an account, and can therefore no longer renew its VMs.
pub(crate) async fn wait_for_move(gateway: &Gateway, account: &Did) {
    if let Some(owners) = &gateway.options.owners
        && let Ok(Some(cluster)) = gateway.accounts.logical_cluster(account).await
    {
        while owners.is_local(&cluster) {
            tokio::time::sleep(OWNERSHIP_POLL_INTERVAL).await;
        }
        return;
    }
    std::future::pending().await
}
