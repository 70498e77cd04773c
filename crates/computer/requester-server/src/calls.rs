//! The calls with which commands use a running requester.
//!
//! A command posts a [`Call`] to a subresource of the account's Workspace, with the operator's kubeconfig from the state
//! directory. It may be of another release than the server, so these types may only gain calls and optional fields.

use super::state_file::StateFile;
use anyhow::{Context, Result};
use api::Workspace;
use api::account::workspace_name;
use atproto::{Did, HandleResolution, HttpClient, HttpOptions, Resolver, ResolverOptions, Url};
use controller_runtime::{ApiKind, Client};
use jiff::Timestamp;
use rental::{Rental, Request, SecretFile};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use server_base::{files, kubeconfig};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(super) const SUBRESOURCE: &str = "requester";
/// It exceeds the time that a VM may take to answer a WebRTC offer.
const CALL_TIMEOUT: Duration = Duration::from_secs(150);

/// A call. An `id` is that of a rental.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
#[expect(missing_docs, reason = "the fields are the arguments of the methods of `Rentals`")]
pub enum Call {
    /// Returns the [`Status`].
    Status,
    /// Returns the [`Servers`].
    Servers,
    /// Returns the text of a kubeconfig for the account's workspace.
    Kubeconfig { lifetime_seconds: u32 },
    /// Starts a rental, and returns it.
    Request { request: Box<Request>, secrets: Vec<SecretFile> },
    /// Returns all rentals.
    List,
    /// Returns the newest rental of this name, if there is one.
    Get { name: String },
    /// Returns the rental, if it still exists, once it differs from `seen` or after some seconds.
    Poll { seen: Box<Rental> },
    /// Begins to release a rental.
    Release { id: String },
    /// Sets the time at which a rental is released.
    SetExpiry { id: String, time: Timestamp },
    /// Stores the start of a service in the VM, and returns the rental.
    StartService { id: String, service: rental::GuestService },
    /// Returns the OpenSSH private key for root.
    SshKey { id: String },
    /// Sends an offer to a WebRTC tunnel, and returns the answer.
    ConnectTunnel { id: String, tag: String, sdp: String, stun_server: Option<String> },
}

/// The state of a requester.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// The account.
    pub did: Did,
    /// The reason that the account cannot rent, if there is one.
    pub problem: Option<String>,
    /// The link that starts a sign-in, unless the requester has a password.
    pub sign_in_url: Option<Url>,
    /// The expected end of the OAuth session.
    pub sign_in_expires_at: Option<Timestamp>,
    /// The number of sign-ins since the process has started.
    pub sign_ins: u64,
    /// The number of active rentals.
    pub vms: usize,
}

/// The settings with which a command resolves accounts and dials VMs in the same way as its requester.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Servers {
    /// The PLC directory.
    pub plc_url: Url,
    /// The PDS that resolves handles, instead of DNS and HTTPS.
    pub handle_resolver: Option<Url>,
    /// The private networks that may be dialed, in CIDR notation.
    pub allowed_networks: Vec<String>,
    /// The link relays.
    pub link_relays: Vec<Url>,
    /// The private CA of the link relays.
    pub link_relay_ca_pem: Option<String>,
    /// The server that finds the peers whose tickets name no relay.
    pub link_discovery: Option<Url>,
    /// The STUN server for WebRTC.
    pub stun_server: Option<String>,
}

impl Servers {
    /// Takes the relays and the allowed networks from `links`.
    pub fn new(plc_url: Url, handle_resolver: Option<Url>, links: &links::Options) -> Self {
        Self {
            plc_url,
            handle_resolver,
            allowed_networks: links.guard.iter().flatten().map(ToString::to_string).collect(),
            link_relays: links.relays.iter().cloned().map(Url::from).collect(),
            link_relay_ca_pem: links.relay_ca_pem.clone(),
            link_discovery: links.discovery.clone(),
            stun_server: None,
        }
    }

    /// Returns a resolver of handles and DIDs.
    pub fn resolver(&self) -> Result<Resolver> {
        let allowed_networks = self.allowed_networks.iter().map(|text| text.parse()).collect::<Result<_, _>>()?;
        let http = HttpClient::new(HttpOptions { allowed_networks, ..HttpOptions::default() });
        let handles = self.handle_resolver.clone().map_or(HandleResolution::DnsAndHttps, HandleResolution::Service);
        Ok(Resolver::new(http, ResolverOptions::new(self.plc_url.clone(), handles)))
    }
}

/// A client for the requester of a state directory.
pub struct Connection {
    client: Client,
    path: String,
    state_dir: PathBuf,
}

impl Connection {
    /// Reads the requester's address and credential. It need not be running.
    pub fn open(state_dir: &Path) -> Result<Self> {
        let did = StateFile::read(state_dir)?.did.with_context(|| NotRunning(state_dir.to_owned()))?;
        let api_version = ApiKind::of::<Workspace>().api_version();
        Ok(Self {
            client: kubeconfig::client(&state_dir.join(files::ADMIN_KUBECONFIG))?,
            path: format!("/apis/{api_version}/workspaces/{}/{SUBRESOURCE}", workspace_name(did.as_str())),
            state_dir: state_dir.to_owned(),
        })
    }

    /// Makes a call. If the requester has refused it, the error is a [`rental::Error`].
    pub async fn call<T: DeserializeOwned>(&self, call: Call) -> Result<T> {
        Ok(serde_json::from_value(self.send(call).await?)?)
    }

    async fn send(&self, call: Call) -> Result<Value> {
        let response = self.client.post_json::<rental::Result<Value>>(&self.path, &call);
        match tokio::time::timeout(CALL_TIMEOUT, response).await.context("the requester does not respond")? {
            Ok(output) => Ok(output?),
            Err(error) if error.api().is_some() => Err(error.into()),
            Err(error) => Err(error).context(NotRunning(self.state_dir.clone())),
        }
    }
}

/// The error of a call that has reached no requester in this state directory.
#[derive(Debug)]
pub struct NotRunning(PathBuf);

impl fmt::Display for NotRunning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "no requester is running in {}; start one with `requester run` or `service install requester`",
            self.0.display()
        )
    }
}
