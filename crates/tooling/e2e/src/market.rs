//! Test harness for the compute market, in which a cluster server (the *gateway*) rents its nodes from other hosts
//! (*bidders*).
//!
//! A [`Market`] runs an AT Protocol network for the accounts, a *link relay* through which the parties connect, a
//! gateway and any number of bidders. One account, the *tenant*, is signed in to the gateway. By default the tenant and
//! each bidder *vouch* for each other: they publish the records of trust that the default policy requires.

mod bidder;
mod network;
mod service;

pub use bidder::Bidder;
pub use network::{Account, Network};
pub use service::{Launch, LinkRelay};

use crate::gateway::{Credential, GatewayEnv, block_on, cookie, output, string};
use crate::{Artifacts, Cli, Kubectl, Machine, Mode, TestEnv, WAIT_TIMEOUT, until};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::net::{IpAddr, Ipv4Addr};

/// The handle of the account that is signed in to the gateway.
pub const TENANT_HANDLE: &str = "tenant1.test";

/// The processes of a [`Market`].
#[derive(Clone, Debug)]
pub struct MarketOptions {
    /// `relay link`.
    pub relay: Launch,
    /// The address on which the link relay listens.
    pub relay_ip: IpAddr,
    /// `serve`. The test process must be able to reach its loopback ports.
    pub gateway: Launch,
    /// One `bidder run` each. Their flags override the harness's own, such as `--cpus`.
    pub bidders: Vec<Launch>,
    /// Whether the tenant and the bidders vouch for each other.
    pub vouch: bool,
    /// How the gateway runs.
    pub gateway_mode: Mode,
    /// How the bidders run.
    pub bidder_mode: Mode,
}

impl MarketOptions {
    /// Returns the options of a market on loopback.
    pub fn new(bidder_count: usize) -> Self {
        Self {
            relay: Launch::default(),
            relay_ip: Ipv4Addr::LOCALHOST.into(),
            gateway: Launch::default(),
            bidders: vec![Launch::default(); bidder_count],
            vouch: true,
            gateway_mode: Mode::Vms,
            bidder_mode: Mode::Vms,
        }
    }

    /// Like [`Self::new`], but the gateway and the bidders run in this process, with simulated nodes.
    pub fn simulated(bidder_count: usize) -> Self {
        Self::with_mode(Mode::InProcess, bidder_count)
    }

    /// Like [`Self::new`], with one mode for the gateway and the bidders.
    pub fn with_mode(mode: Mode, bidder_count: usize) -> Self {
        Self { gateway_mode: mode, bidder_mode: mode, ..Self::new(bidder_count) }
    }
}

/// A running market. Dropping it without [`Self::teardown`] prints the logs, and kills all processes and VMs.
pub struct Market {
    /// The gateway. `gateway.env` kills and restarts it.
    pub gateway: GatewayEnv,
    /// The bidders, whose handles are `bidder1.test`, `bidder2.test` and so on.
    pub bidders: Vec<Bidder>,
    /// The link relay.
    pub relay: LinkRelay,
    /// The AT Protocol network.
    pub network: Network,
    /// The account that rents nodes.
    pub tenant: Account,
    /// The tenant's browser session on the gateway.
    pub session: Credential,
    /// A CLI that is logged in as the tenant.
    pub cli: Cli,
}

impl Market {
    /// Starts a market on loopback.
    pub fn start(bidder_count: usize) -> Result<Self> {
        Self::with_options(MarketOptions::new(bidder_count))
    }

    /// Starts a market with [`MarketOptions::simulated`].
    pub fn simulated(bidder_count: usize, gateway_flags: &[&str]) -> Result<Self> {
        Self::with_mode(Mode::InProcess, bidder_count, gateway_flags)
    }

    /// Starts a market with [`MarketOptions::with_mode`].
    pub fn with_mode(mode: Mode, bidder_count: usize, gateway_flags: &[&str]) -> Result<Self> {
        let gateway = Launch::with_flags(gateway_flags);
        Self::with_options(MarketOptions { gateway, ..MarketOptions::with_mode(mode, bidder_count) })
    }

    /// Starts a market whose AT Protocol network is on loopback.
    pub fn with_options(options: MarketOptions) -> Result<Self> {
        Self::start_on(Artifacts::from_environment()?, Network::local()?, options)
    }

    /// Starts a market on `network`, and waits until the gateway can discover all bidders.
    pub fn start_on(artifacts: Artifacts, network: Network, options: MarketOptions) -> Result<Self> {
        let relay = LinkRelay::start(&artifacts, options.relay_ip, &options.relay)?;
        Self::start_with_relay(artifacts, network, relay, options)
    }

    /// Like [`Self::start_on`], with a link relay that is running already.
    pub fn start_with_relay(
        artifacts: Artifacts,
        network: Network,
        relay: LinkRelay,
        options: MarketOptions,
    ) -> Result<Self> {
        let mode = options.gateway_mode;
        Self::start_with_gateway(artifacts.clone(), network, relay, options, |launch| {
            let [launcher, flags] =
                [&launch.launcher, &launch.flags].map(|words| words.iter().map(String::as_str).collect::<Vec<_>>());
            let mut env = TestEnv::without_server(artifacts, &flags)?;
            env.set_launcher(&launcher);
            env.set_mode(mode)?;
            env.start()?;
            GatewayEnv::connect(env)
        })
    }

