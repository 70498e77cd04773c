//! Tests that a running process can be traced to its source, that a restart keeps its release and data, and that
//! records in earlier formats are harmless.
//!
//! For each process, the daemon publishes a `ProcessSpec` record in the file `topology.cc`, with the commit and the
//! digests of the recipe (build instructions) and executable. `instances` returns the status of those records. `ledger`
//! is a sample service.

use crate::odin::instances;
use crate::test_env::{TestEnv, deployed_instance_id, send_signal};
use idunn_runtime::{Digest, ProcessSpec};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use std::fs;
use test_support::eventually_blocking;

#[test]
fn published_identity_matches_source_recipe_artifact_and_process() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    env.run_ok(&["up", "ledger"]);
    let commit = env.wait_idle("ledger")["commit"].as_str().unwrap().to_owned();
    let [(instance, pid)] = env.processes()[..] else { panic!("{:?}", env.processes()) };
    let file = cultcache::File::new(env.path("var/lib/idunn/projection/topology.cc"), cultcache::Options::default());
    let spec = file.read().unwrap().list::<ProcessSpec>().records.into_values().next().unwrap();
    assert_eq!(spec.source_revision, commit);
    assert_eq!(spec.recipe, Digest::of(fs::read(env.path("origin/ledger.toml")).unwrap()));
    assert_eq!(spec.artifact, Digest::of(fs::read(env.path("origin/ledger")).unwrap()));
    assert_eq!(spec.artifact, Digest::of(fs::read(format!("/proc/{pid}/exe")).unwrap()));
    let status = &crate::odin::wait_until_published(&env, "ledger")[0];
    assert_eq!(
        (&status["expected"], &status["instance"]),
        (&spec.digest().to_string().into(), &instance.to_string().into())
    );

    // A record in the earlier format, keyed by target name, is ignored and later removed.
    let snapshot = file.read().unwrap();
    let mut change = snapshot.change();
    change.put("ledger", &spec).unwrap();
    file.commit(change).unwrap();
    assert_eq!(instances(&env, "ledger").len(), 1);
    env.commit_ledger("2");
    env.run_ok(&["up", "ledger"]);
    env.wait_idle("ledger");
    eventually_blocking("the legacy record to be removed", || {
        match file.read().unwrap().get::<ProcessSpec>("ledger").unwrap() {
            None => Ok(()),
            Some(_) => Err(env.daemon_log()),
        }
    });
}

/// A target record in an earlier format, which contained a shell command.
#[derive(Serialize, Deserialize)]
struct OldTarget {
    restart_command: String,
}

impl cultcache::Record for OldTarget {
    const TYPE: &'static str = "idunn.target_state";
    const SCHEMA: &'static str = "idunn.target_state.v0";
}

#[test]
fn commands_in_legacy_records_are_never_executed() {
    let env = TestEnv::with_ledger();
    fs::create_dir_all(env.path("var/lib/idunn")).unwrap();
    let file = cultcache::File::new(env.path("var/lib/idunn/control.cc"), cultcache::Options::default());
    let execution_marker = env.path("executed");
    let snapshot = file.read().unwrap();
    let mut change = snapshot.change();
    change.put("ledger", &OldTarget { restart_command: format!("touch {}", execution_marker.display()) }).unwrap();
    file.commit(change).unwrap();
    env.start_daemon();
    eventually_blocking("the daemon to report the record", || {
        let log = env.daemon_log();
        if log.contains("its target is not managed") { Ok(()) } else { Err(log) }
    });
    let output = env.run_idunn(&["up", "ledger"]);
    assert_eq!(output.status.code(), Some(1), "{}", String::from_utf8_lossy(&output.stdout));
    assert!(file.read().unwrap().get::<OldTarget>("ledger").unwrap().is_some() && !execution_marker.exists());
}

#[test]
fn a_restart_preserves_the_state_and_the_release() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    env.run_ok(&["up", "ledger"]);
    env.wait_idle("ledger");
    for entry in ["one", "two"] {
        assert_eq!(env.http_status("POST", "/entries", entry), 201);
    }
    let journal_digest = || Digest::of(fs::read(env.path("srv/ledger/state/journal")).unwrap());
    let identity = || {
        let status = instances(&env, "ledger").remove(0);
        // `sealed` describes the built release.
        (env.settled_deployment("ledger")["sealed"].clone(), status["release"].clone(), status["revision"].clone())
    };
    let before = (journal_digest(), identity());
    let (old_instance, pid) = env.processes()[0];
    send_signal(pid, Signal::KILL);
    eventually_blocking("another process", || {
        let status = env.wait_idle("ledger");
        let is_same_instance = deployed_instance_id(&status) == *old_instance.to_string();
        if is_same_instance { Err(env.daemon_log()) } else { Ok(()) }
    });
    assert_eq!((journal_digest(), identity()), before);
}
