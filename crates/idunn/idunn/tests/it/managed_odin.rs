//! Tests of Odin, Idunn's optional service discovery server: its setup, its readiness reports and its outages.
//!
//! Idunn deploys Odin like any other service (target). Once `odin.toml` names it, each deployment waits for Odin to
//! confirm the new process. Odin's `/catalogue` lists the readiness of all processes, which `idunn status
//! --incarnations` also computes on its own. `ledger` and `ticker` are sample services. In the catalogue, "expected"
//! means that the daemon has registered a process, and "present" that its identity is verified.

use crate::odin::{dependency_toml, env_with_recipes, http_get, provides_toml, wait_until_blocked};
use crate::test_env::{TestEnv, deployed_instance_id, git, init_repository, send_signal};
use base64::prelude::{BASE64_STANDARD, Engine};
use cultcache::Record;
use idunn_runtime::{Challenge, HealthReport, InstanceCertificate, ProcessSpec, request_health_report, unix_millis};
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixStream;
use test_support::{WAIT_TIMEOUT, eventually_blocking, reserve_ports};

const ODIN_CONFIG: &str = "etc/idunn/odin.toml";

/// Follows the setup in `docs/idunn/odin.md`, starts the daemon, and returns Odin's address.
pub(crate) fn set_up_odin(env: &TestEnv) -> SocketAddr {
    set_up_odin_with(env, "process")
}

fn set_up_odin_with(env: &TestEnv, driver: &str) -> SocketAddr {
    let origin = env.path("odin");
    let address = SocketAddr::from(([127, 0, 0, 1], reserve_ports(4)));
    fs::create_dir(&origin).unwrap();
    init_repository(&origin);
    git(&origin, &["commit", "--allow-empty", "--message=start"]);
    let (listen, private_ports) = (format!("--listen={address}"), format!("--private-ports={}", address.port()));
    env.run_ok(&["init", "--odin", "--driver", driver, origin.to_str().unwrap(), &listen, &private_ports]);
    git(&origin, &["add", "."]);
    git(&origin, &["commit", "--message=recipe"]);
    env.provision_ok(&["target", "odin", "--yes"]);
    env.start_daemon();
    address
}

fn deploy(env: &TestEnv, target: &str) -> String {
    let (code, output) = env.run(&["up", target, "--timeout-seconds=90"]);
    assert_eq!(code, 0, "{output}\n{}", env.daemon_log());
    output
}

fn current_instance(env: &TestEnv, target: &str) -> Value {
    deployed_instance_id(&env.target_status(target))
}

/// Signals the target's deployed instance and returns it.
fn signal_target(env: &TestEnv, target: &str, signal: Signal) -> Value {
    let deployed = current_instance(env, target);
    let (_, pid) = env.processes().into_iter().find(|(instance, _)| deployed == *instance.to_string()).unwrap();
    send_signal(pid, signal);
    deployed
}

#[test]
fn odin_is_deployed_first_and_agrees_with_idunn_status() {
    // `app` depends on `db` and on a mail server that Idunn does not run.
    let app = dependency_toml("required", "sql") + &dependency_toml("external-operator-binding", "mail");
    let env = env_with_recipes(&[("app", &app), ("db", &provides_toml("sql"))]);
    let mail = TcpListener::bind("127.0.0.1:0").unwrap();
    let external = provides_toml("mail").replace("provides", "external_capabilities");
    env.append(
        "etc/idunn/bindings/app.toml",
        &format!("{external}provider_id = 'post'\nendpoint = 'tcp://{}'", mail.local_addr().unwrap()),
    );
    let odin_address = set_up_odin(&env);
    assert!(deploy(&env, "app").starts_with("deploying odin first"));
    let catalogue = eventually_blocking("equal catalogues", || {
        let managed = http_get(odin_address, "/catalogue");
        if env.run_ok(&["status", "--incarnations"]).ends_with(&managed) { Ok(managed) } else { Err(managed) }
    });
    assert_eq!(catalogue.matches("expected, present and ready").count(), 3, "{catalogue}");
    env.kill_daemon();
    assert_eq!(http_get(odin_address, "/catalogue"), catalogue);
}

/// Decodes a record from the service's report in one step of `idunn reports`.
fn kept_record<R: Record>(step: &Value, name: &str) -> R {
    let encoded = step["reports"]["service"]["documents"][name].as_str().unwrap();
    cultcache::decode(&BASE64_STANDARD.decode(encoded).unwrap()).unwrap()
}

fn kept_steps(env: &TestEnv, target: &str) -> Vec<Value> {
    serde_json::from_str(&env.run_ok(&["reports", target, "--output=json"])).unwrap()
}

#[test]
fn the_reports_that_allowed_a_promotion_are_kept() {
    let env = TestEnv::with_ledger();
    set_up_odin(&env);
    deploy(&env, "ledger");
    env.kill_daemon();
    let steps = kept_steps(&env, "ledger");
    let phases: Vec<&str> = steps.iter().map(|step| step["phase"].as_str().unwrap()).collect();
    assert_eq!(phases, ["Starting", "Fencing", "Leasing", "Routing", "Complete"]);
    assert_eq!(steps[3]["reports"]["odin"]["summary"], "ready");
    let report: HealthReport = kept_record(&steps[3], "presence");
    let certificate: InstanceCertificate = kept_record(&steps[3], "activation");
    assert!(report.lease.is_some() && report.is_signed_by_instance(&certificate.public_key));
}

