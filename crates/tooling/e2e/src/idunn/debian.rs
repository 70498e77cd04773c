//! A deployment scenario on Debian with Idunn's default paths. The daemon, nginx and the service run as systemd units.

use super::client::{Client, http};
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
const ROUTES: &str = "include /etc/nginx/idunn-routes/http/*.conf;\n";

const SERVICE: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 8080);
const JOURNAL: &str = "/srv/ledger/state/journal";

/// A string in the executable, and its replacement in each release. All must have the same length.
const ORIGINAL: &str = "there is";
const FIRST: &str = "1st: see";
const SECOND: &str = "2nd: see";

/// systemd's UID range for `DynamicUser`.
const DYNAMIC: std::ops::RangeInclusive<u32> = 61184..=65519;

/// The delay between client requests. It is long because the machine is emulated.
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);

const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// Deploys the example service twice, then kills the daemon and the service. `ledger` is the service's executable. The
/// host must be disposable, with Idunn and its unit installed.
///
/// # Errors
/// Fails if any step or check fails.
pub fn promotion(ledger: &Path) -> Result<()> {
    let result = run_steps(ledger);
    if result.is_err() {
        for arguments in [&["logs", "ledger"][..], &["status", "ledger"]] {
            // Print diagnostics on a best-effort basis.
            let _ = run("idunn", arguments);
        }
        let _ = run("journalctl", &["--no-pager", "--lines=60", "--output=cat", "--unit=idunn", "--unit=nginx"]);
    }
    result
}

fn run_steps(ledger: &Path) -> Result<()> {
    println!("\nA repository, its binding, and the daemon as a unit");
    let edition = format!("s/{ORIGINAL}/{FIRST}/");
    let repository = Repository::prebuilt_ledger("/srv/git/ledger".into(), ledger, &edition)?;
    fs::create_dir_all("/etc/idunn/bindings")?;
    fs::write("/etc/idunn/bindings/ledger.toml", BINDING.replace("COMMIT", &repository.head()?))?;
    fs::write("/etc/nginx/conf.d/idunn.conf", ROUTES)?;
    run("idunn-provision", &["target", "ledger", "--yes"])?;
    run("systemctl", &["enable", "--now", "idunn"])?;
    wait_for_daemon()?;
    run("idunn", &["doctor"])?;

    println!("\nThe first release starts as a unit and gets the route");
    run("idunn", &["up", "ledger"])?;
    check_response(FIRST)?;
    let first = Admitted::now()?;
    first.check_sandbox()?;
    let client = Client::start(SERVICE.into(), REQUEST_INTERVAL);
    until("the client's first writes", WAIT_TIMEOUT, || Ok(client.take_stats().written > 0))?;

    println!("\nThe second release takes over the route and the write lease under load");
    repository.change("edition", FIRST, SECOND, "Change the greeting")?;
    run("idunn", &["up", "ledger"])?;
    check_response(SECOND)?;
    let second = Admitted::now()?;
    ensure!(second.instance != first.instance, "the first release still serves");
    ensure!(second.epoch > first.epoch, "the write lease did not move: {first:?}, {second:?}");
    println!("lease {} of {} became lease {} of {}", first.epoch, first.unit(), second.epoch, second.unit());
    second.check_sandbox()?;
    until("the first unit to stop", WAIT_TIMEOUT, || Ok(units()?.trim() == second.unit()))?;
    println!("{}", client.check_no_loss(Path::new(JOURNAL))?);

    println!("\nkill -9 of the daemon: systemd restarts it, and it adopts the running service");
    let daemon = property("idunn", "MainPID")?;
    run("systemctl", &["kill", "--signal=KILL", "idunn"])?;
    until("the next daemon", WAIT_TIMEOUT, || Ok(!["0", &daemon].contains(&&*property("idunn", "MainPID")?)))?;
    wait_for_daemon()?;
    ensure!(Admitted::now()? == second, "the service did not outlive the daemon");
    println!("{}", client.check_no_loss(Path::new(JOURNAL))?);

    println!("\nkill -9 of the service: it is started again, from the same release");
    let killed = Instant::now();
    run("systemctl", &["kill", "--signal=KILL", &second.unit()])?;
    until("another process that writes", WAIT_TIMEOUT, || {
        let answer = http(SERVICE.into(), "POST", "/entries", "is anyone there?");
        // `Admitted::now` fails until the new process is admitted.
        Ok(matches!(answer, Ok((201, _))) && Admitted::now().is_ok_and(|now| now.instance != second.instance))
    })?;
    println!("it writes again after {:.1} s", killed.elapsed().as_secs_f32());
    check_response(SECOND)?;
    println!("all {} writes that were ever acknowledged are in the journal", client.verify(Path::new(JOURNAL))?);
    drop(client);
    run("idunn", &["status", "ledger"])?;
    let log = output_of("journalctl", &["--no-pager", "--output=cat", "--unit=idunn"])?;
    println!("\nWarnings in the daemon's log:");
    log.lines().filter(|line| line.contains("WARN")).for_each(|line| println!("    {line}"));
    Ok(())
}

