//! A deployment scenario on Debian with Idunn's default paths. The daemon, nginx and the service run as systemd units.
//!
//! Idunn builds and deploys services from Git, and a *binding* is the operator's configuration file for one service. A
//! deployment moves the *route* (nginx's backend) and the *write lease* (the exclusive right to write the service's
//! data) to a new process. The two releases differ only in a greeting, which a `sed` script patches into the
//! executable.

use super::client::{Client, http_request};
use super::repository::Repository;
use crate::program;
use crate::wait::{WAIT_TIMEOUT, until};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// The operator's configuration for `ledger`, the example service. `COMMIT` is replaced with the first commit.
const BINDING: &str = r#"schema = "gamecult.idunn.operator_binding.v2"
target = "ledger"

[repository]
origin = "/srv/git/ledger"
minimum_revision = "COMMIT"

[runners.host]
allowed_programs = ["sed"]

[workload]
driver = "systemd-transient"
state_group = "ledger"

[route]
driver = "nginx-http"
stable_endpoint = "http://127.0.0.1:8080"
private_port_start = 18080
private_port_end = 18083

[rollout]
drain_seconds = 2
"#;

/// The line that an operator must add to nginx's configuration.
const NGINX_INCLUDE: &str = "include /etc/nginx/idunn-routes/http/*.conf;\n";

const SERVICE_ADDRESS: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 8080);
const JOURNAL_PATH: &str = "/srv/ledger/state/journal";

/// A string in the executable, and its replacement in each release. All must have the same length.
const ORIGINAL_GREETING: &str = "there is";
const FIRST_GREETING: &str = "1st: see";
const SECOND_GREETING: &str = "2nd: see";

/// systemd's UID range for `DynamicUser`.
const DYNAMIC_UIDS: std::ops::RangeInclusive<u32> = 61184..=65519;

/// The delay between client requests. It is long because the machine is emulated.
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);

const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// Deploys the example service twice, then kills the daemon and the service. `ledger_binary` is the service's executable. The
/// host must be disposable, with Idunn and its unit installed.
pub fn run_systemd_scenario(ledger_binary: &Path) -> Result<()> {
    let result = run_steps(ledger_binary);
    if result.is_err() {
        for arguments in [&["logs", "ledger"][..], &["status", "ledger"]] {
            // Print diagnostics on a best-effort basis.
            let _ = run("idunn", arguments);
        }
        let _ = run("journalctl", &["--no-pager", "--lines=60", "--output=cat", "--unit=idunn", "--unit=nginx"]);
    }
    result
}

fn run_steps(ledger_binary: &Path) -> Result<()> {
    println!("\nA repository, its binding, and the daemon as a unit");
    let sed_script = format!("s/{ORIGINAL_GREETING}/{FIRST_GREETING}/");
    let repository = Repository::prebuilt_ledger("/srv/git/ledger".into(), ledger_binary, &sed_script)?;
    fs::create_dir_all("/etc/idunn/bindings")?;
    fs::write("/etc/idunn/bindings/ledger.toml", BINDING.replace("COMMIT", &repository.head()?))?;
    fs::write("/etc/nginx/conf.d/idunn.conf", NGINX_INCLUDE)?;
    run("idunn-provision", &["target", "ledger", "--yes"])?;
    run("systemctl", &["enable", "--now", "idunn"])?;
    wait_for_daemon()?;
    run("idunn", &["doctor"])?;

    println!("\nThe first release starts as a unit and gets the route");
    run("idunn", &["up", "ledger"])?;
    check_response(FIRST_GREETING)?;
    let first = DeployedInstance::current()?;
    first.check_sandbox()?;
    let client = Client::start(SERVICE_ADDRESS.into(), REQUEST_INTERVAL);
    until("the client's first writes", WAIT_TIMEOUT, || Ok(client.take_stats().writes > 0))?;

    println!("\nThe second release takes over the route and the write lease under load");
    repository.replace_and_commit("greeting.sed", FIRST_GREETING, SECOND_GREETING, "Change the greeting")?;
    run("idunn", &["up", "ledger"])?;
    check_response(SECOND_GREETING)?;
    let second = DeployedInstance::current()?;
    ensure!(second.instance != first.instance, "the first release still serves");
    ensure!(second.epoch > first.epoch, "the write lease did not move: {first:?}, {second:?}");
    println!("lease {} of {} became lease {} of {}", first.epoch, first.unit(), second.epoch, second.unit());
    second.check_sandbox()?;
    until("the first unit to stop", WAIT_TIMEOUT, || Ok(list_ledger_units()?.trim() == second.unit()))?;
    println!("{}", client.check_no_loss(Path::new(JOURNAL_PATH))?);

    println!("\nkill -9 of the daemon: systemd restarts it, and it adopts the running service");
    let old_daemon_pid = unit_property("idunn", "MainPID")?;
    run("systemctl", &["kill", "--signal=KILL", "idunn"])?;
    until("the daemon to restart", WAIT_TIMEOUT, || {
        Ok(!["0", &old_daemon_pid].contains(&&*unit_property("idunn", "MainPID")?))
    })?;
    wait_for_daemon()?;
    ensure!(DeployedInstance::current()? == second, "the service did not outlive the daemon");
    println!("{}", client.check_no_loss(Path::new(JOURNAL_PATH))?);

    println!("\nkill -9 of the service: it is started again, from the same release");
    let killed_at = Instant::now();
    run("systemctl", &["kill", "--signal=KILL", &second.unit()])?;
    until("a new process to accept writes", WAIT_TIMEOUT, || {
        let response = http_request(SERVICE_ADDRESS.into(), "POST", "/entries", "written after the kill");
        // `DeployedInstance::current` fails until the new process is in service.
        Ok(matches!(response, Ok((201, _)))
            && DeployedInstance::current().is_ok_and(|current| current.instance != second.instance))
    })?;
    println!("the service accepts writes again after {:.1} s", killed_at.elapsed().as_secs_f32());
    check_response(SECOND_GREETING)?;
    println!(
        "all {} writes that were ever acknowledged are in the journal",
        client.verify_journal(Path::new(JOURNAL_PATH))?
    );
    drop(client);
    run("idunn", &["status", "ledger"])?;
    let log = output_of("journalctl", &["--no-pager", "--output=cat", "--unit=idunn"])?;
    println!("\nWarnings in the daemon's log:");
    log.lines().filter(|line| line.contains("WARN")).for_each(|line| println!("    {line}"));
    Ok(())
}

