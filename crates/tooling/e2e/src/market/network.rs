//! The AT Protocol servers and accounts of a test market, in which a *tenant* rents VMs from *bidders*.
//!
//! An account has a permanent ID (DID), a user name (handle) and a public repository of JSON records, which are grouped
//! into collections. The PLC directory resolves DIDs, the PDS hosts repositories, and the relay indexes them.

use super::{TENANT_HANDLE, bidder_handle};
use crate::gateway::{PASSWORD, block_on, string};
use crate::interop::ReferenceNetwork;
use crate::{WAIT_TIMEOUT, until};
use anyhow::{Context, Result};
use atproto::xrpc::{self, Call};
use atproto::{Did, HttpClient, HttpOptions, Secret, Url};
use atproto_server::{Listener, Listeners, LocalNetwork, submit_sign_in_form};
use serde_json::{Value, json};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use tokio::net::TcpListener;

const OFFERING_COLLECTION: &str = "com.publicdomainrelay.temp.market.offering";
const VOUCH_COLLECTION: &str = "sh.tangled.graph.vouch";

/// A PLC directory, a PDS and a relay.
pub struct Network {
    /// This project's servers, which run in the test process.
    pub local: LocalNetwork,
    /// The official PDS. If present, it hosts the accounts.
    pub reference: Option<ReferenceNetwork>,
    /// A client that may connect to these servers.
    pub http: HttpClient,
    ip: Ipv4Addr,
}

impl Network {
    /// Starts this project's servers on loopback.
    pub fn local() -> Result<Self> {
        Self::local_on(Ipv4Addr::LOCALHOST)
    }

    /// Starts this project's servers on `ip`, in the calling thread's network namespace.
    pub fn local_on(ip: Ipv4Addr) -> Result<Self> {
        Self::local_with(ip, |_| ())
    }

    /// Like [`Self::local_on`], with changed options. Their HTTP options also apply to [`Self::http`].
    pub fn local_with(ip: Ipv4Addr, configure: impl FnOnce(&mut atproto_server::Options)) -> Result<Self> {
        Self::on_store(Arc::new(store::Memory::new(Default::default())), ip, configure)
    }

    /// Starts the servers on free ports, with the accounts and records in `directory`.
    pub fn stored(directory: &Path) -> Result<Self> {
        let store =
            block_on(server_base::encryption::open_store(directory, None, store::embedded::Options::default()))?;
        Self::on_store(store, Ipv4Addr::LOCALHOST, |_| ())
    }

    fn on_store(
        store: Arc<dyn store::Store>,
        ip: Ipv4Addr,
        configure: impl FnOnce(&mut atproto_server::Options),
    ) -> Result<Self> {
        let mut http = HttpOptions { timeout: WAIT_TIMEOUT, ..HttpOptions::loopback() };
        http.allowed_networks.push(format!("{ip}/32").parse()?);
        let mut options = atproto_server::Options { http, ..atproto_server::Options::for_tests() };
        configure(&mut options);
        let http = options.http.clone();
        let bind = || block_on(async { Listener::new(TcpListener::bind((ip, 0)).await?) });
        let listeners = Listeners { plc: bind()?, pds: bind()?, relay: bind()? };
        let local = block_on(LocalNetwork::start(store, listeners, options))?;
        Ok(Self { local, reference: None, http: HttpClient::new(http), ip })
    }

    /// Starts the official PDS with accounts for the tenant and the bidders, and subscribes the local relay to it.
    pub fn reference(bidder_count: usize) -> Result<Self> {
        let network = Self::local()?;
        let bidder_handles: Vec<_> = (0..bidder_count).map(bidder_handle).collect();
        let handles: Vec<_> = bidder_handles.iter().map(String::as_str).chain([TENANT_HANDLE]).collect();
        let reference = ReferenceNetwork::start_with_directory(&handles, network.local.plc_url())?;
        let input = json!({"hostname": reference.pds_url.authority()});
        block_on(network.relay().call::<()>(&Call::procedure("com.atproto.sync.requestCrawl").json(&input)))?;
        Ok(Self { reference: Some(reference), ..network })
    }

