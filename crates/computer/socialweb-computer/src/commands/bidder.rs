//! The `bidder` commands, which manage a running bidder process through its local API.
//!
//! A bidder rents out this host's VMs to other accounts (*requesters*). It stores a Bid object for each request.

pub(super) mod sign_in;

use super::answers::Answers;
use crate::arguments::bidder::ControlCommand;
use crate::kubeconfig;
use crate::output::{Format, Progress, table};
use crate::paths::Paths;
use anyhow::{Context, Result, bail, ensure};
use atproto::{AtIdentifier, Did};
use bidder::{IDENTITY_NAME, Phase, Status, VmStatus};
use bidder_server::OperatorAction;
use controller_runtime::Client;
use jiff::Timestamp;
use market::trust::Change;
use market::{Kind, Table};
use market_protocol::bidder::{Bid, Usage};
use market_protocol::records::Resources;
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Exit code for a stopped bidder. It matches `systemctl status`.
const EXIT_NOT_RUNNING: u8 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const DESTROY_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a command on the bidder in the state directory of `paths`.
pub(crate) async fn run(paths: &Paths, output: Format, command: ControlCommand) -> Result<ExitCode> {
    kubeconfig::check_permission(&paths.admin_kubeconfig()?)?;
    let client = match connect(paths).await {
        Err(error) if matches!(command, ControlCommand::Status) => {
            output.print(&json!({"running": false}), || error.to_string())?;
            return Ok(ExitCode::from(EXIT_NOT_RUNNING));
        }
        client => client?,
    };
    match command {
        ControlCommand::Status => {}
        ControlCommand::SignIn => sign_in::run(&client, &mut Answers::default()).await?,
        ControlCommand::Vouch { subject, remove } => {
            let change = if remove { Change::RemoveVouch } else { Change::Vouch };
            let (did, message) = change_trust(&client, change, &subject).await?;
            output.print(&json!({"change": change, "did": did}), || message)?;
            return Ok(ExitCode::SUCCESS);
        }
        ControlCommand::Suspend => OperatorAction::Suspend.invoke(&client, IDENTITY_NAME).await?,
        ControlCommand::Resume => OperatorAction::Resume.invoke(&client, IDENTITY_NAME).await?,
        ControlCommand::Drain { terminate_after } => {
            drain(&client, terminate_after.map(|seconds| Duration::from_secs(seconds.into()))).await?
        }
        ControlCommand::Terminate { vm: name } => {
            let vm = Report::read(&client).await?.vms.into_iter().find(|vm| vm.status.name == name);
            terminate(&client, &[vm.with_context(|| format!("no VM is called {name:?}; see `bidder status`"))?]).await?
        }
        ControlCommand::Kubeconfig => {
            let text = std::fs::read_to_string(paths.admin_kubeconfig()?)?;
            output.print(&yaml_serde::from_str::<serde_json::Value>(&text)?, || text.clone())?;
            return Ok(ExitCode::SUCCESS);
        }
    }
    let mut report = Report::read(&client).await?;
    // A bidder that starts on a full disk cannot write this file.
    let status_url = std::fs::read_to_string(paths.state()?.join(server_base::files::STATUS_URL));
    report.status_url = status_url.ok().map(|url| url.trim().to_owned());
    output.print(&report, || report.describe())?;
    Ok(ExitCode::SUCCESS)
}

/// Connects to the bidder in the state directory of `paths`.
pub(super) async fn connect(paths: &Paths) -> Result<Client> {
    let state_dir = paths.state()?;
    let connect = async {
        let client = kubeconfig::client(&paths.admin_kubeconfig()?)?;
        tokio::time::timeout(CONNECT_TIMEOUT, read_status(&client)).await??;
        anyhow::Ok(client)
    };
    connect.await.with_context(|| {
        format!("no bidder is running in {}; start one with `bidder run`, or pass --state-dir", state_dir.display())
    })
}

pub(super) async fn read_status(client: &Client) -> Result<Status> {
    Ok(sign_in::read(client).await?.0)
}

/// Changes the bidder's vouch for `subject`. Returns the subject's DID, and a message for the operator.
pub(super) async fn change_trust(client: &Client, change: Change, subject: &AtIdentifier) -> Result<(Did, String)> {
    let result = bidder_server::change_trust(client, change, subject).await;
    if result.is_err()
        && let Ok((Status { phase: Phase::SignInRequired, sign_in_url: Some(_), .. }, _)) =
            sign_in::read_started(client).await
    {
        bail!("cannot change the bidder's trust in {subject}: the bidder is not signed in; run `bidder sign-in` first");
    }
    let (did, status) = (result?, read_status(client).await?);
    let name = status.handle.map_or_else(|| status.did.to_string(), String::from);
    let message = match change {
        Change::Vouch => {
            format!("{name} vouches for {subject}\nnext, as {subject}: socialweb-computer market vouch add {name}")
        }
        _ => format!("{name} does not vouch for {subject}"),
    };
    Ok((did, message))
}

