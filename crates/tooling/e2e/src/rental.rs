//! Test harness for renting plain VMs.
//!
//! A [`RentalEnv`] runs a *gateway*, which rents VMs for its users, and the hosts that run them (*bidders*). One
//! account, the *tenant*, is signed in. The VMs boot the image that [`guest_image`] returns.

mod image;

pub use image::{cache_dir, guest_image, is_debian, timeout};
pub use test_artifacts::GUEST_IMAGE_VARIABLE as IMAGE_VARIABLE;

use crate::gateway::{block_on, cookie, http_client, output, send, string};
use crate::market::{Account, Launch, Market, MarketOptions, Network};
use crate::{Artifacts, Cli, CommandOutput, Machine, WAIT_TIMEOUT, program, until};
use anyhow::{Context, Result, bail, ensure};
use atproto::http::{Request, Response, origin};
use atproto::xrpc::{self, Call};
use atproto::{Secret, Url};
use http::header;
use os_linux::process::{Process, ProcessId, start_ticks};
use serde_json::{Value, json};

/// The tenant's handle under `dev up`.
pub const DEV_TENANT_HANDLE: &str = "first.test";

/// A gateway and its bidders. Dropping it without [`Self::teardown`] prints the logs and the guests' consoles.
pub struct RentalEnv {
    /// The gateway's URL.
    pub gateway_url: Url,
    /// The account that rents VMs. The CLI is logged in to it.
    pub tenant: Account,
    /// The bidders' accounts.
    pub bidders: Vec<Account>,
    /// The tenant's browser session on the gateway, as a `name=value` cookie.
    pub cookie: String,
    /// The password of all accounts.
    pub password: String,
    servers: Servers,
}

enum Servers {
    /// `dev up`, with its arguments.
    Dev(Cli, Vec<String>),
    Market(Box<Market>),
}

impl RentalEnv {
    /// Runs `dev up` with the guest image, and with `serve_flags` for its server.
    pub fn start(serve_flags: &[&str]) -> Result<Self> {
        crate::acquire_vm_slot()?;
        let cli = Cli::new(Artifacts::from_environment()?)?;
        let image_flag = format!("--guest-image={}", guest_image()?.display());
        let up = ["dev", "up", &image_flag, "--", "--no-prepare"].into_iter().chain(serve_flags.iter().copied());
        let up: Vec<String> = up.map(String::from).collect();
        program::run(cli.command("").args(&up), b"", timeout())?.ok()?;
        cli.output("dev login")?;
        let status = cli.json("dev status")?;
        let (gateway_url, password) = (string(&status["gateway"])?.parse()?, string(&status["password"])?);
        let pds_url = string(&status["network"]["pds"])?.parse()?;
        let account = |handle| open_account(&pds_url, handle, &password);
        Ok(Self {
            tenant: account(DEV_TENANT_HANDLE)?,
            bidders: vec![account("bidder1.test")?, account("bidder2.test")?],
            cookie: sign_in(&gateway_url, DEV_TENANT_HANDLE, &password)?,
            gateway_url,
            password,
            servers: Servers::Dev(cli, up),
        })
    }

    /// Runs `serve` with `serve_flags` and one `bidder run`, with the accounts on the reference PDS.
    pub fn on_reference_pds(serve_flags: &[&str]) -> Result<Self> {
        let bidders = vec![Launch::with_flags(&["--webrtc-address=127.0.0.1"])];
        let options = MarketOptions { gateway: Launch::with_flags(serve_flags), bidders, ..MarketOptions::new(1) };
        Self::on_market(Network::reference(1)?, options)
    }