    /// The PDS that hosts the accounts.
    pub fn pds_url(&self) -> &Url {
        self.reference.as_ref().map_or(self.local.pds_url(), |reference| &reference.pds_url)
    }

    fn relay(&self) -> xrpc::Client {
        xrpc::Client::new(self.http.clone(), self.local.relay_url().clone())
    }

    /// The flags that connect `serve` or `bidder run` to this network.
    pub fn flags(&self) -> Vec<String> {
        vec![
            format!("--atproto-allow-network={}/32", self.ip),
            "--atproto-allow-network=::1/128".into(),
            format!("--plc-url={}", self.local.plc_url()),
            format!("--handle-resolver={}", self.pds_url()),
            format!("--market-relay={}", self.local.relay_url()),
        ]
    }

    /// Signs in to the PDS with a password. On the local PDS, a missing account is created.
    pub fn account(&self, handle: &str) -> Result<Account> {
        if self.reference.is_none() {
            block_on(self.local.ensure_account(handle, PASSWORD))?;
        }
        let pds = xrpc::Client::new(self.http.clone(), self.pds_url().clone());
        let input = json!({"identifier": handle, "password": PASSWORD});
        let session: Value = block_on(pds.call(&Call::procedure("com.atproto.server.createSession").json(&input)))?;
        Ok(Account {
            did: string(&session["did"])?.parse()?,
            handle: handle.into(),
            pds: pds.with_bearer(Secret::new(string(&session["accessJwt"])?)),
        })
    }

    /// Approves an OAuth request as a user would in a browser. Returns the callback URL without requesting it.
    pub async fn approve(&self, handle: &str, authorization_url: &Url) -> Result<Url> {
        let Some(reference) = &self.reference else {
            return Ok(submit_sign_in_form(&self.http, authorization_url, handle, PASSWORD).await?);
        };
        let account = reference.accounts.iter().find(|account| account.handle.as_str() == handle);
        account.with_context(|| format!("{handle} has no account"))?.approve(authorization_url).await
    }

    /// Waits until the relay has indexed the record with which a bidder advertises itself.
    pub fn wait_for_offering(&self, bidder: &Did) -> Result<()> {
        let list = Call::query("com.atproto.sync.listReposByCollection").param("collection", OFFERING_COLLECTION);
        until("the bidder's offering", WAIT_TIMEOUT, || {
            let listing: Value = block_on(self.relay().call(&list))?;
            Ok(listing["repos"].as_array().is_some_and(|repos| repos.contains(&json!({"did": bidder}))))
        })
    }
}

/// An account with a password session.
#[derive(Clone)]
pub struct Account {
    /// The DID.
    pub did: Did,
    /// The handle.
    pub handle: String,
    /// A client that is signed in to the account's PDS.
    pub pds: xrpc::Client,
}

impl Account {
    /// Publishes that this account trusts `subject`.
    pub fn vouch_for(&self, subject: &Did) -> Result<()> {
        let record = json!({"$type": VOUCH_COLLECTION, "kind": "vouch", "createdAt": "2026-01-01T00:00:00Z"});
        let input = json!({"repo": self.did, "collection": VOUCH_COLLECTION, "rkey": subject, "record": record});
        block_on(self.pds.call::<Value>(&Call::procedure("com.atproto.repo.putRecord").json(&input)))?;
        Ok(())
    }

    /// Returns the `uri`, `cid` (content hash) and `value` of up to 100 records of a collection.
    pub fn records(&self, collection: &str) -> Result<Vec<Value>> {
        let list = Call::query("com.atproto.repo.listRecords").param("repo", &self.did).param("collection", collection);
        let mut listing: Value = block_on(self.pds.call(&list.param("limit", "100")))?;
        Ok(serde_json::from_value(listing["records"].take())?)
    }
}
