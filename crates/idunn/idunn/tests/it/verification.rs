//! Lines of the design's list "Verification" that take real processes and belong to no other room, named after the line.

use crate::odin::incarnations;
use crate::stage::Stage;
use idunn_runtime::{Digest, Expected};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use std::fs;
use test_support::eventually_blocking;

#[test]
fn exact_source_recipe_artifact_process_provenance() {
    let stage = Stage::with_ledger();
    stage.serve();
    stage.must(&["up", "ledger"]);
    let commit = stage.settled("ledger")["commit"].as_str().unwrap().to_owned();
    let [(instance, pid)] = stage.processes()[..] else { panic!("{:?}", stage.processes()) };
    let file = cultcache::File::new(stage.path("var/lib/idunn/projection/topology.cc"), cultcache::Options::default());
    let expected = file.read().unwrap().list::<Expected>().records.into_values().next().unwrap();
    assert_eq!(expected.source_revision, commit);
    assert_eq!(expected.recipe, Digest::of(fs::read(stage.path("origin/ledger.toml")).unwrap()));
    assert_eq!(expected.artifact, Digest::of(fs::read(stage.path("origin/ledger")).unwrap()));
    assert_eq!(expected.artifact, Digest::of(fs::read(format!("/proc/{pid}/exe")).unwrap()));
    let told = &crate::odin::published(&stage, "ledger")[0];
    assert_eq!(
        (&told["expected"], &told["instance"]),
        (&expected.digest().to_string().into(), &instance.to_string().into())
    );

    // What an earlier form of the file knows by the bare name counts for nobody, and goes.
    let snapshot = file.read().unwrap();
    let mut change = snapshot.change();
    change.put("ledger", &expected).unwrap();
    file.commit(change).unwrap();
    assert_eq!(incarnations(&stage, "ledger").len(), 1);
    stage.commit_ledger("2");
    stage.must(&["up", "ledger"]);
    stage.settled("ledger");
    eventually_blocking("the end of the record", || match file.read().unwrap().get::<Expected>("ledger").unwrap() {
        None => Ok(()),
        Some(_) => Err(stage.log()),
    });
}

/// A target as an earlier Idunn kept it.
#[derive(Serialize, Deserialize)]
struct OldTarget {
    restart_command: String,
}

impl cultcache::Record for OldTarget {
    const TYPE: &'static str = "idunn.target_state";
    const SCHEMA: &'static str = "idunn.target_state.v0";
}

#[test]
fn old_command_bearing_records_are_unexecutable() {
    let stage = Stage::with_ledger();
    fs::create_dir_all(stage.path("var/lib/idunn")).unwrap();
    let file = cultcache::File::new(stage.path("var/lib/idunn/control.cc"), cultcache::Options::default());
    let executed = stage.path("executed");
    let nothing = file.read().unwrap();
    let mut change = nothing.change();
    change.put("ledger", &OldTarget { restart_command: format!("touch {}", executed.display()) }).unwrap();
    file.commit(change).unwrap();
    stage.serve();
    eventually_blocking("the daemon's look", || {
        let log = stage.log();
        if log.contains("its target stays as it is") { Ok(()) } else { Err(log) }
    });
    let refused = stage.idunn(&["up", "ledger"]);
    assert_eq!(refused.status.code(), Some(1), "{}", String::from_utf8_lossy(&refused.stdout));
    assert!(file.read().unwrap().get::<OldTarget>("ledger").unwrap().is_some() && !executed.exists());
}

#[test]
fn a_restart_preserves_the_exact_journal_and_digest_identity() {
    let stage = Stage::with_ledger();
    stage.serve();
    stage.must(&["up", "ledger"]);
    stage.settled("ledger");
    for entry in ["one", "two"] {
        assert_eq!(stage.http("POST", "/entries", entry).unwrap().0, 201);
    }
    let journal = || Digest::of(fs::read(stage.path("srv/ledger/state/journal")).unwrap());
    let identity = || {
        let told = incarnations(&stage, "ledger").remove(0);
        (
            stage.settled("ledger")["state"]["admitted"]["sealed"].clone(),
            told["release"].clone(),
            told["revision"].clone(),
        )
    };
    let (before, (old, pid)) = ((journal(), identity()), stage.processes()[0]);
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), Signal::KILL).unwrap();
    eventually_blocking("another process", || {
        let told = stage.settled("ledger");
        let same = told["state"]["admitted"]["member"]["instance"] == *old.to_string();
        if same { Err(stage.log()) } else { Ok(()) }
    });
    assert_eq!((journal(), identity()), before);
}
