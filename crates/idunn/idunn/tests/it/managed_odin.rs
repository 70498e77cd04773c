//! Odin as a managed service: setup, correlation from the projection, and outages.

use crate::odin::{get, needs, provides, stage, waits};
use crate::stage::{Stage, begin, git, ports};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixStream;
use test_support::eventually_blocking;

const CONFIG: &str = "etc/idunn/odin.toml";

/// Follows the setup in `docs/idunn/odin.md`, starts the daemon, and returns Odin's address.
fn set_up(stage: &Stage) -> SocketAddr {
    set_up_with(stage, "process")
}

fn set_up_with(stage: &Stage, driver: &str) -> SocketAddr {
    let (origin, address) = (stage.path("odin"), SocketAddr::from(([127, 0, 0, 1], ports(4))));
    fs::create_dir(&origin).unwrap();
    begin(&origin);
    git(&origin, &["commit", "--allow-empty", "--message=start"]);
    let (listen, private) = (format!("--listen={address}"), format!("--private-ports={}", address.port()));
    stage.must(&["init", "--odin", "--driver", driver, origin.to_str().unwrap(), &listen, &private]);
    git(&origin, &["add", "."]);
    git(&origin, &["commit", "--message=recipe"]);
    stage.succeeded(&[], stage.provision(&["target", "odin", "--yes"]));
    stage.serve();
    address
}

fn up(stage: &Stage, target: &str) -> String {
    let (code, output) = stage.run(&["up", target, "--timeout-seconds=90"]);
    assert_eq!(code, 0, "{output}\n{}", stage.log());
    output
}

fn instance(stage: &Stage, target: &str) -> Value {
    stage.state(target)["state"]["admitted"]["member"]["instance"].take()
}

/// Signals the target's admitted instance and returns it.
fn signal(stage: &Stage, target: &str, signal: Signal) -> Value {
    let admitted = instance(stage, target);
    let (_, pid) = stage.processes().into_iter().find(|(instance, _)| admitted == *instance.to_string()).unwrap();
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal).unwrap();
    admitted
}

#[test]
fn odin_is_deployed_first_and_agrees_with_built_in_correlation() {
    let app = needs("required", "sql") + &needs("external-operator-binding", "mail");
    let stage = stage(&[("app", &app), ("db", &provides("sql"))]);
    let mail = TcpListener::bind("127.0.0.1:0").unwrap();
    let external = provides("mail").replace("provides", "external_capabilities");
    stage.append(
        "etc/idunn/bindings/app.toml",
        &format!("{external}provider_id = 'post'\nendpoint = 'tcp://{}'", mail.local_addr().unwrap()),
    );
    let odin = set_up(&stage);
    assert!(up(&stage, "app").starts_with("deploying odin first"));
    let catalogue = eventually_blocking("equal catalogues", || {
        let managed = get(odin, "/catalogue");
        if stage.must(&["status", "--incarnations"]).ends_with(&managed) { Ok(managed) } else { Err(managed) }
    });
    assert_eq!(catalogue.matches("expected, present and ready").count(), 3, "{catalogue}");
    stage.kill_daemon();
    assert_eq!(get(odin, "/catalogue"), catalogue);
}

#[test]
fn a_hung_odin_holds_deployments_but_not_routes_or_crash_recovery() {
    let stage = Stage::with_ledger();
    set_up(&stage);
    up(&stage, "ledger");
    signal(&stage, "odin", Signal::STOP);
    let commit = stage.commit_ledger("2");
    stage.must(&["up", "ledger", "--no-wait"]);
    waits(&stage, "ledger", "Odin is unavailable: no response");
    assert_eq!(stage.http("POST", "/entries", "kept").unwrap().0, 201);

    let crashed = signal(&stage, "ledger", Signal::KILL);
    stage.serve();
    eventually_blocking("recovery", || if instance(&stage, "ledger") == crashed { Err(stage.log()) } else { Ok(()) });
    assert_ne!(stage.state("ledger")["commit"], commit);

    signal(&stage, "odin", Signal::KILL);
    assert_eq!(stage.settled("ledger")["commit"], commit);
    assert_eq!(stage.get("/entries/1"), "kept\n");
}

#[test]
fn a_stopped_odin_holds_deployments_until_it_is_unconfigured() {
    let stage = Stage::with_ledger();
    set_up(&stage);
    up(&stage, "profile:all");
    stage.must(&["down", "odin"]);
    stage.expect(&["doctor"], 1, "deployments wait: run `idunn up odin`");
    stage.must(&["restart", "ledger"]);
    let commit = stage.commit_ledger("2");
    stage.must(&["up", "ledger", "--no-wait"]);
    waits(&stage, "ledger", "the target odin is not up");
    stage.edit(CONFIG, "target", "tagret");
    waits(&stage, "ledger", "unknown field `tagret`");
    fs::remove_file(stage.path(CONFIG)).unwrap();
    assert_eq!(stage.settled("ledger")["commit"], commit);
}

#[test]
fn only_odin_reaches_workers_through_the_relay() {
    check_relay("process");
}

pub(crate) fn check_relay(driver: &str) {
    let stage = Stage::with_ticker();
    let odin = set_up_with(&stage, driver);
    up(&stage, "ticker");
    stage.commit_notes("2");
    up(&stage, "ticker");
    assert_eq!(get(odin, "/catalogue").matches("expected, present and ready").count(), 2);

    // Without root, this test has the same user ID as Odin.
    if !rustix::process::geteuid().is_root() {
        fs::remove_file(stage.path(CONFIG)).unwrap();
    }
    let header = format!("ticker {}", instance(&stage, "ticker").as_str().unwrap());
    let mut relay = UnixStream::connect(stage.path("var/lib/idunn/projection/relay.sock")).unwrap();
    let _ = idunn_runtime::write_frame(&mut relay, header.as_bytes());
    let challenge = idunn_runtime::Challenge::new("test", idunn_runtime::unix_millis()).unwrap();
    assert!(idunn_runtime::ask_over(relay, &"ticker".parse().unwrap(), &challenge, test_support::PATIENCE).is_err());
}
