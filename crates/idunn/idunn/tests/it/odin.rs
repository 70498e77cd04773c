//! Tests of readiness, dependencies and profiles (named groups of services), with real processes.
//!
//! Each target (service) declares in its recipe (build and run instructions) the capabilities (named interfaces) that
//! it provides and needs. The daemon publishes its processes in a registry file, and the catalogue reports their
//! status. In that output, `incarnations` lists the processes, `admitted` means in service, `present` means that the
//! identity is verified, and `disagreements` are failed checks.

use crate::stopping::interrupt_up;
use crate::test_env::{TestEnv, deployed_instance_id, send_signal};
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use test_support::{eventually_blocking, reserve_ports};

pub(crate) fn provides_toml(capability: &str) -> String {
    format!("[[provides]]\ncapability = {capability:?}\nschema = \"s\"\ncompatibility = \"1\"\ncapacity = 9\n")
}

pub(crate) fn dependency_toml(kind: &str, capability: &str) -> String {
    format!("[[dependencies]]\nkind = {kind:?}\ncapability = {capability:?}\nschema = \"s\"\ncompatibility = \"1\"\n")
}

/// Creates a host with these targets, and appends the given text to each recipe.
pub(crate) fn env_with_recipes(recipes: &[(&str, &str)]) -> TestEnv {
    let targets: Vec<String> = recipes.iter().map(|(target, _)| (*target).to_owned()).collect();
    let env = TestEnv::with_services(&targets);
    for (target, extra) in recipes {
        append_to_file(&env, &format!("origin/{target}.toml"), extra);
    }
    env.commit_ledger("1");
    env
}

fn append_to_file(env: &TestEnv, file: &str, extra: &str) {
    let text = fs::read_to_string(env.path(file)).unwrap();
    fs::write(env.path(file), format!("{text}{extra}")).unwrap();
}

/// Returns a target's entries from `idunn status --incarnations`.
pub(crate) fn instances(env: &TestEnv, target: &str) -> Vec<Value> {
    let text = env.run_ok(&["status", "--incarnations", "--output", "json"]);
    let status: Value = serde_json::from_str(&text).unwrap();
    let entries = status["incarnations"].as_array().unwrap().iter();
    entries.filter(|entry| entry["target"] == target).cloned().collect()
}

/// Like [`instances`], after the current process is published. The daemon publishes after a deployment's last step.
pub(crate) fn wait_until_published(env: &TestEnv, target: &str) -> Vec<Value> {
    eventually_blocking("the process to be published", || {
        let entries = instances(env, target);
        let is_stale = |entry: &Value| {
            // This check fails until the registry shows that the process has the right to write its data.
            entry["instance"].is_null() || entry["disagreements"].to_string().contains("projected-write-lease")
        };
        if entries.first().is_none_or(is_stale) { Err(format!("{entries:#?}")) } else { Ok(entries) }
    })
}

/// Returns the body of an HTTP GET response.
pub(crate) fn http_get(address: SocketAddr, path: &str) -> String {
    let mut client = TcpStream::connect(address).unwrap();
    write!(client, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).unwrap();
    response.split_once("\r\n\r\n").unwrap().1.to_owned()
}

/// Waits until the target's status gives `reason` as a cause of waiting or as a failed observation (`unseen`).
pub(crate) fn wait_until_blocked(env: &TestEnv, target: &str, reason: &str) {
    eventually_blocking("the wait", || {
        let status = env.target_status(target);
        let reasons = status["waiting"].as_array().into_iter().chain(status["unseen"].as_array()).flatten();
        if reasons.into_iter().any(|entry| entry.to_string().contains(reason)) {
            Ok(())
        } else {
            Err(format!("{status:#}\n{}", env.daemon_log()))
        }
    });
}

#[test]
fn interrupting_a_profile_lists_the_remaining_targets() {
    let (db, app) = (provides_toml("sql"), dependency_toml("required", "sql"));
    let env = env_with_recipes(&[("db", &db), ("app", &app)]);
    env.start_daemon();
    let output = interrupt_up(&env, "profile:all");
    assert!(output.contains("app was not queued: run the same command again"), "{output}");
}

#[test]
fn a_dependency_cycle_is_rejected_before_any_deployment() {
    let (one, two) = (
        provides_toml("a") + &dependency_toml("required", "b"),
        provides_toml("b") + &dependency_toml("required", "a"),
    );
    let env = env_with_recipes(&[("one", &one), ("two", &two)]);
    let refused = env.run_idunn(&["up", "profile:all"]);
    let output = String::from_utf8(refused.stderr).unwrap();
    assert!(output.contains("dependency cycle: one needs b from two, two needs a from one"), "{output}");
    assert!(env.run_ok(&["status"]).contains("No targets are deployed"));
}

