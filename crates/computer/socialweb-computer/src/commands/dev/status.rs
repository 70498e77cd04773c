//! `dev status` and `dev env`.
//!
//! Both print the addresses of the development environment: its gateway (the public API and web console) and its AT
//! Protocol identity directory (PLC), account server (PDS) and relay. The `Record` is the file `dev.json`, which the
//! environment's daemon writes.

use super::daemon::SAMPLE_HANDLES;
use super::environment::{Environment, Record};
use super::process;
use crate::output::Format;
use crate::remote::GatewayUrl;
use anyhow::{Context, Result};
use bidder_server::manifest_version;
use serde::Serialize;
use serde_json::json;
use server::SshEndpoint;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

/// Exit code for a stopped environment. It matches `systemctl status`.
const NOT_RUNNING_EXIT_CODE: u8 = 3;
const NOT_RUNNING: &str = "the development environment is not running; start it with `socialweb-computer dev up`";

/// The status of a running environment.
#[derive(Serialize)]
pub(super) struct Status {
    running: bool,
    pid: u32,
    state: PathBuf,
    log: PathBuf,
    pub(super) gateway: GatewayUrl,
    /// Absent if the server has not published its SSH endpoint.
    ssh: Option<SshEndpoint>,
    #[serde(flatten)]
    pub(super) record: Record,
}

impl Status {
    /// Fails unless the environment is running and ready.
    pub(super) async fn read(environment: &Environment) -> Result<Self> {
        let pid = process::find(environment)?.context(NOT_RUNNING)?.id().pid;
        let log = environment.log_file();
        environment.connect().await.with_context(|| format!("process {pid} is not ready; see {}", log.display()))?;
        Ok(Self {
            running: true,
            pid,
            state: environment.directory.clone(),
            log,
            gateway: environment.gateway_url()?,
            ssh: SshEndpoint::read(&environment.directory),
            record: environment.read_record()?.context("dev.json is missing")?,
        })
    }

    fn describe(&self) -> String {
        let Record { password, accounts, network, bidders, link_relay, guest_image, .. } = &self.record;
        let [accounts, bidders] = [accounts, bidders]
            .map(|accounts| accounts.iter().map(|account| account.handle.as_str()).collect::<Vec<_>>().join(", "));
        let ssh = self.ssh.as_ref().map_or("-".into(), |ssh| ssh.local_command(&self.state, SAMPLE_HANDLES[0]));
        let guest_image = match guest_image.as_deref().filter(|directory| manifest_version(directory).is_some()) {
            Some(directory) => directory.display().to_string(),
            None => "none; to rent plain VMs, run `socialweb-computer bidder image build`".into(),
        };
        [
            format!("the development environment is running as process {}\n", self.pid),
            format!("console:   {}", self.gateway),
            format!("ssh:       {ssh}"),
            format!("accounts:  {accounts}"),
            format!("bidders:   {bidders}"),
            format!("VM image:  {guest_image}"),
            format!("password:  {password}\n"),
            format!("PLC:       {}", network.plc),
            format!("PDS:       {}", network.pds),
            format!("relay:     {}", network.relay),
            format!("links:     {link_relay}"),
            format!("tunnels:   {}", self.record.ingress_relay.as_ref().map_or("none".into(), ToString::to_string)),
            format!("state:     {}", self.state.display()),
            format!("log:       {}\n", self.log.display()),
            "next: open the console and sign in with one of the accounts, or run `socialweb-computer dev login`".into(),
        ]
        .join("\n")
    }
}

/// Runs `dev status`.
pub(super) async fn print(environment: &Environment, output: Format) -> Result<ExitCode> {
    if process::find(environment)?.is_none() {
        let state = environment.directory.to_string_lossy();
        output.print(&json!({"running": false, "state": state}), || NOT_RUNNING.to_owned())?;
        return Ok(ExitCode::from(NOT_RUNNING_EXIT_CODE));
    }
    let status = Status::read(environment).await?;
    output.print(&status, || status.describe())?;
    Ok(ExitCode::SUCCESS)
}

/// Runs `dev env`.
pub(super) async fn print_variables(environment: &Environment, output: Format) -> Result<ExitCode> {
    let Status { state, gateway, ssh, record, .. } = Status::read(environment).await?;
    let mut variables = BTreeMap::from([
        ("SOCIALWEB_GATEWAY", gateway.to_string()),
        ("SOCIALWEB_DEV_STATE", state.to_str().context("the state directory's path is not UTF-8")?.to_owned()),
        ("SOCIALWEB_DEV_PASSWORD", record.password),
        ("SOCIALWEB_DEV_PLC", record.network.plc),
        ("SOCIALWEB_DEV_PDS", record.network.pds),
        ("SOCIALWEB_DEV_RELAY", record.network.relay),
        ("SOCIALWEB_DEV_INGRESS_RELAY", record.ingress_relay.map(String::from).unwrap_or_default()),
        ("SOCIALWEB_DEV_LINK_RELAY", record.link_relay),
    ]);
    variables.extend(ssh.map(|ssh| ("SOCIALWEB_DEV_SSH", format!("{}:{}", ssh.host, ssh.port))));
    output.print(&variables, || {
        variables.iter().map(|(name, value)| format!("export {name}='{}'\n", value.replace('\'', r"'\''"))).collect()
    })?;
    Ok(ExitCode::SUCCESS)
}
