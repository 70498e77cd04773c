//! Hosts the bidder's AT Protocol account on an embedded account server (PDS). The *bidder* is the server that rents
//! out this host's VMs. The `--local-repository` flag enables this mode. A rented VM that may rent
//! further VMs hosts its account in the same way.
//!
//! A *PLC directory* is a web service that registers account IDs (DIDs). It keeps a log of signed *operations* for each
//! ID. The embedded server writes to its own private PLC directory. [`LocalRepository::register`] copies the log to the
//! public one.

use super::ports::bind_preferred;
use anyhow::{Context, Result, ensure};
use applications::names::REPOSITORY_PUBLIC;
use atproto::http::Request;
use atproto::{HttpClient, Network, Resolver, Secret, Url};
use atproto_server::{Listener, Listeners, LocalNetwork};
use ingress_relay::RelayUrl;
use market::Repository;
use serde_json::Value;
use server_base::findings::probe;
use server_base::relay_exposure;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::sync::Arc;
use store::Store;
use vault::{Expected, Vault};

const PASSWORD_PATH: &str = "bidder/repository-password";

/// The addresses of a hosted repository.
pub struct LocalRepositoryConfig {
    /// The address on which to serve it over HTTP.
    pub listen: SocketAddr,
    /// The URL at which other hosts reach that address.
    pub url: Option<Url>,
    /// The ingress relay that gives it a public URL instead.
    pub relay: Option<RelayUrl>,
}

impl LocalRepositoryConfig {
    /// Fails if the directory at `plc_url` would publish an address that other hosts cannot reach.
    pub fn validate(&self, plc_url: &Url) -> Result<()> {
        // The directory publishes the URL permanently, so a private address is acceptable only on a test network.
        let is_test_network = plc_url.scheme() == "http";
        ensure!(
            is_test_network || !self.url.as_ref().is_some_and(is_loopback),
            "other hosts cannot reach a --local-repository-url on loopback, and {plc_url} would publish it permanently; \
             pass a public URL, or the directory of a local network as --plc-url"
        );
        let is_public = self.url.is_some() || self.relay.as_ref().is_some_and(|relay| !relay.is_localhost());
        ensure!(
            is_public || is_test_network && !self.listen.ip().is_unspecified(),
            "other hosts must reach the repository; pass its public address as --local-repository-url, or a public \
             ingress relay as --local-repository-relay"
        );
        Ok(())
    }
}

/// Whether a URL leads each client to its own host, as one with an unspecified address does too.
fn is_loopback(url: &Url) -> bool {
    let host = probe::host_of(url);
    match host.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback() || address.is_unspecified(),
        Err(_) => probe::is_localhost(host),
    }
}

/// A running account server with one account.
pub struct LocalRepository {
    /// The server.
    pub server: LocalNetwork,
    /// Resolves the account in the private directory.
    pub resolver: Resolver,
    /// The account's records.
    pub repository: Repository,
    /// The account's password.
    pub password: Secret,
    /// Serves the repository's public URL, if that is at an ingress relay.
    pub relay_client: Option<ingress_relay::Client>,
}

impl LocalRepository {
    /// Starts the server, and creates the account if necessary. For port 0, prefers and updates `last_port`.
    pub async fn start(
        config: &LocalRepositoryConfig,
        allowed_networks: &[Network],
        handle: &str,
        store: Arc<dyn Store>,
        vault: &dyn Vault,
        last_port: &mut u16,
    ) -> Result<Self> {
        let address = config.listen;
        let socket = match address.port() {
            0 => bind_preferred(address.ip(), last_port)?,
            _ => socket_handover::bind(address).with_context(|| format!("cannot listen on {address}"))?,
        };
        let relay_client = match &config.relay {
            Some(relay) => {
                Some(relay_exposure::start(vault, REPOSITORY_PUBLIC, relay.clone(), socket.local_addr()?).await?)
            }
            None => None,
        };
        let mut pds = Listener::new(socket)?;
        let relay_url = relay_client.as_ref().map(|client| client.url().clone());
        pds.url = relay_url.or_else(|| config.url.clone()).unwrap_or(pds.url);
        let listeners = Listeners { pds, plc: Listener::loopback(0).await?, relay: Listener::loopback(0).await? };
        // The password is a long random value, which needs no slow hash.
        let mut options = atproto_server::Options { password_iterations: NonZeroU32::MIN, ..Default::default() };
        let mut own_http = options.http.clone();
        own_http.allowed_networks.extend_from_slice(allowed_networks);
        // Visitors can make the server fetch URLs, so it gets no implicit access to loopback.
        options.http.allowed_networks = allowed_networks.to_vec();
        let server = LocalNetwork::start(store, listeners, options).await.context("cannot start the repository")?;

        let password = load_or_generate_password(vault).await?;
        let did = server.ensure_account(handle, password.expose()).await?.did;
        let handles = atproto::HandleResolution::Service(server.pds_url().clone());
        let resolver_options = atproto::ResolverOptions::new(server.plc_url().clone(), handles);
        let resolver = Resolver::new(HttpClient::new(own_http), resolver_options);
        let repository = Repository::password(resolver.clone(), did, password.clone());
        Ok(Self { repository, password, resolver, server, relay_client })
    }

