//! Validates the SSH gateway's configuration, binds its socket and starts it.
//!
//! The SSH gateway rents a VM for each session. It runs beside the web gateway, which holds the users' sign-ins,
//! decides which accounts are admitted, and serves the routes that manage SSH keys.

use crate::components::Core;
use crate::config::ssh::SshConfig;
use crate::listen::stable_port::{PortRequest, StablePorts};
use crate::settings;
use anyhow::{Context, Result};
use applications::{Link, names};
use async_trait::async_trait;
use atproto::http::origin;
use atproto::{AtIdentifier, Did, HttpClient, Resolver, ResolverOptions, Url};
use controller_runtime::CallBudget;
use durable_files::AtomicFile;
use market::Repository;
use runtime::TaskSet;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use server_base::files::tolerate_full_disk;
use ssh_gateway::{HostKey, MarketVms, keys};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::TcpListener;
use vault::Vault;

/// The file in the state directory that holds the [`Endpoint`] of the last run.
const ENDPOINT_FILE: &str = "ssh-gateway.json";
/// The file in the state directory that lists the host key for `ssh -o UserKnownHostsFile`.
const KNOWN_HOSTS_FILE: &str = "ssh-known-hosts";
/// The file in the state directory that remembers the port that was chosen for port 0.
const PORT_FILE: &str = "ssh-port";
const DEFAULT_PORT: u16 = 22;
/// Any SSH client can add entries to the cache of identities, so the SSH gateway has a small one of its own.
const MAX_CACHED_IDENTITIES: NonZeroUsize = NonZeroUsize::new(256).expect("256 is not zero");

/// The address at which users reach the SSH gateway, and its host key.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Endpoint {
    /// The host name or IP address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    host_key: String,
    /// The fingerprint of the host key.
    pub fingerprint: String,
}

impl Endpoint {
    /// Reads the endpoint of the last server that used this state directory, if it had an SSH gateway.
    pub fn read(state_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(state_dir.join(ENDPOINT_FILE)).ok()?).ok()
    }

    /// Returns a shell command with which `account` logs in from the server's own host.
    pub fn local_command(&self, state_dir: &Path, account: &str) -> String {
        // The inner quotes are for ssh, which would split the path at spaces.
        let option = format!("UserKnownHostsFile=\"{}\"", state_dir.join(KNOWN_HOSTS_FILE).display());
        format!("ssh -p {} -o '{}' {account}@{}", self.port, option.replace('\'', r"'\''"), self.host)
    }

    fn write(&self, state_dir: &Path) -> Result<()> {
        let Self { host, port, host_key, .. } = self;
        let name = if *port == DEFAULT_PORT { host.clone() } else { format!("[{host}]:{port}") };
        AtomicFile::new(state_dir.join(KNOWN_HOSTS_FILE)).write_if_changed(format!("{name} {host_key}\n"))?;
        Ok(AtomicFile::new(state_dir.join(ENDPOINT_FILE)).write_if_changed(serde_json::to_string_pretty(self)?)?)
    }
}

/// An SSH gateway whose socket is bound.
pub(super) struct BoundSshGateway {
    listener: TcpListener,
    config: SshConfig,
    state_dir: PathBuf,
}

impl BoundSshGateway {
    pub(super) fn bind(config: &SshConfig, ports: &StablePorts, state_dir: &Path) -> Result<Self> {
        // Clients remember the host key by address and port.
        let last_port = match config.public_port {
            Some(_) => None,
            None => Endpoint::read(state_dir).map(|last| last.port),
        };
        let (listener, _) = ports.bind(&PortRequest {
            flag: "--ssh-listen",
            address: config.listen,
            file: state_dir.join(PORT_FILE),
            second_choice: last_port,
            reserves_ipv6: false,
        })?;
        Ok(Self { listener, config: config.clone(), state_dir: state_dir.to_owned() })
    }

    /// Loads the host key, and publishes the endpoint. `web` are the options of the web gateway.
    pub(super) async fn prepare(
        self,
        rentals: Option<rental::Rentals>,
        link: Option<links::Endpoint>,
        vault: &dyn Vault,
        web: &gateway::Options,
    ) -> Result<PreparedSshGateway> {
        let Self { listener, config, state_dir } = self;
        let vms = rentals.zip(link).map(|(rentals, endpoint)| MarketVms { rentals, endpoint });
        let vms = vms.context("the SSH gateway cannot start, because this server does not rent VMs")?;
        let host_key = HostKey::load(vault).await.context("cannot load the SSH host key")?;
        let endpoint = Endpoint {
            host: config.public_host.clone().unwrap_or_else(|| host_of(&web.public_url)),
            port: config.public_port.unwrap_or(listener.local_addr()?.port()),
            host_key: host_key.public_key(),
            fingerprint: host_key.fingerprint(),
        };
        tolerate_full_disk(endpoint.write(&state_dir))?;
        let resolver_options = ResolverOptions { cache_capacity: MAX_CACHED_IDENTITIES, ..web.resolver.clone() };
        let resolver = Resolver::new(HttpClient::new(web.http.clone()), resolver_options);
        let key_routes = Arc::new(KeyRoutes { endpoint, resolver: resolver.clone() });
        Ok(PreparedSshGateway { key_routes, listener, host_key, vms, resolver, options: options(&web.public_url) })
    }
}

