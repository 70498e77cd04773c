//! What is expected, present and ready, who provides what, and profiles: with real processes.

use crate::ending::interrupted;
use crate::stage::Stage;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use test_support::eventually_blocking;

pub(crate) fn provides(capability: &str) -> String {
    format!("[[provides]]\ncapability = {capability:?}\nschema = \"s\"\ncompatibility = \"1\"\ncapacity = 9\n")
}

pub(crate) fn needs(kind: &str, capability: &str) -> String {
    format!("[[dependencies]]\nkind = {kind:?}\ncapability = {capability:?}\nschema = \"s\"\ncompatibility = \"1\"\n")
}

/// A host whose recipes say this beside what all say.
pub(crate) fn stage(recipes: &[(&str, &str)]) -> Stage {
    let targets: Vec<String> = recipes.iter().map(|(target, _)| (*target).to_owned()).collect();
    let stage = Stage::with_services(&targets);
    for (target, more) in recipes {
        extend(&stage, &format!("origin/{target}.toml"), more);
    }
    stage.commit_ledger("1");
    stage
}

fn extend(stage: &Stage, file: &str, more: &str) {
    let text = fs::read_to_string(stage.path(file)).unwrap();
    fs::write(stage.path(file), format!("{text}{more}")).unwrap();
}

/// What is told of all incarnations of a target, or of all targets.
pub(crate) fn incarnations(stage: &Stage, target: &str) -> Vec<Value> {
    let text = stage.must(&["status", "--incarnations", "--output", "json"]);
    let told: Value = serde_json::from_str(&text).unwrap();
    let all = told["incarnations"].as_array().unwrap().iter();
    all.filter(|one| one["target"] == target).cloned().collect()
}

/// Like [`incarnations`], after the admitted process is published. The daemon publishes after a deployment's last step.
pub(crate) fn published(stage: &Stage, target: &str) -> Vec<Value> {
    eventually_blocking("the projection", || {
        let all = incarnations(stage, target);
        let lags = |one: &Value| {
            one["instance"].is_null() || one["disagreements"].to_string().contains("projected-write-lease")
        };
        if all.first().is_none_or(lags) { Err(format!("{all:#?}")) } else { Ok(all) }
    })
}