#[test]
fn an_external_dependency_must_pass_its_health_check() {
    let env = env_with_recipes(&[("app", &dependency_toml("external-operator-binding", "mail"))]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let binding = format!(
        "[[external_capabilities]]\nprovider_id = \"post\"\ncapability = \"mail\"\nschema = \"s\"\ncompatibility = \"1\"\n\
         endpoint = \"http://{}\"\nhealth_path = \"/health\"\n",
        listener.local_addr().unwrap()
    );
    append_to_file(&env, "etc/idunn/bindings/app.toml", &binding);
    let healthy = Arc::new(AtomicBool::new(false));
    let is_healthy = healthy.clone();
    // The thread runs until the test process exits.
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let mut client = client.unwrap();
            let count = client.read(&mut [0; 1024]).unwrap();
            let status = if is_healthy.load(Ordering::Relaxed) { "200 OK" } else { "503 Not Yet" };
            let _ = write!(client, "HTTP/1.0 {status}\r\n\r\n{count}");
        }
    });
    env.start_daemon();
    env.run_ok(&["up", "app", "--no-wait"]);
    wait_until_blocked(&env, "app", "/health returned");
    healthy.store(true, Ordering::Relaxed);
    assert!(!env.settled_deployment("app").is_null());
}

#[test]
fn up_deploys_missing_providers_first_and_nothing_else() {
    let books = provides_toml("books") + &dependency_toml("bootstrap", "sql");
    let env = env_with_recipes(&[
        ("app", &dependency_toml("required", "books")),
        ("books", &books),
        ("db", &provides_toml("sql")),
        ("mail", &provides_toml("mail")),
    ]);
    env.start_daemon();
    let output = env.run_ok(&["up", "app"]);
    assert!(output.contains("providers of app first: books, db"), "{output}");
    assert_eq!(env.processes().len(), 3);
    assert!(!env.run_ok(&["status"]).contains("mail"));
}

mod long {
    use super::*;

    #[test]
    fn a_missing_dependency_blocks_promotion_and_shows_in_the_catalogue() {
        let (app, books) = (dependency_toml("required", "books"), provides_toml("books"));
        let rival = "[[conflicts]]\ncapability = \"books\"\nreason = \"both close the month\"\n";
        let env = env_with_recipes(&[("app", &app), ("books", &books), ("rival", rival)]);
        let address = SocketAddr::from(([127, 0, 0, 1], reserve_ports(1)));
        env.start_daemon_with(&[("IDUNN_LISTEN", address.to_string())]);
        env.run_ok(&["up", "app", "--no-wait"]);
        wait_until_blocked(&env, "app", "it needs books as s 1: no admitted target provides it");
        let http_get = |path: &str| http_get(address, path);
        let catalogue = http_get("/catalogue");
        assert!(catalogue.starts_with("app (candidate, commit "), "{catalogue}");
        assert!(catalogue.contains("): expected and present, not ready\n"), "{catalogue}");
        assert!(
            catalogue.contains("mismatch in dependency-000-provider: expected books, found no admitted target"),
            "{catalogue}"
        );
        let status: Value = serde_json::from_str(&http_get("/catalogue.json")).unwrap();
        let codes = |entry: &Value| {
            entry["disagreements"].as_array().unwrap().iter().map(|entry| entry["code"].clone()).collect::<Vec<_>>()
        };
        assert_eq!(codes(&status["incarnations"][0]), ["projected-write-lease", "health", "dependency-000-provider"]);

        env.run_ok(&["up", "books"]);
        env.wait_idle("app");
        // Reading the status needs no private key.
        fs::remove_file(env.path("var/lib/idunn/identity.cc")).unwrap();
        let app = &wait_until_published(&env, "app")[0];
        assert_eq!(
            (&app["admitted"], &app["ready"], codes(app)),
            (&Value::Bool(true), &Value::Bool(true), vec![]),
            "{app:#}"
        );
        env.run_ok(&["up", "rival", "--no-wait"]);
        wait_until_blocked(&env, "rival", "it conflicts with books over books: both close the month");
    }