fn host_of(url: &Url) -> String {
    url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned()
}

fn options(console_url: &Url) -> ssh_gateway::Options {
    let mut options = ssh_gateway::Options::new(origin(console_url));
    // A connection has two file descriptors.
    let max_connections = server_base::file_limit::soft_limit() / 32;
    options.connections = options.connections.min(max_connections);
    options.pending_logins = options.pending_logins.min(max_connections);
    options
}

/// An SSH gateway that can start once the web gateway runs.
pub(super) struct PreparedSshGateway {
    /// The routes that the web gateway serves for SSH keys.
    pub(super) key_routes: Arc<dyn gateway::SshGateway>,
    listener: TcpListener,
    host_key: HostKey,
    vms: MarketVms,
    resolver: Resolver,
    options: ssh_gateway::Options,
}

impl PreparedSshGateway {
    pub(super) fn start(mut self, core: &Core, admission: gateway::Admission, tasks: &mut TaskSet) -> Result<()> {
        let application = &core.application;
        self.options.owners = core.peers.owners();
        self.options.drain = core.ports.drain.clone();
        let component = application.component(names::SSH).context("the roots do not include an SshGateway")?;
        component.report_address(names::SSH, self.listener.local_addr()?);
        self.options.session_updates = Some(settings::ssh::follow(application, &component, tasks));
        let link = component.link_to(names::GATEWAY);
        let accounts = Arc::new(GatewayAccounts {
            resolver: self.resolver,
            admission,
            link,
            workspaces: core.api.server.accounts(),
        });
        ssh_gateway::start(self.listener, self.host_key, accounts, Arc::new(self.vms), self.options, tasks);
        Ok(())
    }
}

struct GatewayAccounts {
    resolver: Resolver,
    admission: gateway::Admission,
    link: Link,
    workspaces: apiserver::Accounts,
}

#[async_trait]
impl ssh_gateway::Accounts for GatewayAccounts {
    async fn keys(&self, account: &AtIdentifier) -> market::Result<(Did, Vec<keys::PublicKey>)> {
        let did = self.resolver.resolve(account).await.map_err(keys::resolve_error)?.did;
        let keys = keys::list(&self.resolver, &did).await?;
        Ok((did, keys.into_iter().map(|key| key.public_key).collect()))
    }

    async fn admit(&self, account: &Did) -> market::Result<()> {
        self.link.check().map_err(|denied| market::ErrorKind::Unavailable.error(denied))?;
        self.admission.check(account).await
    }

    async fn budget(&self, account: &Did) -> market::Result<Option<CallBudget>> {
        let budget = self.workspaces.call_budget(account.as_str()).await;
        budget.map(Some).map_err(|error| market::ErrorKind::Unavailable.error(error))
    }

    async fn logical_cluster(&self, account: &Did) -> market::Result<Option<String>> {
        let workspace = self.workspaces.get(account.as_str()).await;
        Ok(workspace.map_err(|error| market::ErrorKind::Unavailable.error(error))?.and_then(|found| found.spec.cluster))
    }
}

struct KeyRoutes {
    endpoint: Endpoint,
    resolver: Resolver,
}

#[async_trait]
impl gateway::SshGateway for KeyRoutes {
    fn describe(&self) -> Value {
        json!(self.endpoint)
    }

    async fn keys(&self, account: &Did) -> market::Result<Vec<Value>> {
        Ok(keys::list(&self.resolver, account).await?.iter().map(|key| json!(key)).collect())
    }

    async fn add_key(&self, repository: &Repository, public_key: &str, name: &str) -> market::Result<String> {
        Ok(keys::add(&self.resolver, repository, public_key, name).await?.to_string())
    }

    async fn remove_key(&self, repository: &Repository, rkey: &str) -> market::Result<bool> {
        keys::remove(&self.resolver, repository, rkey).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use applications::SshSessions;
    use std::net::Ipv4Addr;

    #[tokio::test]
    async fn a_taken_port_is_reported_and_stays_remembered() {
        let directory = tempfile::tempdir().unwrap();
        let config = SshConfig {
            listen: (Ipv4Addr::LOCALHOST, 0).into(),
            public_host: None,
            public_port: None,
            sessions: SshSessions::default(),
        };
        let ports = StablePorts::default();
        let first = BoundSshGateway::bind(&config, &ports, directory.path()).unwrap();
        let port = first.listener.local_addr().unwrap().port();

        BoundSshGateway::bind(&config, &ports, directory.path()).unwrap();
        let [finding] = ports.findings().try_into().unwrap();
        assert!(finding.message.starts_with(&format!("port {port} of --ssh-listen")), "{finding:?}");
        assert_eq!(std::fs::read_to_string(directory.path().join(PORT_FILE)).unwrap(), format!("{port}\n"));
    }
}