    /// Like [`Self::start_with_relay`]. `start_gateway` gets the flags that connect `serve` to the market.
    pub fn start_with_gateway(
        artifacts: Artifacts,
        network: Network,
        relay: LinkRelay,
        options: MarketOptions,
        start_gateway: impl FnOnce(&Launch) -> Result<GatewayEnv>,
    ) -> Result<Self> {
        if options.gateway_mode == Mode::Vms || options.bidder_mode == Mode::Vms {
            crate::acquire_vm_slot()?;
        }
        let tenant = network.account(TENANT_HANDLE)?;
        let mut shared_flags = network.flags();
        shared_flags.push(format!("--link-relay={}", relay.url));

        let mut bidders = Vec::new();
        for (index, launch) in options.bidders.iter().enumerate() {
            let account = network.account(&bidder_handle(index))?;
            if options.vouch {
                tenant.vouch_for(&account.did)?;
                account.vouch_for(&tenant.did)?;
            }
            let launch = launch.with_defaults(&shared_flags);
            bidders.push(Bidder::with_mode(options.bidder_mode, &artifacts, account, &launch)?);
        }

        shared_flags.extend(["--gateway-listen=127.0.0.1:0", "--allow-anyone", "--no-prepare"].map(String::from));
        let gateway = start_gateway(&options.gateway.with_defaults(&shared_flags))?;
        for bidder in &bidders {
            network.wait_for_offering(&bidder.account.did)?;
        }
        let session = sign_in(&gateway, &network, TENANT_HANDLE)?;
        let market = Self { gateway, bidders, relay, network, tenant, session, cli: Cli::new(artifacts)? };
        market.log_in_cli()?;
        Ok(market)
    }

    /// Returns the flags that connect a further bidder to this market, followed by `flags`.
    pub fn bidder_launch(&self, flags: &[&str]) -> Launch {
        let relay_flag = format!("--link-relay={}", self.relay.url);
        Launch::with_flags(flags).with_defaults(&[relay_flag]).with_defaults(&self.network.flags())
    }

    /// Signs an existing account in to the gateway with OAuth, and returns its browser session.
    pub fn sign_in(&self, handle: &str) -> Result<Credential> {
        sign_in(&self.gateway, &self.network, handle)
    }

    fn log_in_cli(&self) -> Result<()> {
        let login = self.cli.stream(&format!("login {TENANT_HANDLE} --gateway {}", self.gateway.url))?;
        let prompt = login.wait_for_output("Waiting for approval", WAIT_TIMEOUT)?;
        let code = regex::Regex::new("[A-Z]{4}-[A-Z]{4}")?.find(&prompt).context("`login` printed no code")?;
        self.gateway.call(&self.session, "approveDeviceLogin", &json!({"userCode": code.as_str()}))?;
        let (status, text) = login.wait(WAIT_TIMEOUT)?;
        ensure!(status.success(), "`login` failed: {text}");
        Ok(())
    }

    /// Runs the tenant's `cluster create` with `flags`, and returns a kubectl that survives restarts of the gateway.
    /// Unless `flags` has a `--node-provider`, the cluster rents all of its nodes.
    pub fn cluster(&self, name: &str, flags: &[&str]) -> Result<Kubectl> {
        let flags = flags.join(" ");
        let provider = if flags.contains("--node-provider") { "" } else { "--node-provider market" };
        self.cli.output(&format!("cluster create {name} {provider} {flags}"))?;
        self.cli.kubectl(&format!("{name}.kubeconfig"), name)
    }

    /// Lists the VMs of all bidders.
    pub fn machines(&self) -> Result<Vec<Machine>> {
        Ok(self.bidders.iter().map(Bidder::machines).collect::<Result<Vec<_>>>()?.concat())
    }

    /// Waits until a bidder has a VM, and returns the first such bidder.
    pub fn wait_for_winner(&self) -> Result<&Bidder> {
        let mut winner = None;
        until("a VM on a bidder", WAIT_TIMEOUT, || {
            winner = self.bidders.iter().find(|bidder| bidder.machines().is_ok_and(|machines| !machines.is_empty()));
            Ok(winner.is_some())
        })?;
        winner.context("no bidder has a VM")
    }

    /// Waits until no bidder has a VM.
    pub fn wait_for_no_machines(&self) -> Result<()> {
        until("the release of all rented VMs", WAIT_TIMEOUT, || Ok(self.machines()?.is_empty()))
    }

    /// Stops all processes at the end of a successful test. Fails if a VM remains or a process exits with an error.
    pub fn teardown(self) -> Result<()> {
        self.wait_for_no_machines()?;
        self.gateway.env.teardown()?;
        self.bidders.into_iter().try_for_each(Bidder::teardown)?;
        self.relay.teardown()
    }
}

fn bidder_handle(index: usize) -> String {
    format!("bidder{}.test", index + 1)
}

/// Signs an existing account in to `gateway` with OAuth, and returns its browser session.
pub fn sign_in(gateway: &GatewayEnv, network: &Network, handle: &str) -> Result<Credential> {
    let response = gateway.request_sign_in(&json!({"handle": handle}))?;
    let callback_url = block_on(network.approve(handle, &string(&output(&response)?["url"])?.parse()?))?;
    cookie(&gateway.get(&cookie(&response)?, callback_url.as_str())?)
}