/// What a daemon tells over HTTP.
pub(crate) fn get(listen: SocketAddr, path: &str) -> String {
    let mut client = TcpStream::connect(listen).unwrap();
    write!(client, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
    let mut answer = String::new();
    client.read_to_string(&mut answer).unwrap();
    answer.split_once("\r\n\r\n").unwrap().1.to_owned()
}

pub(crate) fn waits(stage: &Stage, target: &str, for_what: &str) {
    eventually_blocking("the wait", || {
        let told = stage.state(target);
        let on = told["waiting"].as_array().into_iter().chain(told["unseen"].as_array()).flatten();
        if on.into_iter().any(|one| one.to_string().contains(for_what)) {
            Ok(())
        } else {
            Err(format!("{told:#}\n{}", stage.log()))
        }
    });
}

#[test]
fn a_profile_brings_providers_first_and_reuses_what_is_admitted() {
    let recipes = [
        ("app", needs("required", "books")),
        ("books", provides("books") + &needs("bootstrap", "sql")),
        ("db", provides("sql")),
    ];
    let stage = stage(&recipes.each_ref().map(|(target, more)| (*target, more.as_str())));
    stage.serve();
    // A provider that cannot be built leaves alone what needs it.
    let recipe = fs::read_to_string(stage.path("origin/db.toml")).unwrap();
    fs::write(stage.path("origin/db.toml"), recipe.replace("source = \"ledger\"", "source = \"absent\"")).unwrap();
    stage.commit_ledger("2");
    let failed = stage.idunn(&["up", "profile:all"]);
    let said = String::from_utf8(failed.stdout).unwrap();
    assert_eq!(failed.status.code(), Some(1), "{said}");
    assert!(said.contains("books is not started: it needs sql of db, which is not admitted"), "{said}");
    assert!(stage.idunn(&["status", "app"]).status.code() == Some(1));

    fs::write(stage.path("origin/db.toml"), recipe).unwrap();
    let commit = stage.commit_ledger("3");
    let said = stage.must(&["up", "profile:all"]);
    let since = |target| stage.settled(target)["state"]["admitted"]["since"]["unix_millis"].as_u64().unwrap();
    assert!(since("db") < since("books") && since("books") < since("app"), "{said}");
    let books = published(&stage, "books");
    assert_eq!((&books[0]["present"], &books[0]["ready"]), (&Value::Bool(true), &Value::Bool(true)), "{books:#?}");
    assert_eq!(books[0]["dependencies"][0]["providers"], serde_json::json!(["db"]));

    let refused = stage.idunn(&["up", "--again", "profile:all"]);
    assert!(String::from_utf8(refused.stderr).unwrap().contains("`--again` is for one target"));
    let before = stage.processes();
    stage.commit_ledger("4");
    let said = stage.must(&["up", "profile:all"]);
    assert_eq!(said.matches("is admitted already").count(), 3, "{said}");
    assert_eq!((stage.processes(), stage.settled("db")["commit"].as_str().unwrap()), (before, &*commit));
}

#[test]
fn a_compatible_shared_odin_is_reused_and_a_second_provider_is_not_spawned() {
    let (verse, shared) = (provides("verse"), needs("shared-infrastructure", "verse"));
    let stage = stage(&[("odin", &verse), ("odin-2", &verse), ("one", &shared), ("two", &shared)]);
    stage.serve();
    stage.must(&["up", "odin"]);
    let (odin, _) = stage.processes()[0];
    let said = stage.must(&["up", "profile:all"]);
    assert!(said.contains("odin-2 is not started: odin provides the same, and is shared"), "{said}");
    ["one", "two"].iter().for_each(|target| drop(stage.settled(target)));
    let running = stage.processes();
    assert!(running.len() == 3 && running.iter().any(|(instance, _)| *instance == odin), "{running:?}");
}

#[test]
fn who_interrupts_a_profile_is_told_what_was_not_ordered() {
    let (db, app) = (provides("sql"), needs("required", "sql"));
    let stage = stage(&[("db", &db), ("app", &app)]);
    stage.serve();
    let told = interrupted(&stage, "profile:all");
    assert!(told.contains("app was not ordered: the same command goes on with it"), "{told}");
}

#[test]
fn a_profile_without_an_order_is_refused_before_anything_begins() {
    let (one, two) = (provides("a") + &needs("required", "b"), provides("b") + &needs("required", "a"));
    let stage = stage(&[("one", &one), ("two", &two)]);
    let refused = stage.idunn(&["up", "profile:all"]);
    let said = String::from_utf8(refused.stderr).unwrap();
    assert!(said.contains("none of these can be the first: one needs b of two, two needs a of one"), "{said}");
    assert!(stage.must(&["status"]).contains("Nothing was ever deployed"));
}

#[test]
fn expected_present_and_ready_disagreement_blocks_promotion_and_remains_observable() {
    let (app, books) = (needs("required", "books"), provides("books"));
    let rival = "[[conflicts]]\ncapability = \"books\"\nreason = \"both close the month\"\n";
    let stage = stage(&[("app", &app), ("books", &books), ("rival", rival)]);
    let listen = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    stage.serve_with(&[("IDUNN_LISTEN", listen.to_string())]);
    stage.must(&["up", "app", "--no-wait"]);
    waits(&stage, "app", "it needs books as s 1: no admitted target provides it");
    let get = |path: &str| get(listen, path);
    let words = get("/catalogue");
    assert!(words.starts_with("app (candidate, commit "), "{words}");
    assert!(words.contains("): expected and present, not ready\n"), "{words}");
    assert!(
        words.contains("disagrees in dependency-000-provider: expected books, found no admitted target"),
        "{words}"
    );
    let told: Value = serde_json::from_str(&get("/catalogue.json")).unwrap();
    let codes = |one: &Value| {
        one["disagreements"].as_array().unwrap().iter().map(|one| one["code"].clone()).collect::<Vec<_>>()
    };
    assert_eq!(codes(&told["incarnations"][0]), ["projected-write-lease", "health", "dependency-000-provider"]);

    stage.must(&["up", "books"]);
    stage.settled("app");
    // Who only looks needs no private key.
    fs::remove_file(stage.path("var/lib/idunn/identity.cc")).unwrap();
    let app = &published(&stage, "app")[0];
    assert_eq!(
        (&app["admitted"], &app["ready"], codes(app)),
        (&Value::Bool(true), &Value::Bool(true), vec![]),
        "{app:#}"
    );
    stage.must(&["up", "rival", "--no-wait"]);
    waits(&stage, "rival", "it must not run beside books, because of books: both close the month");
}

#[test]
fn external_operator_bound_dependencies_still_require_their_declared_observed_health() {
    let stage = stage(&[("app", &needs("external-operator-binding", "mail"))]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let binding = format!(
        "[[external_capabilities]]\nprovider_id = \"post\"\ncapability = \"mail\"\nschema = \"s\"\ncompatibility = \"1\"\n\
         endpoint = \"http://{}\"\nhealth_path = \"/health\"\n",
        listener.local_addr().unwrap()
    );
    extend(&stage, "etc/idunn/bindings/app.toml", &binding);
    let well = Arc::new(AtomicBool::new(false));
    let is_well = well.clone();
    // It ends with the test's process.
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let mut client = client.unwrap();
            let count = client.read(&mut [0; 1024]).unwrap();
            let status = if is_well.load(Ordering::Relaxed) { "200 OK" } else { "503 Not Yet" };
            let _ = write!(client, "HTTP/1.0 {status}\r\n\r\n{count}");
        }
    });
    stage.serve();
    stage.must(&["up", "app", "--no-wait"]);
    waits(&stage, "app", "/health answers");
    well.store(true, Ordering::Relaxed);
    assert!(!stage.settled("app")["state"]["admitted"].is_null());
}