    #[test]
    fn a_corrupt_registry_blocks_deployments_but_not_restarts() {
        let (books, app) = (provides_toml("books"), dependency_toml("required", "books"));
        let env = env_with_recipes(&[("books", &books), ("app", &app)]);
        env.start_daemon();
        env.run_ok(&["up", "profile:all"]);
        ["books", "app"].iter().for_each(|target| drop(env.wait_idle(target)));
        // Corrupt the registry, so that dependencies cannot be resolved.
        let registry = env.path("var/lib/idunn/projection/topology.cc");
        fs::write(&registry, "lost").unwrap();
        let old = deployed_instance_id(&env.target_status("books")).as_str().unwrap().to_owned();
        let (_, pid) = env.processes().into_iter().find(|(instance, _)| instance.to_string() == old).unwrap();
        send_signal(pid, Signal::KILL);
        eventually_blocking("another process", || {
            let status = env.wait_idle("books");
            if deployed_instance_id(&status) == *old { Err(env.daemon_log()) } else { Ok(()) }
        });
        assert_eq!(env.http_status("POST", "/entries", "on"), 201);
        let commit = env.commit_ledger("2");
        env.run_ok(&["up", "app", "--no-wait"]);
        wait_until_blocked(&env, "app", "the providers of required capabilities cannot be observed");
        // The deployment must not have taken over from the old process.
        assert!(env.target_status("app")["state"]["deployment"]["taken"].is_null());
        // The next daemon republishes the registry.
        env.start_daemon();
        assert_eq!(env.wait_idle("app")["commit"], commit);
    }

    #[test]
    fn a_profile_deploys_providers_first_and_skips_deployed_targets() {
        let recipes = [
            ("app", dependency_toml("required", "books")),
            ("books", provides_toml("books") + &dependency_toml("bootstrap", "sql")),
            ("db", provides_toml("sql")),
        ];
        let env = env_with_recipes(&recipes.each_ref().map(|(target, extra)| (*target, extra.as_str())));
        env.start_daemon();
        // If a provider fails to build, its dependents are skipped.
        let recipe = fs::read_to_string(env.path("origin/db.toml")).unwrap();
        fs::write(env.path("origin/db.toml"), recipe.replace("source = \"ledger\"", "source = \"absent\"")).unwrap();
        env.commit_ledger("2");
        let failed = env.run_idunn(&["up", "profile:all"]);
        let output = String::from_utf8(failed.stdout).unwrap();
        assert_eq!(failed.status.code(), Some(1), "{output}");
        assert!(output.contains("books is skipped: it needs sql from db, which is not admitted"), "{output}");
        assert!(env.run_idunn(&["status", "app"]).status.code() == Some(1));

        fs::write(env.path("origin/db.toml"), recipe).unwrap();
        let commit = env.commit_ledger("3");
        let output = env.run_ok(&["up", "profile:all"]);
        let deployed_at = |target| env.settled_deployment(target)["since"]["unix_millis"].as_u64().unwrap();
        assert!(deployed_at("db") < deployed_at("books") && deployed_at("books") < deployed_at("app"), "{output}");
        let books = wait_until_published(&env, "books");
        assert_eq!((&books[0]["present"], &books[0]["ready"]), (&Value::Bool(true), &Value::Bool(true)), "{books:#?}");
        assert_eq!(books[0]["dependencies"][0]["providers"], serde_json::json!(["db"]));

        let refused = env.run_idunn(&["up", "--again", "profile:all"]);
        assert!(String::from_utf8(refused.stderr).unwrap().contains("`--again` applies to a single target"));
        let before = env.processes();
        env.commit_ledger("4");
        let output = env.run_ok(&["up", "profile:all"]);
        assert_eq!(output.matches("is already admitted").count(), 3, "{output}");
        assert_eq!((env.processes(), env.wait_idle("db")["commit"].as_str().unwrap()), (before, &*commit));
    }

    #[test]
    fn a_redundant_shared_provider_is_not_deployed() {
        let (provider, consumer) = (provides_toml("discovery"), dependency_toml("shared-infrastructure", "discovery"));
        let env =
            env_with_recipes(&[("odin", &provider), ("odin-2", &provider), ("one", &consumer), ("two", &consumer)]);
        env.start_daemon();
        env.run_ok(&["up", "odin"]);
        let (odin, _) = env.processes()[0];
        let output = env.run_ok(&["up", "profile:all"]);
        assert!(output.contains("odin-2 is skipped: odin already provides the same shared capabilities"), "{output}");
        ["one", "two"].iter().for_each(|target| drop(env.wait_idle(target)));
        let running = env.processes();
        assert!(running.len() == 3 && running.iter().any(|(instance, _)| *instance == odin), "{running:?}");
    }
}
