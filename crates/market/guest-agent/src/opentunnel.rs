//! The guest's `opentunnel`, with the commands and files of the original that requesters' scripts use.
//!
//! An opentunnel server assigns a host name, obtains a certificate for the guest's key, and forwards each visitor's TLS
//! connection without decrypting it. `docs/protocol.md` in the repository `anomalyco/opentunnel` defines the protocol.

mod api;
mod bridge;
mod connection;
mod profile;

use api::{Api, CertificateState};
use atproto::Url;
use bridge::{Bridge, BridgeError};
use clap::{Parser, Subcommand};
use profile::{Identity, Profile};
use runtime::{Backoff, BackoffOptions, BoxError, error_chain};
use rustls::ServerConfig;
use std::convert::Infallible;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const ISSUANCE_POLL_INTERVAL: Duration = Duration::from_secs(2);
const ISSUANCE_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const RENEWAL_POLL_INTERVAL: Duration = Duration::from_secs(3600);
const RECONNECT: BackoffOptions =
    BackoffOptions { initial: Duration::from_millis(250), max: Duration::from_secs(30), factor: 2.0, jitter: 0.2 };

/// Publishes ports of this VM through an opentunnel server
#[derive(Parser)]
#[command(name = "opentunnel", version)]
pub(crate) struct Command {
    /// The name of the tunnel's files. Its routes are in $XDG_CONFIG_HOME/opentunnel/NAME.toml
    #[arg(long, global = true, value_name = "NAME", default_value = "default")]
    profile: String,
    /// The opentunnel server
    #[arg(long, global = true, value_name = "URL", default_value = market_protocol::opentunnel::DEFAULT_SERVER)]
    api: Url,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Create the tunnel, and wait for its certificate. Unlike the original, this starts no background service
    Up,
    /// Do nothing, because `up` starts no background service
    Down,
    /// Forward visitors to the routes
    Serve,
    /// Show whether `serve` is connected
    Status,
}

pub(crate) async fn run(command: Command) -> Result<(), BoxError> {
    let profile = Profile::open(&command.profile)?;
    match command.action {
        Action::Up => {
            let identity = match profile.identity()? {
                Some(identity) => identity,
                None => provision(&Api::new(command.api)?, &profile).await?,
            };
            writeln!(io::stdout(), "The tunnel is {}; connect it with `opentunnel serve`", identity.hostname)?;
        }
        Action::Down => {}
        Action::Serve => serve(&Api::new(command.api)?, &profile).await?,
        Action::Status => {
            let state = if profile.is_connected()? { "connected" } else { "not connected" };
            writeln!(io::stdout(), "Service: {state}")?;
        }
    }
    Ok(())
}

/// Creates a tunnel or resumes an interrupted creation, and stores the certificate.
async fn provision(api: &Api, profile: &Profile) -> Result<Identity, BoxError> {
    let identity = match profile.pending_identity()? {
        Some(identity) => identity,
        None => {
            let identity = api.create_tunnel().await?;
            profile.store_pending(&identity)?;
            identity
        }
    };
    api.request_certificate(&identity, &profile.csr()?).await?;
    let issuance = timeout(ISSUANCE_TIMEOUT, wait_for_certificate(api, profile, &identity)).await;
    issuance.map_err(|_| "the server has not issued the certificate yet; run this command again")??;
    Ok(identity)
}

async fn wait_for_certificate(api: &Api, profile: &Profile, identity: &Identity) -> Result<(), BoxError> {
    loop {
        match api.certificate(identity).await? {
            CertificateState::Ready(certificate) => return profile.store_certificate(identity, &certificate),
            CertificateState::Failed { reason } => {
                return Err(format!("the server cannot issue the certificate: {reason:.300}").into());
            }
            CertificateState::Pending => sleep(ISSUANCE_POLL_INTERVAL).await,
        }
    }
}

/// Keeps a bridge open until the server rejects the tunnel.
async fn serve(api: &Api, profile: &Profile) -> Result<(), BoxError> {
    let identity = profile.identity()?.ok_or("this profile has no tunnel; create one with `opentunnel up`")?;
    let routes = profile.routes()?;
    let tls = watch::Sender::new(profile.tls_config()?);
    let mut backoff = Backoff::new(RECONNECT);
    loop {
        let started = Instant::now();
        let error = match Bridge::attach(api, &identity, &routes).await {
            Ok(bridge) => {
                let _lock = profile.mark_connected()?;
                tracing::info!(hostname = identity.hostname, "the tunnel is connected");
                tokio::select! {
                    error = bridge.run(tls.subscribe()) => error,
                    never = follow_renewals(api, profile, &identity, &tls) => match never {},
                }
            }
            Err(error @ BridgeError::Rejected(_)) => return Err(error.into()),
            Err(BridgeError::Unavailable(error)) => error,
        };
        tracing::warn!(error = %error_chain(&*error), "the tunnel is not connected; retrying");
        sleep(backoff.next_delay_after(started.elapsed())).await;
    }
}

/// Installs the certificates that the server renews by itself.
async fn follow_renewals(
    api: &Api,
    profile: &Profile,
    identity: &Identity,
    tls: &watch::Sender<Arc<ServerConfig>>,
) -> Infallible {
    let refresh = async || -> Result<(), BoxError> {
        if let CertificateState::Ready(certificate) = api.certificate(identity).await? {
            profile.store_certificate(identity, &certificate)?;
            tls.send_replace(profile.tls_config()?);
        }
        Ok(())
    };
    loop {
        if let Err(error) = refresh().await {
            tracing::warn!(error = %error_chain(&*error), "cannot check for a renewed certificate");
        }
        sleep(RENEWAL_POLL_INTERVAL).await;
    }
}