#[test]
fn odin_provides_the_rendezvous_and_accepts_only_signed_presence() {
    let dependency = "[[dependencies]]\nkind = 'bootstrap'\ncapability = 'odin.verse-rendezvous'\n\
                      schema = 'odin.verse-topology.v1'\ncompatibility = 'v1'\n";
    let env = env_with_recipes(&[("app", dependency)]);
    let address = set_up_odin(&env);
    deploy(&env, "app");
    let spec: ProcessSpec = kept_record(kept_steps(&env, "app").last().unwrap(), "expected");
    assert_eq!(spec.dependencies.first().unwrap().provider_endpoint, Some(format!("rudp://{address}")));

    let new_report = || {
        let challenge = Challenge::new("test", unix_millis()).unwrap();
        request_health_report(&format!("http://{}", env.service_address), &spec.target, &challenge, WAIT_TIMEOUT)
            .unwrap()
    };
    let publish = |report: HealthReport| {
        let schema = HealthReport::SCHEMA.to_owned();
        let document = cultmesh::Document::new(schema, "app".to_owned(), jiff::Timestamp::now(), report.bytes());
        cultmesh::Client::connect(address, WAIT_TIMEOUT).unwrap().put("1".to_owned(), document, WAIT_TIMEOUT)
    };
    let earlier = new_report();
    publish(new_report()).unwrap();
    for rejected in [earlier, HealthReport { sequence: u64::MAX, ..new_report() }] {
        assert!(matches!(publish(rejected), Err(cultmesh::Error::Rejected(_))));
    }
    eventually_blocking("readiness without an answer to the challenge", || {
        publish(new_report()).unwrap();
        signal_target(&env, "app", Signal::STOP);
        let entries = crate::odin::instances(&env, "app");
        signal_target(&env, "app", Signal::CONT);
        if entries[0]["ready"] == true { Ok(()) } else { Err(entries) }
    });
}

#[test]
fn only_odin_reaches_workers_through_the_relay() {
    check_relay("process");
}

/// Checks that Odin can probe a worker without a network through the daemon's relay socket, and that other users
/// cannot.
pub(crate) fn check_relay(driver: &str) {
    let env = TestEnv::with_ticker();
    let odin_address = set_up_odin_with(&env, driver);
    deploy(&env, "ticker");
    env.commit_notes("2");
    deploy(&env, "ticker");
    assert_eq!(http_get(odin_address, "/catalogue").matches("expected, present and ready").count(), 2);

    // Without root, this test has the same user ID as Odin. Unconfigure Odin, so that the relay rejects that ID.
    if !rustix::process::geteuid().is_root() {
        fs::remove_file(env.path(ODIN_CONFIG)).unwrap();
    }
    let header = format!("ticker {}", current_instance(&env, "ticker").as_str().unwrap());
    let mut relay = UnixStream::connect(env.path("var/lib/idunn/projection/relay.sock")).unwrap();
    let _ = idunn_runtime::write_frame(&mut relay, header.as_bytes());
    let challenge = Challenge::new("test", unix_millis()).unwrap();
    let result = idunn_runtime::request_health_report_over(relay, &"ticker".parse().unwrap(), &challenge, WAIT_TIMEOUT);
    assert!(matches!(result, Err(idunn_runtime::ProbeError::Connection { .. })), "{result:?}");
}

mod long {
    use super::*;

    #[test]
    fn a_hung_odin_blocks_deployments_but_not_routes_or_crash_recovery() {
        let env = TestEnv::with_ledger();
        set_up_odin(&env);
        deploy(&env, "ledger");
        signal_target(&env, "odin", Signal::STOP);
        let commit = env.commit_ledger("2");
        env.run_ok(&["up", "ledger", "--no-wait"]);
        wait_until_blocked(&env, "ledger", "Odin is unavailable: no response");
        assert_eq!(env.http_status("POST", "/entries", "kept"), 201);

        let crashed = signal_target(&env, "ledger", Signal::KILL);
        env.start_daemon();
        eventually_blocking("recovery", || {
            if current_instance(&env, "ledger") == crashed { Err(env.daemon_log()) } else { Ok(()) }
        });
        assert_ne!(env.target_status("ledger")["commit"], commit);

        signal_target(&env, "odin", Signal::KILL);
        assert_eq!(env.wait_idle("ledger")["commit"], commit);
        assert_eq!(env.get("/entries/1"), "kept\n");
    }

    #[test]
    fn a_stopped_odin_blocks_deployments_until_it_is_unconfigured() {
        let env = TestEnv::with_ledger();
        set_up_odin(&env);
        deploy(&env, "profile:all");
        env.run_ok(&["down", "odin"]);
        env.assert_fails_with(&["doctor"], "deployments wait: run `idunn up odin`");
        env.run_ok(&["restart", "ledger"]);
        let commit = env.commit_ledger("2");
        env.run_ok(&["up", "ledger", "--no-wait"]);
        wait_until_blocked(&env, "ledger", "the target odin is not up");
        env.edit(ODIN_CONFIG, "target", "tagret");
        wait_until_blocked(&env, "ledger", "unknown field `tagret`");
        fs::remove_file(env.path(ODIN_CONFIG)).unwrap();
        assert_eq!(env.wait_idle("ledger")["commit"], commit);
    }
}
