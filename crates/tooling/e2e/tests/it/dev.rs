//! Tests the CLI's `dev` commands, which manage a local development environment.
//!
//! `dev up` starts a background daemon with the cluster server, its user-facing API (the *gateway*) and sample
//! accounts. Flags after `--` are passed to the server. `dev down` stops the daemon and its VMs but keeps their data.
//! `dev status` exits with code 3 if the daemon is not running.

use crate::volumes;
use anyhow::{Context, Result, ensure};
use e2e::gateway::string;
use e2e::{Artifacts, Cli, WAIT_TIMEOUT};
use os_linux::process::{Process, ProcessId, start_ticks};
use serde_json::Value;
use std::process::Command;
use std::time::Duration;

/// Opens the daemon's process, given the JSON output of `dev up`.
fn daemon(status: &Value) -> Result<Process> {
    let pid = serde_json::from_value(status["pid"].clone())?;
    let start_ticks = start_ticks(pid)?.context("the daemon has exited")?;
    Process::open(ProcessId { pid, start_ticks })?.context("the daemon has exited")
}

fn vm_process(cli: &Cli) -> Result<Process> {
    let id = cli.dev_machines()?.first().context("there is no VM")?.process()?.context("the VM has not started")?;
    Process::open(id)?.context("the VM has exited")
}

#[test]
fn up_is_idempotent_and_a_restart_keeps_addresses_accounts_and_logins() -> Result<()> {
    let cli = Cli::new(Artifacts::from_environment()?)?;
    ensure!(cli.run("dev status")?.status.code() == Some(3));
    cli.run("dev env")?.expect_error("is not running")?;
    cli.output("dev down")?;
    cli.run("dev up -- --hold=soon")?.expect_error("expected a duration")?;
    ensure!(!cli.state().exists());
    cli.run("dev up -- --log=loud")?.expect_error("invalid log filter")?;

    let up = "dev up -- --no-prepare --account-max-clusters=3";
    let concurrent = cli.stream(up)?;
    let first = cli.json(up)?;
    let (_, text) = concurrent.wait(WAIT_TIMEOUT)?;
    for expected in [string(&first["gateway"])?, string(&first["password"])?, format!("process {}", first["pid"])] {
        ensure!(text.contains(&expected), "{text}");
    }
    ensure!(cli.json("dev status")? == first && cli.json("dev up")? == first);
    cli.run("dev up -- --hold=1m")?.expect_error("other `serve` flags")?;

    let script = cli.output("dev env")? + "printenv SOCIALWEB_GATEWAY SOCIALWEB_DEV_STATE";
    let exported = String::from_utf8(Command::new("sh").args(["-c", &script]).output()?.stdout)?;
    ensure!(exported == format!("{}\n{}\n", string(&first["gateway"])?, string(&first["state"])?), "{exported}");

    cli.run("dev login third.test")?.expect_error("not a sample account")?;
    cli.output("dev login @Second.Test")?;
    ensure!(cli.json("whoami")?["limits"]["clusters"] == 3);
    cli.output("cluster create kept")?;
    cli.output("cluster stop kept")?;
    ensure!(cli.run("admin status")?.output.contains("For the server of `dev up`, pass --state"));
    ensure!(cli.json("admin status --state state/socialweb-computer/dev")?["clusters"] == 1);

    // Running `dev down` on a copy of the state files must not stop the original daemon.
    let (process, copy) = (daemon(&first)?, cli.home().join("copy/dev"));
    std::fs::create_dir_all(&copy)?;
    for file in ["dev.json", "daemon.lock", "admin.kubeconfig"] {
        std::fs::copy(cli.state().join("dev").join(file), copy.join(file))?;
    }
    cli.output("dev down --state copy")?;
    ensure!(!process.wait_ended(Duration::ZERO)?);
    cli.output("dev down")?;
    ensure!(process.wait_ended(Duration::ZERO)? && cli.run("dev status")?.status.code() == Some(3));
    cli.run("logout")?.expect_error("still logged in")?;

    let second = cli.json(up)?;
    for field in ["gateway", "network", "accounts", "password", "bidders", "linkRelay"] {
        ensure!(second[field] == first[field], "{field} changed: {first} {second}");
    }
    ensure!(cli.json("cluster get kept")?["spec"]["running"] == false);
    cli.output("dev down")?;
    cli.output("logout --force")?;
    cli.run("whoami")?.expect_error("not logged in").map(drop)
}

/// Runs `dev down` while a Pod has unflushed writes, first normally and then after killing the daemon.
fn check_down(node_provider: &str) -> Result<()> {
    let artifacts = Artifacts::from_environment()?;
    let cli = Cli::new(artifacts.clone())?;
    std::fs::copy(artifacts.image, cli.home().join("image.tar"))?;
    cli.output("dev up --image image.tar")?;
    cli.output("dev login")?;
    cli.output(&format!("cluster create app --max-nodes 1 --node-provider {node_provider}"))?;
    let kubectl = cli.kubectl("kubeconfig", "app --exec")?;
    kubectl.apply(&volumes::claim("data", "64Mi").to_string())?;
    volumes::start(&kubectl, &volumes::pod("writer", "data"))?;
    volumes::shell(&kubectl, "writer", "echo unsynced > /data/file")?;
    let rented_nodes = kubectl.names(&["nodes", "-l", "socialweb.computer/provider=market"])?;
    ensure!(rented_nodes.len() == usize::from(node_provider == "market"), "{rented_nodes:?}");
    let vm = vm_process(&cli)?;
    cli.output("dev down")?;
    ensure!(vm.wait_ended(Duration::ZERO)? && cli.dev_machines()?.is_empty());

    let process = daemon(&cli.json("dev up")?)?;
    volumes::start(&kubectl, &volumes::pod("reader", "data"))?;
    ensure!(volumes::shell(&kubectl, "reader", "cat /data/file")? == "unsynced");
    let vm = vm_process(&cli)?;
    volumes::shell(&kubectl, "reader", "echo before-crash > /data/second")?;
    process.kill()?;
    ensure!(process.wait_ended(WAIT_TIMEOUT)?);
    cli.output("dev down")?;
    ensure!(vm.wait_ended(Duration::ZERO)? && cli.dev_machines()?.is_empty());

    cli.output("dev up")?;
    volumes::start(&kubectl, &volumes::pod("second-reader", "data"))?;
    ensure!(volumes::shell(&kubectl, "second-reader", "cat /data/second")? == "before-crash");
    cli.output("dev down").map(drop)
}

mod long {
    use super::*;

    #[test]
    fn down_flushes_volumes_and_leaves_no_vm_even_after_a_crash() -> Result<()> {
        check_down("local")
    }

    #[test]
    fn sample_accounts_rent_nodes_and_down_leaves_no_rented_vm() -> Result<()> {
        check_down("market")
    }
}
