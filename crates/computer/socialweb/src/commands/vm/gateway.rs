//! Rents through the gateway that the user is logged in to. The gateway keeps the rental and enforces its expiry.

use super::backend::{Backend, not_found, refused};
use super::link_settings::LinkSettings;
use super::webrtc::{SIGNALLING_TIMEOUT, TunnelOffer};
use crate::account_names::Directory;
use crate::arguments::remote::RemoteFlags;
use crate::arguments::vm::DialFlags;
use crate::remote::{Session, xrpc_error};
use anyhow::{Context, Result};
use async_trait::async_trait;
use atproto::xrpc::{self, Call};
use atproto::{Network, Secret};
use http::StatusCode;
use jiff::Timestamp;
use rental_client::{Rental, Request, SecretFile};
use serde::Deserialize;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The time for which the gateway holds a poll. It is below the HTTP client's timeout.
const POLL_SECONDS: u32 = 10;
/// Limits the request rate if the gateway answers polls at once.
pub const MIN_POLL_INTERVAL: Duration = Duration::from_millis(500);

pub struct Gateway {
    session: Session,
    config_directory: PathBuf,
    links: LinkSettings,
}

impl Gateway {
    pub fn new(remote: &RemoteFlags, flags: &DialFlags) -> Result<Self> {
        let logins = remote.config.login_store()?;
        let login = logins.select(remote.selected_gateway()?.as_ref());
        let login = if crate::program::is_client() {
            login?
        } else {
            login.context("this command needs a login or --account")?
        };
        let mut links = LinkSettings::from_flags(flags)?;
        // A gateway on this host, such as that of `dev up`, usually has its relay here too.
        let host = login.gateway.as_url().host_str().unwrap_or_default().trim_matches(['[', ']']);
        if host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()) {
            links.allowed_networks.extend(Network::LOOPBACK.iter().map(Network::to_string));
        }
        links.relay_ca_pem = links.relay_ca_pem.or_else(|| login.certificate_authority.clone());
        Ok(Self { session: Session::new(login)?, config_directory: logins.config_directory().to_owned(), links })
    }

    async fn procedure<T: serde::de::DeserializeOwned>(&self, method: &str, input: Value) -> Result<T> {
        self.session.call(&Call::procedure(&nsid(method)).json(&input)).await
    }
}

fn nsid(method: &str) -> String {
    format!("computer.socialweb.vm.{method}")
}

/// Returns the HTTP status and the name of an error that the gateway returned.
fn status(error: &anyhow::Error) -> Option<(StatusCode, &str)> {
    match xrpc_error(error)? {
        xrpc::Error::Status { status, error, .. } => Some((*status, error)),
        _ => None,
    }
}

#[async_trait(?Send)]
impl Backend for Gateway {
    async fn request(&self, request: Request, secrets: Vec<SecretFile>) -> Result<Rental> {
        let result = self.procedure("requestVm", json!({"request": request, "secrets": secrets})).await;
        result.map_err(|error| match status(&error) {
            Some((status, _)) if status.is_client_error() => refused(error),
            _ => error,
        })
    }

    async fn list(&self) -> Result<Vec<Rental>> {
        #[derive(Deserialize)]
        struct Output {
            vms: Vec<Rental>,
        }
        Ok(self.session.call::<Output>(&Call::query(&nsid("listVms"))).await?.vms)
    }

    async fn get(&self, name: &str) -> Result<Rental> {
        let result = self.session.call(&Call::query(&nsid("getVm")).param("name", name)).await;
        result.map_err(|error| match status(&error) {
            Some((_, "NotFound")) => not_found(self, name),
            _ => error,
        })
    }

    async fn poll(&self, seen: &Rental) -> Result<Rental> {
        let earliest_repeat = tokio::time::Instant::now() + MIN_POLL_INTERVAL;
        let call = Call::query(&nsid("getVm")).param("name", &seen.name).param("id", &seen.id);
        let call = call.param("waitSeconds", POLL_SECONDS).param("afterStep", seen.steps.len());
        let current: Rental = self.session.call(&call).await?;
        if current == *seen {
            tokio::time::sleep_until(earliest_repeat).await;
        }
        Ok(current)
    }

    async fn release(&self, rental: &Rental) -> Result<()> {
        self.procedure::<Value>("releaseVm", json!({"name": rental.name, "id": rental.id})).await.map(drop)
    }

    async fn set_expiry(&self, rental: &Rental, time: Timestamp) -> Result<()> {
        let input = json!({"name": rental.name, "id": rental.id, "expiresAt": time});
        self.procedure::<Value>("renewVm", input).await.map(drop)
    }

    async fn start_service(&self, rental: &Rental, service: rental_client::GuestService) -> Result<Rental> {
        self.procedure("startService", json!({"name": rental.name, "id": rental.id, "service": service})).await
    }

    async fn ssh_key(&self, rental: &Rental) -> Result<Secret> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Output {
            private_key: Secret,
        }
        Ok(self.procedure::<Output>("getSshKey", json!({"name": rental.name, "id": rental.id})).await?.private_key)
    }

    async fn stun_server(&self) -> Result<Option<String>> {
        let output: Value = self.session.call(&Call::query(&nsid("getStunServer"))).await?;
        Ok(output["stunServer"].as_str().map(String::from))
    }

    async fn connect_tunnel(&self, rental: &Rental, offer: TunnelOffer) -> Result<String> {
        #[derive(Deserialize)]
        struct Output {
            sdp: String,
        }
        let mut input = json!(offer);
        input["name"] = json!(rental.name);
        let session = Session::with_timeout(self.session.login.clone(), SIGNALLING_TIMEOUT)?;
        Ok(session.call::<Output>(&Call::procedure(&nsid("connectTunnel")).json(&input)).await?.sdp)
    }

    fn link_settings(&self, _: &Rental) -> Result<LinkSettings> {
        Ok(self.links.clone())
    }

    fn directory(&self) -> Directory<'_> {
        Directory::Gateway(&self.session)
    }

    fn flags(&self) -> Vec<String> {
        vec![
            format!("--gateway={}", self.session.login.gateway),
            format!("--config={}", self.config_directory.display()),
        ]
    }
}