async fn drain(client: &Client, terminate_after: Option<Duration>) -> Result<()> {
    OperatorAction::Suspend.invoke(client, IDENTITY_NAME).await?;
    let (started, mut progress) = (Instant::now(), Progress::new());
    loop {
        let Report { status, vms, .. } = Report::read(client).await?;
        ensure!(status.suspended, "the drain was cancelled by `bidder resume`");
        if vms.is_empty() {
            return Ok(());
        }
        if terminate_after.is_some_and(|delay| started.elapsed() >= delay) {
            terminate(client, &vms).await?;
        } else {
            progress.update(&format!("waiting for requesters to release their VMs: {} left", vms.len()));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Ends the rentals of `vms`, and waits until they have been destroyed.
async fn terminate(client: &Client, vms: &[ReportedVm]) -> Result<()> {
    for vm in vms {
        OperatorAction::Terminate.invoke(client, &vm.status.bid).await?;
    }
    let started = Instant::now();
    let is_selected = |remaining: &ReportedVm| vms.iter().any(|vm| vm.status.name == remaining.status.name);
    while Report::read(client).await?.vms.iter().any(is_selected) {
        ensure!(started.elapsed() < DESTROY_TIMEOUT, "the bidder is still trying to destroy a VM; see its log");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// The output of the commands.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    running: bool,
    #[serde(flatten)]
    status: Status,
    #[serde(skip_serializing_if = "Option::is_none")]
    sign_in_expires_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status_url: Option<String>,
    reserved: Resources,
    open_bids: usize,
    vms: Vec<ReportedVm>,
    /// The handles of the VMs' requesters, by DID.
    handles: BTreeMap<Did, String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ReportedVm {
    #[serde(flatten)]
    status: VmStatus,
    /// The end of the contract, if it has one.
    expires_at: Option<Timestamp>,
}

impl ReportedVm {
    fn of(bid: &Bid) -> Option<Self> {
        Some(Self { status: VmStatus::of(bid)?, expires_at: bid.contract_expires_at() })
    }
}

impl Report {
    /// Reads the VMs from their Bids, because the ComputeVM objects are updated with a delay.
    async fn read(client: &Client) -> Result<Self> {
        let bids = Table::<Bid>::new(client.clone(), Kind::Bid).list().await.context("cannot list the bids")?;
        let Usage { reserved, open_bids } = Usage::of(bids.iter().map(|bid| &bid.state));
        let vms = bids.iter().filter_map(|bid| ReportedVm::of(&bid.state)).collect();
        let objects = Table::<VmStatus>::new(client.clone(), Kind::ComputeVm).list().await?;
        let handles = objects
            .into_iter()
            .filter_map(|mut vm| Some((vm.state.requester, vm.annotations.remove(bidder::REQUESTER_HANDLE)?)))
            .collect();
        let (status, sign_in_expires_at) = sign_in::read(client).await?;
        Ok(Self { running: true, handles, status, sign_in_expires_at, status_url: None, reserved, open_bids, vms })
    }

    fn describe(&self) -> String {
        let Self { status, reserved, .. } = self;
        let handle = status.handle.as_ref().map(|handle| format!(" ({handle})")).unwrap_or_default();
        let operators: Vec<_> = status.operators.iter().map(|operator| operator.as_str()).collect();
        let separator = if status.message.is_empty() { "" } else { ": " };
        let mut lines = vec![
            format!("phase:      {:?}{separator}{}", status.phase, status.message),
            format!("account:    {}{handle}", status.did),
            format!("operators:  {}", if operators.is_empty() { "none".into() } else { operators.join(", ") }),
            format!("policy:     {}", status.policy),
            format!("CPUs:       {} of {} rented", reserved.cpus, status.capacity.cpus),
            format!("memory:     {} of {} MiB rented", reserved.memory_mib, status.capacity.memory_mib),
            format!("disk:       {} of {} MiB rented", reserved.disk_mib, status.capacity.disk_mib),
            format!("open bids:  {}\n", self.open_bids),
        ];
        if let Some(url) = &self.status_url {
            lines.insert(4, format!("page:       {url}"));
        }
        if let Some(time) = &self.sign_in_expires_at {
            lines.insert(2, format!("sign-in:    until {time}"));
        }
        let row = |ReportedVm { status: vm, expires_at }: &ReportedVm| {
            let expires = expires_at.map_or_else(|| "never".to_owned(), |time| format!("{time:.0}"));
            let (cpus, memory) = (vm.resources.cpus.to_string(), format!("{}Mi", vm.resources.memory_mib));
            let (disk, kind) = (format!("{}Mi", vm.resources.disk_mib), format!("{:?}", vm.kind));
            let handle = self.handles.get(&vm.requester).map(|handle| format!(" ({handle})")).unwrap_or_default();
            vec![
                vm.name.clone(),
                vm.phase.clone(),
                format!("{}{handle}", vm.requester),
                cpus,
                memory,
                disk,
                kind,
                expires,
            ]
        };
        if !self.vms.is_empty() {
            let rows: Vec<_> = self.vms.iter().map(row).collect();
            lines.push(table(&["VM", "PHASE", "REQUESTER", "CPUS", "MEMORY", "DISK", "KIND", "EXPIRES"], &rows));
        }
        lines.join("\n")
    }
}