#[test]
fn odin_loss_preserves_current_continuity_and_routes_and_blocks_graph_changes() {
    let (books, app) = (provides("books"), needs("required", "books"));
    let stage = stage(&[("books", &books), ("app", &app)]);
    stage.serve();
    stage.must(&["up", "profile:all"]);
    ["books", "app"].iter().for_each(|target| drop(stage.settled(target)));
    // Nobody can tell any more who provides what.
    let topology = stage.path("var/lib/idunn/projection/topology.cc");
    fs::write(&topology, "lost").unwrap();
    let old = stage.state("books")["state"]["admitted"]["member"]["instance"].as_str().unwrap().to_owned();
    let (_, pid) = stage.processes().into_iter().find(|(instance, _)| instance.to_string() == old).unwrap();
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), Signal::KILL).unwrap();
    eventually_blocking("another process", || {
        let told = stage.settled("books");
        if told["state"]["admitted"]["member"]["instance"] == *old { Err(stage.log()) } else { Ok(()) }
    });
    assert_eq!(stage.http("POST", "/entries", "on").unwrap().0, 201);
    let commit = stage.commit_ledger("2");
    stage.must(&["up", "app", "--no-wait"]);
    waits(&stage, "app", "the providers of required capabilities cannot be observed");
    assert!(stage.state("app")["state"]["deployment"]["taken"].is_null());
    // The next daemon publishes everything anew.
    stage.serve();
    assert_eq!(stage.settled("app")["commit"], commit);
}

#[test]
fn up_deploys_missing_providers_first_and_nothing_else() {
    let books = provides("books") + &needs("bootstrap", "sql");
    let stage = stage(&[
        ("app", &needs("required", "books")),
        ("books", &books),
        ("db", &provides("sql")),
        ("mail", &provides("mail")),
    ]);
    stage.serve();
    let output = stage.must(&["up", "app"]);
    assert!(output.contains("providers of app first: books, db"), "{output}");
    assert_eq!(stage.processes().len(), 3);
    assert!(!stage.must(&["status"]).contains("mail"));
}