    /// Runs the separate processes of a [`Market`], and gives each bidder the guest image.
    pub fn on_market(network: Network, mut options: MarketOptions) -> Result<Self> {
        let image_flag = [format!("--guest-image={}", guest_image()?.display())];
        options.bidders = options.bidders.iter().map(|launch| launch.with_defaults(&image_flag)).collect();
        let market = Market::start_on(Artifacts::from_environment()?, network, options)?;
        Ok(Self {
            gateway_url: market.gateway.url.clone(),
            tenant: market.tenant.clone(),
            bidders: market.bidders.iter().map(|bidder| bidder.account.clone()).collect(),
            cookie: cookie_text(market.session.clone())?,
            password: crate::gateway::PASSWORD.into(),
            servers: Servers::Market(Box::new(market)),
        })
    }

    /// The tenant's CLI. Under `dev up`, `cli().json("dev status")` has the URLs of all servers.
    pub fn cli(&self) -> &Cli {
        match &self.servers {
            Servers::Dev(cli, _) => cli,
            Servers::Market(market) => &market.cli,
        }
    }

    /// The separate processes. Fails under `dev up`.
    pub fn market(&self) -> Result<&Market> {
        let Servers::Market(market) = &self.servers else { bail!("`dev up` runs all servers in one process") };
        Ok(market)
    }

    /// Signs another account in to the gateway, such as `second.test`, and returns its cookie.
    pub fn sign_in(&self, handle: &str) -> Result<String> {
        match &self.servers {
            Servers::Dev(..) => sign_in(&self.gateway_url, handle, &self.password),
            Servers::Market(market) => cookie_text(market.sign_in(handle)?),
        }
    }

    /// Sends a call to the gateway in the browser session `cookie`. An error status is not an error.
    pub fn send_as(&self, cookie: &str, call: &Call) -> Result<Response> {
        let request = call.to_request(&self.gateway_url).header(header::ORIGIN, origin(&self.gateway_url));
        send(request.header(header::COOKIE, cookie))
    }

    /// Calls a procedure of `computer.socialweb.vm`, such as `releaseVm`, as the tenant.
    pub fn call(&self, method: &str, input: &Value) -> Result<Value> {
        let call = Call::procedure(&format!("computer.socialweb.vm.{method}")).json(input);
        let response = self.send_as(&self.cookie, &call)?;
        if response.status.is_success() && response.body.is_empty() {
            return Ok(Value::Null);
        }
        output(&response).with_context(|| format!("{method} failed"))
    }

    /// Returns the tenant's newest rental of this name.
    pub fn vm(&self, name: &str) -> Result<Value> {
        output(&self.send_as(&self.cookie, &Call::query("computer.socialweb.vm.getVm").param("name", name))?)
    }

    /// Waits until a rental has a phase, such as `Ready`, and returns it. Fails if the rental ends instead.
    pub fn wait_for_phase(&self, name: &str, phase: &str) -> Result<Value> {
        let mut vm = Value::Null;
        until(&format!("the VM {name} to be {phase}"), timeout(), || {
            vm = self.vm(name)?;
            ensure!(vm["phase"] == phase || vm["phase"] != "Ended", "the rental has ended");
            Ok(vm["phase"] == phase)
        })
        .with_context(|| format!("the rental is {vm}"))?;
        Ok(vm)
    }

    /// Requests a VM, such as `{"name": "web"}`, and returns the rental when it is ready.
    pub fn rent(&self, mut request: Value) -> Result<Value> {
        if request["readyTimeoutSeconds"].is_null() {
            request["readyTimeoutSeconds"] = timeout().as_secs().into();
        }
        self.call("requestVm", &json!({"request": request, "secrets": []}))?;
        self.wait_for_phase(&string(&request["name"])?, "Ready")
    }

    /// Runs a shell command in a rented VM, through `vm ssh`. A nonzero exit status is not an error.
    pub fn ssh(&self, name: &str, command: &str) -> Result<CommandOutput> {
        self.run(&["vm", "ssh", name, "--", command], b"")
    }

