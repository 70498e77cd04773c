//! A promotion on a Debian where systemd runs everything: the daemon, nginx, and the service as a unit. All of it is where
//! Idunn expects it when nobody says else.

use super::client::{Client, http};
use super::repository::Repository;
use crate::program;
use crate::wait::{PATIENCE, until};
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

/// What Idunn asks of its operator.
const ROUTES: &str = "include /etc/nginx/idunn-routes/http/*.conf;\n";

const SERVICE: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 8080);
const JOURNAL: &str = "/srv/ledger/state/journal";

/// What the service says at first, and in each edition. The program does not get longer.
const ORIGINAL: &str = "there is";
const FIRST: &str = "1st: see";
const SECOND: &str = "2nd: see";

/// Users that systemd makes up for the time that something runs.
const DYNAMIC: std::ops::RangeInclusive<u32> = 61184..=65519;

/// Between the requests of a client. An emulated machine has enough to do with the rest.
const PAUSE: Duration = Duration::from_millis(250);

/// Longest that a short command may take in an emulated machine.
const COMMAND: Duration = Duration::from_secs(120);

/// Has this host, which must be there for nothing else, deploy the example service twice and lose it and the daemon once.
/// `ledger` is the service's program; the daemon's unit and programs are installed.
///
/// # Errors
/// When anything is not as it should be.
pub fn promotion(ledger: &Path) -> Result<()> {
    let told = tell(ledger);
    if told.is_err() {
        for arguments in [&["logs", "ledger"][..], &["status", "ledger"]] {
            // Whatever can be had.
            let _ = run("idunn", arguments);
        }
        let _ = run("journalctl", &["--no-pager", "--lines=60", "--output=cat", "--unit=idunn", "--unit=nginx"]);
    }
    told
}

fn tell(ledger: &Path) -> Result<()> {
    println!("\nA repository, its binding, and the daemon as a unit");
    let edition = format!("s/{ORIGINAL}/{FIRST}/");
    let repository = Repository::prebuilt_ledger("/srv/git/ledger".into(), ledger, &edition)?;
    fs::create_dir_all("/etc/idunn/bindings")?;
    fs::write("/etc/idunn/bindings/ledger.toml", BINDING.replace("COMMIT", &repository.head()?))?;
    fs::write("/etc/nginx/conf.d/idunn.conf", ROUTES)?;
    run("idunn-provision", &["target", "ledger", "--yes"])?;
    run("systemctl", &["enable", "--now", "idunn"])?;
    served()?;
    run("idunn", &["doctor"])?;

    println!("\nThe first release starts as a unit and gets the route");
    run("idunn", &["up", "ledger"])?;
    says(FIRST)?;
    let first = Standing::now()?;
    first.has_walls()?;
    let client = Client::start(SERVICE.into(), PAUSE);
    until("the client's first writes", PATIENCE, || Ok(client.seen().written > 0))?;

    println!("\nThe second takes over, with the right to write, while a client writes and reads without end");
    repository.change("edition", FIRST, SECOND, "Tell the edition")?;
    run("idunn", &["up", "ledger"])?;
    says(SECOND)?;
    let second = Standing::now()?;
    ensure!(second.instance != first.instance, "the first release still serves");
    ensure!(second.epoch > first.epoch, "the write lease did not move: {first:?}, {second:?}");
    println!("lease {} of {} became lease {} of {}", first.epoch, first.unit(), second.epoch, second.unit());
    second.has_walls()?;
    until("the end of the first unit", PATIENCE, || Ok(units()?.trim() == second.unit()))?;
    println!("{}", client.unharmed(Path::new(JOURNAL))?);

    println!("\nkill -9 of the daemon: systemd starts the next, which takes the service over as it runs");
    let daemon = property("idunn", "MainPID")?;
    run("systemctl", &["kill", "--signal=KILL", "idunn"])?;
    until("the next daemon", PATIENCE, || Ok(!["0", &daemon].contains(&&*property("idunn", "MainPID")?)))?;
    served()?;
    ensure!(Standing::now()? == second, "the service did not outlive the daemon");
    println!("{}", client.unharmed(Path::new(JOURNAL))?);

    println!("\nkill -9 of the service: it is started again, from the same release");
    let killed = Instant::now();
    run("systemctl", &["kill", "--signal=KILL", &second.unit()])?;
    until("another process that writes", PATIENCE, || {
        let answer = http(SERVICE.into(), "POST", "/entries", "is anyone there?");
        // Until it is admitted, nobody stands there.
        Ok(matches!(answer, Ok((201, _))) && Standing::now().is_ok_and(|now| now.instance != second.instance))
    })?;
    println!("it writes again after {:.1} s", killed.elapsed().as_secs_f32());
    says(SECOND)?;
    println!("all {} writes that were ever acknowledged are in the journal", client.verify(Path::new(JOURNAL))?);
    drop(client);
    run("idunn", &["status", "ledger"])?;
    let log = ask("journalctl", &["--no-pager", "--output=cat", "--unit=idunn"])?;
    println!("\nWhat the daemon warned of meanwhile:");
    log.lines().filter(|line| line.contains("WARN")).for_each(|line| println!("    {line}"));
    Ok(())
}

/// The process of the service that clients reach, and its right to write.
#[derive(Debug, PartialEq, Eq)]
struct Standing {
    instance: String,
    epoch: u64,
}

impl Standing {
    fn now() -> Result<Self> {
        let mut state = status()?["targets"][0]["state"].take();
        let instance = state["admitted"]["member"]["instance"].take();
        ensure!(instance.is_string() && instance == state["lease"]["holder"], "who serves does not write: {state:#}");
        let epoch = state["lease"]["epoch"].as_u64().context("a lease has no number")?;
        Ok(Self { instance: instance.as_str().unwrap_or_default().to_owned(), epoch })
    }

    fn unit(&self) -> String {
        format!("ledger-{}.service", self.instance.trim_start_matches("sha256-"))
    }

    /// Makes sure that systemd and the kernel keep the service to what it may do.
    fn has_walls(&self) -> Result<()> {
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
        println!("{unit} runs as the user {user}, without capabilities, and sees mounts of its own");
        Ok(())
    }
}

/// What clients are told.
fn says(edition: &str) -> Result<()> {
    let (_, said) = http(SERVICE.into(), "GET", "/", "")?;
    ensure!(said.starts_with(edition), "the service is not the one that was deployed: {said}");
    println!("clients are told {:?}", said.trim());
    Ok(())
}

fn status() -> Result<Value> {
    Ok(serde_json::from_str(&ask("idunn", &["status", "--output", "json"])?)?)
}

fn served() -> Result<()> {
    until("the daemon", PATIENCE, || Ok(status()?["served"] == true))
}

fn units() -> Result<String> {
    let all = ask("systemctl", &["list-units", "--all", "--plain", "--no-legend", "ledger-*.service"])?;
    Ok(all.lines().filter_map(|line| line.split_whitespace().next()).collect::<Vec<_>>().join(" "))
}

fn property(unit: &str, name: &str) -> Result<String> {
    Ok(ask("systemctl", &["show", "--value", "--property", name, unit])?.trim().to_owned())
}

fn ask(program: &str, arguments: &[&str]) -> Result<String> {
    program::run(Command::new(program).args(arguments), b"", COMMAND)?.ok()
}

/// Runs a program as an operator does, and shows what it says.
fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let mut command = Command::new(program);
    command.args(arguments);
    println!("$ {}", program::line(&command));
    let status = program::follow(command, |line| println!("    {line}"))?;
    ensure!(status.success(), "`{program}` failed ({status})");
    Ok(())
}
