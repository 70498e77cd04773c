//! Starts the test peer of `tests/interop/market-peer`, and sends it commands.
//!
//! The peer speaks only HTTP, so a link endpoint in this process carries its iroh traffic, as `dumbpipe` would.

use anyhow::{Context, Result, bail, ensure};
use e2e::gateway::{PASSWORD, block_on, string};
use e2e::market::{Account, LinkRelay, Network};
use e2e::{Streaming, WAIT_TIMEOUT, interop};
use serde_json::{Value, json};
use std::net::Ipv4Addr;
use std::time::Duration;
use tempfile::TempDir;

const OFFERING: &str = "com.publicdomainrelay.temp.market.offering";

/// The kind of the guests, which decides the address at which they reach this host's loopback interface.
#[derive(Clone, Copy)]
pub(crate) enum Guests {
    Sandboxes,
    Vms,
}

/// A running peer. Dropping it kills the process and its sandboxes.
pub(crate) struct Peer {
    /// The time that a command may take.
    pub(crate) timeout: Duration,
    process: Streaming,
    commands_sent: u32,
    /// The peer's loopback ports by name.
    ports: Value,
    endpoint: links::Endpoint,
    _directory: TempDir,
}

impl Peer {
    /// Starts the peer as a bidder, and waits until the relay lists its offering.
    pub(crate) fn bidder(network: &Network, relay: &LinkRelay, account: &Account, guests: Guests) -> Result<Self> {
        let mut peer = Self::start("bidder", network, relay, account, guests)?;
        let ticket = peer.expose("market")?;
        peer.call("offer", ticket)?;
        network.wait_for_offering(&account.did)?;
        Ok(peer)
    }

    /// Like [`Self::bidder`], with WebRTC as the only endpoint.
    pub(crate) fn webrtc_bidder(network: &Network, relay: &LinkRelay, account: &Account) -> Result<Self> {
        let mut peer = Self::start("bidder", network, relay, account, Guests::Sandboxes)?;
        peer.call("offerWebRtc", json!({"relayUrl": network.local.relay_url(), "port": peer.port("market")?}))?;
        network.wait_for_offering(&account.did)?;
        Ok(peer)
    }

    /// Starts the peer as a requester with a cluster.
    pub(crate) fn requester(network: &Network, relay: &LinkRelay, account: &Account, guests: Guests) -> Result<Self> {
        let mut peer = Self::start("requester", network, relay, account, guests)?;
        let ticket = peer.expose("cluster")?;
        peer.call("setClusterTicket", ticket)?;
        Ok(peer)
    }

    fn start(role: &str, network: &Network, relay: &LinkRelay, account: &Account, guests: Guests) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let input = json!({
            "role": role,
            "plcUrl": network.local.plc_url(),
            "pdsUrl": network.pds_url(),
            "handle": account.handle,
            "password": PASSWORD,
            "directory": directory.path(),
            "hostAddress": match guests {
                Guests::Sandboxes => "127.0.0.1",
                Guests::Vms => "10.0.2.2",
            },
        });
        let process = interop::start_script("market-peer/main.ts", &input)?;
        let options = links::Options { relays: vec![relay.url.parse()?], ..links::Options::default() };
        let endpoint = block_on(links::Endpoint::bind(links::SecretKey::generate(), options))?;
        block_on(async { tokio::time::timeout(WAIT_TIMEOUT, endpoint.online()).await })?;
        let ports = Value::Null;
        let mut peer =
            Self { timeout: WAIT_TIMEOUT, process, commands_sent: 0, ports, endpoint, _directory: directory };
        peer.ports = peer.call("listen", ())?;
        Ok(peer)
    }

    /// Forwards links to one of the peer's ports, and returns the ticket.
    fn expose(&self, name: &str) -> Result<String> {
        let handler = links::dumbpipe::forward_to((Ipv4Addr::LOCALHOST, self.port(name)?).into());
        block_on(async { self.endpoint.serve(links::dumbpipe::ALPN, handler) });
        Ok(self.ticket())
    }

    /// Returns the ticket of the peer's endpoint, which is also the short ticket of its bidder's sandboxes.
    pub(crate) fn ticket(&self) -> String {
        self.endpoint.ticket().to_string()
    }

    pub(crate) fn port(&self, name: &str) -> Result<u16> {
        Ok(serde_json::from_value(self.ports[name].clone())?)
    }

    /// Runs a command of `main.ts`, and returns its result. Fails as soon as the peer has found any fault.
    pub(crate) fn call(&mut self, command: &str, argument: impl Into<Value>) -> Result<Value> {
        self.commands_sent += 1;
        self.process.write_stdin(&format!("{}\n", json!([self.commands_sent, command, argument.into()])))?;
        let prefix = format!("reply {}: ", self.commands_sent);
        let mut reply: Value = serde_json::from_str(&self.process.wait_for_rest_of_line(&prefix, self.timeout)?)?;
        if let Some(error) = reply["error"].as_str() {
            bail!("the peer's {command} failed: {error}\n{}", self.output());
        }
        Ok(reply["output"].take())
    }

    /// Returns the peer's log, which includes the consoles of its sandboxes.
    pub(crate) fn output(&self) -> String {
        self.process.wait_for_output("", Duration::ZERO).unwrap_or_default()
    }

    /// Makes the requester rent from `bidder` through the iroh endpoint of its offering. Returns the receipt's key.
    pub(crate) fn rent(&mut self, bidder: &Account, mut order: Value) -> Result<String> {
        let offering = bidder.records(OFFERING)?.pop().context("the bidder has no offering")?;
        let mut endpoints = offering["value"]["endpoints"].as_array().into_iter().flatten();
        let iroh = endpoints.find(|endpoint| endpoint["kind"] == "iroh").context("the offering has no ticket")?;
        let client = self.endpoint.client(string(&iroh["address"])?.parse()?);
        let listener = block_on(tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
        order["bidder"] = json!(bidder.did);
        order["bidderUrl"] = format!("http://{}", listener.local_addr()?).into();
        block_on(async { drop(runtime::spawn(links::dumbpipe::proxy(listener, client))) });
        string(&self.call("rent", order)?)
    }

    /// Makes the bidder run the VM with this role in a sandbox, and returns the sandbox's root directory.
    pub(crate) fn boot(&mut self, role: &str) -> Result<String> {
        let ticket = self.ticket();
        string(&self.call("boot", json!({"role": role, "ticket": ticket}))?)
    }

    /// Requires that the other party has passed all of the peer's checks.
    pub(crate) fn teardown(mut self) -> Result<()> {
        let faults = self.call("faults", ())?;
        ensure!(faults == json!([]), "the peer found faults: {faults}");
        Ok(())
    }
}

/// Creates the peer's account, which trusts `other` and is trusted by it.
pub(crate) fn account(network: &Network, other: &Account) -> Result<Account> {
    let account = network.account("peer.test")?;
    account.vouch_for(&other.did)?;
    other.vouch_for(&account.did)?;
    Ok(account)
}