/// The ID of the process in service, and the epoch of its write lease, which increases with each grant.
#[derive(Debug, PartialEq, Eq)]
struct DeployedInstance {
    instance: String,
    epoch: u64,
}

impl DeployedInstance {
    fn current() -> Result<Self> {
        let mut state = idunn_status()?["targets"][0]["state"].take();
        let instance = state["admitted"]["member"]["instance"].take();
        ensure!(
            instance.is_string() && instance == state["lease"]["holder"],
            "the deployed instance does not hold the lease: {state:#}"
        );
        let epoch = state["lease"]["epoch"].as_u64().context("the lease has no epoch")?;
        Ok(Self { instance: instance.as_str().unwrap_or_default().to_owned(), epoch })
    }

    fn unit(&self) -> String {
        format!("ledger-{}.service", self.instance.trim_start_matches("sha256-"))
    }

    /// Checks that the unit is unprivileged and isolated.
    fn check_sandbox(&self) -> Result<()> {
        let unit = self.unit();
        for (name, expected) in [("DynamicUser", "yes"), ("ProtectSystem", "strict"), ("PrivateTmp", "yes")] {
            let actual = unit_property(&unit, name)?;
            ensure!(actual == expected, "{unit} has {name}={actual}");
        }
        let pid = unit_property(&unit, "MainPID")?;
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let status_field = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            line.and_then(|values| values.split_whitespace().next()).unwrap_or_default()
        };
        let uid = status_field("Uid");
        ensure!(uid.parse().is_ok_and(|uid| DYNAMIC_UIDS.contains(&uid)), "{unit} runs as {uid}");
        for name in ["CapEff", "CapPrm", "CapBnd", "CapInh", "CapAmb"] {
            ensure!(status_field(name).trim_matches('0').is_empty(), "{unit} has capabilities: {status}");
        }
        ensure!(status_field("NoNewPrivs") == "1", "{unit} may gain privileges");
        let mount_namespace = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/mnt"));
        ensure!(mount_namespace(&pid)? != mount_namespace("self")?, "{unit} sees the host's mounts");
        println!("{unit} runs as user {uid}, without capabilities, in its own mount namespace");
        Ok(())
    }
}

/// Checks which release responds.
fn check_response(greeting: &str) -> Result<()> {
    let (_, output) = http_request(SERVICE_ADDRESS.into(), "GET", "/", "")?;
    ensure!(output.starts_with(greeting), "the service is not the one that was deployed: {output}");
    println!("the service responds with {:?}", output.trim());
    Ok(())
}

fn idunn_status() -> Result<Value> {
    Ok(serde_json::from_str(&output_of("idunn", &["status", "--output", "json"])?)?)
}

fn wait_for_daemon() -> Result<()> {
    until("the daemon", WAIT_TIMEOUT, || Ok(idunn_status()?["served"] == true))
}

fn list_ledger_units() -> Result<String> {
    let listing = output_of("systemctl", &["list-units", "--all", "--plain", "--no-legend", "ledger-*.service"])?;
    Ok(listing.lines().filter_map(|line| line.split_whitespace().next()).collect::<Vec<_>>().join(" "))
}

fn unit_property(unit: &str, name: &str) -> Result<String> {
    Ok(output_of("systemctl", &["show", "--value", "--property", name, unit])?.trim().to_owned())
}

fn output_of(program: &str, arguments: &[&str]) -> Result<String> {
    program::run(Command::new(program).args(arguments), b"", COMMAND_TIMEOUT)?.ok()
}

/// Runs a command and prints its output.
fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let mut command = Command::new(program);
    command.args(arguments);
    println!("$ {}", program::format_command(&command));
    let status = program::run_streaming(command, |line| println!("    {line}"))?;
    ensure!(status.success(), "`{program}` failed ({status})");
    Ok(())
}