    /// Runs the tenant's CLI with arguments that may contain spaces, and with enough time to boot a VM.
    pub fn run(&self, arguments: &[&str], input: &[u8]) -> Result<CommandOutput> {
        Self::run_command(self.cli().command("").args(arguments), input)
    }

    /// Runs a command with enough time to boot a VM.
    pub fn run_command(command: &mut std::process::Command, input: &[u8]) -> Result<CommandOutput> {
        program::run(command, input, timeout())
    }

    /// Releases a VM, and returns the rental when it has ended.
    pub fn release(&self, name: &str) -> Result<Value> {
        self.call("releaseVm", &json!({"name": name}))?;
        self.wait_for_phase(name, "Ended")
    }

    /// Lists the VMs on all bidders.
    pub fn machines(&self) -> Result<Vec<Machine>> {
        match &self.servers {
            Servers::Dev(cli, _) => cli.dev_machines(),
            Servers::Market(market) => market.machines(),
        }
    }

    /// Waits until no bidder has a VM.
    pub fn wait_for_no_machines(&self) -> Result<()> {
        until("the release of all rented VMs", timeout(), || Ok(self.machines()?.is_empty()))
    }

    /// Kills the gateway with SIGKILL. Under `dev up`, this also kills the bidders, but not their VMs.
    pub fn crash_gateway(&self) -> Result<()> {
        if let Servers::Market(market) = &self.servers {
            market.gateway.env.crash();
            return Ok(());
        }
        let pid = serde_json::from_value(self.cli().json("dev status")?["pid"].take())?;
        let start_ticks = start_ticks(pid)?.context("the daemon has exited")?;
        let process = Process::open(ProcessId { pid, start_ticks })?.context("the daemon has exited")?;
        let has_exited = test_support::stop_and_reserve_ports(pid, || {
            process.kill()?;
            process.wait_ended(WAIT_TIMEOUT)
        })?;
        ensure!(has_exited, "the daemon did not exit");
        Ok(())
    }

    /// Starts the gateway again after [`Self::crash_gateway`].
    pub fn restart_gateway(&self) -> Result<()> {
        match &self.servers {
            Servers::Dev(cli, up) => program::run(cli.command("").args(up), b"", timeout())?.ok().map(drop),
            Servers::Market(market) => market.gateway.env.start(),
        }
    }

    /// Waits until all VMs are gone, and stops the servers. Call it at the end of a successful test.
    pub fn teardown(self) -> Result<()> {
        self.wait_for_no_machines()?;
        match self.servers {
            Servers::Dev(cli, _) => cli.teardown(),
            Servers::Market(market) => market.teardown(),
        }
    }
}

fn open_account(pds_url: &Url, handle: &str, password: &str) -> Result<Account> {
    let pds = xrpc::Client::new(http_client(), pds_url.clone());
    let input = json!({"identifier": handle, "password": password});
    let session: Value = block_on(pds.call(&Call::procedure("com.atproto.server.createSession").json(&input)))?;
    Ok(Account {
        did: string(&session["did"])?.parse()?,
        handle: handle.into(),
        pds: pds.with_bearer(Secret::new(string(&session["accessJwt"])?)),
    })
}

/// Signs in with OAuth at the embedded PDS.
fn sign_in(gateway_url: &Url, handle: &str, password: &str) -> Result<String> {
    let input = json!({"handle": handle}).to_string();
    let started = send(Request::post(gateway_url.join("/oauth/login")?, "application/json", input))?;
    let form_url = string(&output(&started)?["url"])?.parse()?;
    let callback_url = block_on(atproto_server::submit_sign_in_form(&http_client(), &form_url, handle, password))?;
    cookie_text(cookie(&send(Request::get(callback_url).header(header::COOKIE, cookie_text(cookie(&started)?)?))?)?)
}

fn cookie_text(credential: crate::gateway::Credential) -> Result<String> {
    let crate::gateway::Credential::Cookie(cookie) = credential else { bail!("the session is not a cookie") };
    Ok(cookie)
}
