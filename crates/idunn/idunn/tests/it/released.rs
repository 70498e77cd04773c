//! Compatibility with what earlier releases wrote when they deployed a service. `golden/released-host` has the records of
//! 45c3fca for a `[service]`. `golden/released-program` has those of d549371 for a `[program]` from `idunn init`.
//! `golden/released-nginx` has those of 47379f5f for such a program behind nginx, with its route and a backup.
//! `golden/released-configuration` has those of 1256c201 for a program with variables, upstream's fields, a rollback and
//! a rejected change. Its `presence.cc` is a key that was made for the fixture.
//!
//! The current code must read those records and derive the same release spec, process spec and plan ID from them. The
//! plan consists of the repository's build instructions (recipe) and the operator's configuration (binding), which must
//! still pass validation (`admit`).

use crate::app::{BINDING, PYTHON_APP};
use crate::nginx::TestNginx;
use crate::test_env::{TestEnv, git};
use idunn::config::admission::admit;
use idunn::config::document::Document;
use idunn::config::plan::Plan;
use idunn::release::instance;
use idunn::route::Serving;
use idunn::route::conformance::Harness;
use idunn::store::{ReleaseStore, StateStore};
use idunn_runtime::IdentityBundle;
use std::process::Command;
use test_support::{eventually_blocking, reserve_ports};

const NGINX_FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/released-nginx");

/// Returns a host whose state directory is a copy of a fixture.
fn with_records(fixture: &str) -> TestEnv {
    let env = TestEnv::new(reserve_ports(1));
    let directory = env.path("var/lib/idunn");
    std::fs::create_dir_all(&directory).unwrap();
    let fixture = format!("{}/tests/golden/{fixture}/.", env!("CARGO_MANIFEST_DIR"));
    assert!(Command::new("cp").args(["-r", &fixture]).arg(&directory).status().unwrap().success());
    env
}

/// Checks the records in a fixture, and returns the plan of the deployed release.
fn check_records(fixture: &str, target: &str, history_line: &str, enforces_lease: bool) -> Plan {
    let env = with_records(fixture);
    let directory = env.path("var/lib/idunn");
    env.assert_succeeds_with(&["status", target], history_line);

    let spec = IdentityBundle::read(&directory.join("bundle")).unwrap().spec.clone();
    let current = StateStore::new(&directory).target(&spec.target).unwrap().unwrap().current.unwrap();
    let built = ReleaseStore::new(&directory).get(&spec.target, &current.release.id).unwrap();
    assert_eq!(instance::release_spec(&built).unwrap(), current.release);
    assert_eq!(instance::process_spec(&built, current.backend.port_index, spec.signer), spec);

    let recipe = Document::read("recipe", built.plan.recipe().text().as_bytes()).unwrap();
    let binding = Document::read("binding", built.plan.binding().text().as_bytes()).unwrap();
    let plan = admit(&recipe, &binding).unwrap();
    assert_eq!((plan.id(), plan.enforces_lease()), (current.release.plan, enforces_lease));
    plan
}

#[test]
fn released_recipes_bindings_and_records_keep_their_meaning() {
    check_records("released-host", "ledger", "ledger-cf2249f8 is admitted", false);
}

#[test]
fn a_released_configuration_keeps_its_records_and_its_json_status() {
    check_records("released-configuration", "app", "is admitted", true);
    let env = with_records("released-configuration");
    let released: serde_json::Value = serde_json::from_str(&env.read("var/lib/idunn/status.json")).unwrap();
    let status = env.target_status("app");
    for field in ["state", "commit", "rolled_back"] {
        assert!(!status[field].is_null(), "{field}");
        assert_eq!(status[field], released["targets"][0][field], "{field}");
    }
}

#[test]
fn a_released_program_behind_nginx_keeps_its_records_and_its_backup() {
    let plan = check_records("released-nginx", "app", "app-7f219427 is admitted", true);
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP), ("deployment/idunn/recipe.toml", plan.recipe().text())], &[]);
    env.deploy_app();
    let backup = format!("{NGINX_FIXTURE}/backup");
    env.assert_succeeds_with(&["restore", "app", "--from", &backup], "commit a96b0b51df last used this state");
    assert_eq!(env.write(), "2");
}

#[test]
fn a_released_nginx_route_is_recognized_and_can_be_moved() {
    const MARKER: &str = "route-a172cedcae47474b-739fa038e7c6a4b2";
    let mut nginx = TestNginx::http();
    nginx.kill();
    let driver = nginx.open();
    let first_port = reserve_ports(5);
    let root = nginx.path().display().to_string();
    // Only the directories and the ports differ.
    for (name, directory) in [("app.conf", "fragments"), (MARKER, "state")] {
        let mut text = std::fs::read_to_string(format!("{NGINX_FIXTURE}/nginx/{name}")).unwrap();
        text = text.replace("/tmp/released-host/var/lib/idunn/nginx/559dd6350b8bd18a", &format!("{root}/state"));
        text = text.replace("/tmp/released-host/ng", &root);
        for offset in 0..5 {
            text = text.replace(&format!(":{}", 9470 + offset), &format!(":{}", first_port + offset));
        }
        std::fs::write(format!("{root}/{directory}/{name}"), text).unwrap();
    }
    nginx.start();

    let route = "app".parse().unwrap();
    let mut entry = eventually_blocking("the released route", || match driver.observe(&route) {
        Ok(Some(entry)) => Ok(entry),
        other => Err(format!("{other:?}")),
    });
    assert!(entry.instance.hex().starts_with("1ffde3f6"));
    assert_eq!(entry.backend.port(), first_port + 2);
    entry.backend.set_port(first_port + 1);
    driver.set(&entry, &Serving::default()).unwrap();
    assert_eq!(driver.observe(&route).unwrap(), Some(entry));
    assert!(!nginx.path().join("state").join(MARKER).exists());
}

mod long {
    use super::*;

    #[test]
    fn a_released_program_keeps_its_records_and_its_trial_run_on_empty_state() {
        let plan = check_records("released-program", "app", "app-3801a655 is admitted", true);
        // The program would act twice on what it finds in the state, if the trial run had a copy.
        let program =
            PYTHON_APP.replace("# startup", "assert not ('IDUNN_TRIAL' in os.environ and os.path.exists('outbox'))");
        let env = TestEnv::with_files(&[("app.py", &program), ("deployment/idunn/recipe.toml", plan.recipe().text())]);
        // Only the host's directory, its ports and the repository's first commit differ.
        let (root, first_commit) = (env.path(""), git(&env.path("origin"), &["rev-parse", "HEAD"]));
        let mut binding = plan.binding().text().replace("/tmp/released-host", root.to_str().unwrap());
        binding = binding.replace("0fdda24df9fd1a22d09814bc4324a3ff198fb530", &first_commit);
        for (prefix, offset) in [("127.0.0.1:", 0), ("start = ", 1), ("end = ", 3)] {
            let [old, new] = [9470, env.service_address.port()].map(|port| format!("{prefix}{}", port + offset));
            binding = binding.replace(&old, &new);
        }
        std::fs::write(env.path(BINDING), binding).unwrap();
        env.append("origin/notes", "one");
        env.first_deployment();
        assert_eq!(env.write(), "1");
        env.append("srv/app/state/outbox", "mail");
        env.commit_notes("two");
        env.deploy_app();
        env.run_ok(&["rollback", "app"]);
        assert_eq!(env.write(), "2");
    }
}