    /// Submits the operations that the directory at `plc_url` does not have yet.
    pub async fn register(&self, http: &HttpClient, plc_url: &Url) -> Result<()> {
        let failed = || format!("cannot register {} at {plc_url}", self.repository.did());
        let registered = self.read_log(http, plc_url).await.with_context(failed)?.len();
        for operation in self.read_log(self.resolver.http(), self.server.plc_url()).await?.iter().skip(registered) {
            let url = plc_url.join(&format!("/{}", self.repository.did()))?;
            let request = Request::post(url, "application/json", operation.to_string());
            let status = http.send(request).await.with_context(failed)?.status;
            ensure!(status.is_success(), "{}: the directory returned {status}", failed());
        }
        Ok(())
    }

    /// Deletes the account, and tombstones its DID in the directory at `plc_url`. It can be repeated after a failure.
    pub async fn tombstone(&self, http: &HttpClient, plc_url: &Url) -> Result<()> {
        self.server.tombstone(self.repository.did()).await?;
        self.register(http, plc_url).await
    }

    async fn read_log(&self, http: &HttpClient, plc_url: &Url) -> Result<Vec<Value>> {
        let response = http.send(Request::get(plc_url.join(&format!("/{}/log", self.repository.did()))?)).await?;
        if response.status == http::StatusCode::NOT_FOUND {
            return Ok(Vec::new());
        }
        response.json().with_context(|| format!("the directory returned {} and no log", response.status))
    }
}

async fn load_or_generate_password(vault: &dyn Vault) -> Result<Secret> {
    if let Some(stored) = vault.get(PASSWORD_PATH).await? {
        return Ok(Secret::new(std::str::from_utf8(stored.value.expose())?));
    }
    let password = atproto::random_token();
    vault.put(PASSWORD_PATH, password.as_bytes(), Expected::Absent).await?;
    Ok(Secret::new(password))
}

#[cfg(test)]
mod tests {
    use super::*;
    use atproto::ResolveError;
    use std::net::Ipv4Addr;

    #[test]
    fn only_a_test_network_registers_a_url_on_loopback() {
        let validate = |url: &str, plc_url: &str| {
            let listen = (Ipv4Addr::UNSPECIFIED, 2600).into();
            let config = LocalRepositoryConfig { listen, url: Some(url.parse().unwrap()), relay: None };
            config.validate(&plc_url.parse().unwrap())
        };
        validate("https://repository.test", "https://plc.test").unwrap();
        for url in ["http://127.0.0.1:2600", "https://[::1]", "http://0.0.0.0:2600", "http://pds.localhost"] {
            validate(url, "http://plc.test").unwrap();
            let error = validate(url, "https://plc.test").unwrap_err().to_string();
            assert!(error.contains("--local-repository-url") && error.contains("--plc-url"), "{url}: {error}");
        }
    }

    #[tokio::test]
    async fn a_tombstone_reaches_the_public_directory() -> Result<()> {
        let public = LocalNetwork::in_memory(atproto_server::Options::for_tests()).await?;
        let resolver = public.resolver();
        let store: Arc<dyn Store> = Arc::new(store::Memory::new(Default::default()));
        let vault = vault::Embedded::new(store.clone());
        let config = LocalRepositoryConfig { listen: (Ipv4Addr::LOCALHOST, 0).into(), url: None, relay: None };
        let networks: [Network; 1] = ["127.0.0.1/32".parse()?];
        let local = LocalRepository::start(&config, &networks, "guest.test", store, &vault, &mut 0).await?;
        let did = local.repository.did();
        local.register(resolver.http(), public.plc_url()).await?;
        resolver.refresh_did(did).await?;

        for _ in 0..2 {
            local.tombstone(resolver.http(), public.plc_url()).await?;
            assert_eq!(resolver.refresh_did(did).await, Err(ResolveError::Tombstoned(did.clone())));
        }
        Ok(())
    }
}