/// The admitted instance and the epoch of its write lease.
#[derive(Debug, PartialEq, Eq)]
struct Admitted {
    instance: String,
    epoch: u64,
}

impl Admitted {
    fn now() -> Result<Self> {
        let mut state = status()?["targets"][0]["state"].take();
        let instance = state["admitted"]["member"]["instance"].take();
        ensure!(
            instance.is_string() && instance == state["lease"]["holder"],
            "the admitted instance does not hold the lease: {state:#}"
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
        for (name, wanted) in [("DynamicUser", "yes"), ("ProtectSystem", "strict"), ("PrivateTmp", "yes")] {
            let found = property(&unit, name)?;
            ensure!(found == wanted, "{unit} has {name}={found}");
        }
        let pid = property(&unit, "MainPID")?;
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let field = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            line.and_then(|values| values.split_whitespace().next()).unwrap_or_default()
        };
        let user = field("Uid");
        ensure!(user.parse().is_ok_and(|user| DYNAMIC.contains(&user)), "{unit} runs as {user}");
        for name in ["CapEff", "CapPrm", "CapBnd", "CapInh", "CapAmb"] {
            ensure!(field(name).trim_matches('0').is_empty(), "{unit} has capabilities: {status}");
        }
        ensure!(field("NoNewPrivs") == "1", "{unit} may gain privileges");
        let mounts = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/mnt"));
        ensure!(mounts(&pid)? != mounts("self")?, "{unit} sees the host's mounts");
        println!("{unit} runs as user {user}, without capabilities, in its own mount namespace");
        Ok(())
    }
}

/// Checks which release responds.
fn check_response(edition: &str) -> Result<()> {
    let (_, output) = http(SERVICE.into(), "GET", "/", "")?;
    ensure!(output.starts_with(edition), "the service is not the one that was deployed: {output}");
    println!("the service responds with {:?}", output.trim());
    Ok(())
}

fn status() -> Result<Value> {
    Ok(serde_json::from_str(&output_of("idunn", &["status", "--output", "json"])?)?)
}

fn wait_for_daemon() -> Result<()> {
    until("the daemon", WAIT_TIMEOUT, || Ok(status()?["served"] == true))
}

fn units() -> Result<String> {
    let all = output_of("systemctl", &["list-units", "--all", "--plain", "--no-legend", "ledger-*.service"])?;
    Ok(all.lines().filter_map(|line| line.split_whitespace().next()).collect::<Vec<_>>().join(" "))
}

fn property(unit: &str, name: &str) -> Result<String> {
    Ok(output_of("systemctl", &["show", "--value", "--property", name, unit])?.trim().to_owned())
}

fn output_of(program: &str, arguments: &[&str]) -> Result<String> {
    program::run(Command::new(program).args(arguments), b"", COMMAND_TIMEOUT)?.ok()
}

/// Runs a command and prints its output.
fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let mut command = Command::new(program);
    command.args(arguments);
    println!("$ {}", program::line(&command));
    let status = program::follow(command, |line| println!("    {line}"))?;
    ensure!(status.success(), "`{program}` failed ({status})");
    Ok(())
}
