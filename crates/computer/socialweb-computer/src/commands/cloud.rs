//! The `cloud` commands.

mod check;

use crate::arguments::cloud::{AccessFlags, CloudCommand, SweepOptions};
use crate::kubeconfig;
use crate::output::{Format, Progress, table};
use crate::paths::Paths;
use crate::remote::printable;
use anyhow::{Context, Result, anyhow, bail, ensure};
use cloud::{Cloud, Inventory, ListedVm};
use compute_api::pricing::format_micros;
use controller_runtime::Client;
use serde_json::json;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The path in the root workspace at which the server lists its VMs and their costs.
pub(super) const REPORT_PATH: &str = "/cloud";
/// How long `cloud sweep` waits until the cloud no longer lists the deleted VMs.
const DELETION_TIMEOUT: Duration = Duration::from_secs(120);
const LIST_INTERVAL: Duration = Duration::from_secs(3);

/// Runs one of the commands.
pub(crate) async fn run(paths: &Paths, output: Format, command: CloudCommand) -> Result<ExitCode> {
    match command {
        CloudCommand::Check { resolve } => Box::pin(check::run(paths, output, resolve)).await?,
        CloudCommand::List(access) => list(paths, output, &access).await?,
        CloudCommand::Sweep(options) => sweep(paths, output, &options).await?,
    }
    Ok(ExitCode::SUCCESS)
}

fn open(access: &AccessFlags) -> Result<Option<Arc<dyn Cloud>>> {
    let Some(driver) = access.driver()? else { return Ok(None) };
    driver.open(access.token()?).map(Some).map_err(|error| anyhow!(error))
}

async fn list_directly(cloud: &dyn Cloud) -> Result<Inventory> {
    cloud::inventory(cloud, None).await.map_err(|error| anyhow!(error)).context("cannot list the VMs")
}

async fn list_through_server(client: &Client) -> Result<Inventory> {
    match client.get_json(REPORT_PATH).await {
        Err(error) if error.is_not_found() => bail!("the running server has no cloud nodes; upgrade it"),
        inventory => inventory.context("cannot list the VMs"),
    }
}

async fn list(paths: &Paths, output: Format, access: &AccessFlags) -> Result<()> {
    let inventory = match open(access)? {
        Some(cloud) => list_directly(&*cloud).await?,
        None => {
            let hint = "without a running server, pass --cloud and --cloud-token-file";
            list_through_server(&super::root::connect(paths).await.context(hint)?).await?
        }
    };
    output.print(&inventory, || render(&inventory))
}

fn render(inventory: &Inventory) -> String {
    let now = jiff::Timestamp::now().as_second();
    let row = |ListedVm { vm, node, bill, .. }: &ListedVm| {
        let cost =
            bill.as_ref().map(|bill| format!("{} {}", format_micros(bill.cost_micros(now)), bill.price.currency));
        let mut row = vec![vm.id.clone(), vm.server.clone(), vm.machine_type.clone(), format!("{:?}", vm.state)];
        row.extend([node.clone(), cost].map(|cell| cell.unwrap_or_else(|| "-".to_owned())));
        row
    };
    let mut text = match inventory.vms.as_slice() {
        [] => "the cloud lists no VM of a node".to_owned(),
        vms => table(&["VM", "SERVER", "TYPE", "STATE", "NODE", "COST"], &vms.iter().map(row).collect::<Vec<_>>()),
    };
    if let Some(server_id) = &inventory.server_id {
        text.push_str(&format!("\nthis server is {server_id}"));
    }
    printable(&text)
}

async fn sweep(paths: &Paths, output: Format, options: &SweepOptions) -> Result<()> {
    let server = &options.server;
    let cloud = open(&options.access)?.context("pass --cloud")?;
    if let Ok(client) = paths.admin_kubeconfig().and_then(|path| kubeconfig::client(&path))
        && let Ok(running) = list_through_server(&client).await
    {
        ensure!(
            running.server_id.as_ref() != Some(server),
            "server {server} is running, and would replace its VMs; stop their clusters or the server first"
        );
    }
    let mut inventory = list_directly(&*cloud).await?;
    let other_count = inventory.vms.extract_if(.., |listed| listed.vm.server != *server).count();
    ensure!(
        !inventory.vms.is_empty() || other_count == 0,
        "the cloud lists no VM of server {server:?}, but {other_count} of others; `cloud list` shows their IDs"
    );
    ensure!(
        options.yes || inventory.vms.is_empty(),
        "nothing was deleted. If that server no longer runs on any host, pass --yes to delete these VMs:\n{}",
        render(&inventory)
    );

    let mut deleted = Vec::new();
    let mut failures = Vec::new();
    for ListedVm { vm, .. } in inventory.vms {
        match cloud.delete(&vm.id).await {
            Ok(()) => deleted.push(vm.id),
            Err(error) => failures.push(format!("VM {}: {error}", vm.id)),
        }
    }
    ensure!(failures.is_empty(), "these VMs are still billed; run the command again:\n{}", failures.join("\n"));
    let started = Instant::now();
    let mut progress = Progress::new();
    while list_directly(&*cloud).await?.vms.iter().any(|listed| listed.vm.server == *server) {
        progress.update("waiting until the cloud no longer lists the deleted VMs");
        ensure!(
            started.elapsed() < DELETION_TIMEOUT,
            "the cloud still lists VMs of that server; run the command again"
        );
        tokio::time::sleep(LIST_INTERVAL).await;
    }
    drop(progress);
    output.print(&json!({"deleted": deleted}), || format!("deleted {} VM(s) of server {server}", deleted.len()))
}
