//! A release that expects another generation of state: it is refused, or gets what its own program makes of the last.

use crate::app::{BINDING, PYTHON, RECIPE};
use crate::bad_input::{Disk, said};
use crate::daemon::{use_without_end, verify};
use crate::stage::Stage;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use test_support::eventually_blocking;

const MIGRATION: &str = r#"
[[artifacts]]
id = "migrate"
source_kind = "worktree-tree"
source = "migrate"
destination = "migrate"
executable = true
[state.migration]
executable_artifact = "migrate"
from_generations = ["ledger-v1"]
to_generation = "ledger-v2"
arguments = [{ kind = "binding", name = "previous_state_root" }, { kind = "binding", name = "state_root" }]
"#;

/// Commits the next generation of the service's state, with a program that brings the last one forward.
fn commit_next_generation(stage: &Stage, program: &str) -> String {
    let recipe = stage.path("origin/ledger.toml");
    let text = fs::read_to_string(&recipe).unwrap();
    if !text.contains("ledger-v2") {
        fs::write(recipe, text.replace("ledger-v1", "ledger-v2") + MIGRATION).unwrap();
    }
    let migrate = stage.path("origin/migrate");
    fs::write(&migrate, format!("#!/bin/sh\nset -eu\n{program}\n")).unwrap();
    fs::set_permissions(migrate, Permissions::from_mode(0o755)).unwrap();
    stage.commit()
}

/// Has the operator name a new place for the state, and permit that it is brought there.
fn name_new_place(stage: &Stage, old: &Path, new: &Path) {
    let binding = fs::read_to_string(stage.binding("ledger")).unwrap();
    let permitted = format!("state_root = {new:?}\nprevious_state_root = {old:?}\n");
    fs::write(stage.binding("ledger"), binding.replace(&format!("state_root = {old:?}\n"), &permitted)).unwrap();
}

fn refused(stage: &Stage, expected: &str) {
    let output = stage.idunn(&["up", "ledger"]);
    let told = said(&output);
    assert!(output.status.code() == Some(1) && told.contains(expected), "{expected}: {told}\n{}", stage.log());
}

#[test]
fn state_of_an_older_generation_is_brought_forward_while_nobody_writes() {
    let stage = Stage::with_ledger();
    stage.serve();
    stage.must(&["up", "ledger"]);
    let old = stage.path("srv/ledger/state");
    assert_eq!(stage.http("POST", "/entries", "the first").unwrap().0, 201);

    // Nothing takes over state that it would not understand.
    commit_next_generation(&stage, "echo this cannot work >&2; echo half > \"$2/journal\"; exit 3");
    refused(&stage, "has ledger-v1: deploy a release that expects that, or name a new `workload.state_root`");

    // What its program cannot do is undone, and the old release writes on.
    let new = stage.make_state("ledger", "state-2");
    name_new_place(&stage, &old, &new);
    refused(&stage, "could not be brought forward: its program exited with code 3: this cannot work");
    stage.settled("ledger");
    eventually_blocking("a write", || match stage.http("POST", "/entries", "the second") {
        Ok((201, _)) => Ok(()),
        other => Err(format!("{other:?}: {}", stage.log())),
    });

    // Nor does it take the last of a disk, on which others have to write.
    if let Some(disk) = Disk::at(&new, 0o2770) {
        commit_next_generation(&stage, "cat /dev/zero > \"$2/big\" || sleep 1000");
        refused(&stage, "could not be brought forward: the disk is nearly full");
        stage.settled("ledger");
        assert_eq!(fs::read_dir(&new).unwrap().count(), 0);
        drop(disk);
    }

    // It sees what it needs, and may not write where the state was.
    let program = "! touch \"$1/mark\" 2>/dev/null\ntest -z \"$(ls -A \"$2\")\"\nsleep 0.5\n\
                   umask 077; cp -r \"$1/.\" \"$2\"";
    let commit = commit_next_generation(&stage, program);
    let end = AtomicBool::new(false);
    let seen = std::thread::scope(|scope| {
        let client = scope.spawn(|| use_without_end(&stage, &end, "entry"));
        let told = stage.idunn(&["up", "ledger"]);
        end.store(true, Ordering::Relaxed);
        assert!(told.status.success(), "{}\n{}", said(&told), stage.log());
        client.join().unwrap()
    });
    assert_eq!(stage.settled("ledger")["commit"], commit);
    println!("{} writes, {} refused, longest pause {:?}", seen.acknowledged.len(), seen.refused, seen.longest_pause);
    assert!(seen.refused > 0, "somebody wrote meanwhile");
    verify(&stage, &seen);
    assert_eq!(stage.http("GET", "/entries/1", "").unwrap().1, "the first\n");
    let (before, now) = (fs::read(old.join("journal")).unwrap(), fs::read(new.join("journal")).unwrap());
    assert!(now.starts_with(&before));
    assert_eq!(stage.http("POST", "/entries", "the last").unwrap().0, 201);
    assert_eq!(fs::read(old.join("journal")).unwrap(), before, "the old state is as it was");

    // What was admitted last says where the state is, and what is there says what it is.
    let binding = fs::read_to_string(stage.binding("ledger")).unwrap();
    let back = format!("state_root = {old:?}\n");
    let permitted = format!("state_root = {new:?}\nprevious_state_root = {old:?}\n");
    fs::write(stage.binding("ledger"), binding.replace(&permitted, &back)).unwrap();
    refused(&stage, "it expects state of the generation ledger-v2, and");
    fs::write(stage.binding("ledger"), binding).unwrap();

    // The next release of this generation goes on with it.
    let commit = stage.commit_ledger("3");
    stage.must(&["up", "ledger"]);
    assert_eq!(stage.settled("ledger")["commit"], commit);
    assert!(fs::read(new.join("journal")).unwrap().len() > now.len());
}

#[test]
fn a_migration_outlives_the_daemon_and_not_its_deployment() {
    let stage = Stage::with_ledger();
    stage.serve();
    stage.must(&["up", "ledger"]);
    stage.settled("ledger");
    assert_eq!(stage.http("POST", "/entries", "kept").unwrap().0, 201);
    let (old, new) = (stage.path("srv/ledger/state"), stage.make_state("ledger", "state-2"));
    commit_next_generation(&stage, "echo x >> \"$2/begun\"; sleep 2; cp \"$1/journal\" \"$2/journal\"");
    name_new_place(&stage, &old, &new);
    let begun = || {
        eventually_blocking("a migration", || {
            let places = fs::read_dir(&new).unwrap().map(|entry| entry.unwrap().path());
            let begun: Vec<_> = places.filter(|place| place.join("begun").exists()).collect();
            if begun.len() == 1 { Ok(()) } else { Err(format!("{begun:?}: {}", stage.log())) }
        });
    };

    // Given up, it ends, and what it made is in nobody's way.
    stage.must(&["up", "ledger", "--no-wait"]);
    begun();
    let id = stage.state("ledger")["state"]["deployment"]["id"].as_str().unwrap().to_owned();
    stage.must(&["expire", &id]);
    stage.settled("ledger");
    assert_eq!(stage.processes().len(), 1, "{}", stage.log());
    eventually_blocking("an empty place", || match fs::read_dir(&new).unwrap().count() {
        0 => Ok(()),
        many => Err(format!("{many} entries: {}", stage.log())),
    });

    stage.must(&["up", "ledger", "--no-wait"]);
    begun();
    stage.serve();
    stage.settled("ledger");
    assert_eq!(stage.http("GET", "/entries/1", "").unwrap().1, "kept\n");
    assert_eq!(fs::read_to_string(new.join("begun")).unwrap(), "x\n", "it ran once");
}

const SQLITE_MIGRATION: &str = r#"#!/usr/bin/env python3
import shutil, sqlite3, subprocess, sys
old, new = sys.argv[1:]
shutil.copytree(old, new, dirs_exist_ok=True)
sqlite3.connect(new + "/data/db").execute("alter table hits rename to visits")
sys.exit("unfinished")
"#;

#[test]
fn a_supervised_program_is_migrated_without_a_failed_request_or_a_lost_write() {
    check_program_migration("process");
}

pub(crate) fn check_program_migration(driver: &str) {
    let stage = Stage::with_app(&[("app.py", PYTHON), ("migrate.py", SQLITE_MIGRATION)], &["--driver", driver]);
    stage.edit("origin/app.py", "# startup", "sql('pragma journal_mode=wal')\n# startup");
    stage.commit();
    stage.up();
    stage.edit("origin/app.py", "hits", "visits");
    stage.append(RECIPE, "migration = { from = ['v1'], script = 'migrate.py' }");
    stage.expect(&["validate", stage.path(RECIPE).to_str().unwrap()], 1, "set `state` to the new generation");
    stage.edit(RECIPE, "\"v1\"", "\"v2\"");
    stage.commit();
    stage.expect(&["up", "app"], 1, "`program.migration`");
    stage.edit(BINDING, "app/state", "app/state-2");
    stage.append(BINDING, &format!("workload.previous_state_root = {:?}", stage.path("srv/app/state")));
    stage.succeeded(&[], stage.provision(&["target", "app", "--yes"]));
    let writes = stage.under_load("keep-alive", || {
        if driver == "systemd-transient" {
            // `RestrictSUIDSGID` forbids copying the directory's setgid bit.
            stage.expect(&["up", "app"], 1, "Operation not permitted");
            stage.edit(
                "origin/migrate.py",
                "shutil.copytree(old, new, dirs_exist_ok=True)",
                "subprocess.check_call(['cp', '-r', old + '/.', new])",
            );
            stage.commit();
        }
        stage.expect(&["up", "app"], 1, "exited with code 1: unfinished");

        // The migration succeeds, but the new release crashes on its result.
        let crash = "assert 'trial' in os.getcwd(), 'unreadable'";
        stage.edit("origin/migrate.py", "\"unfinished\"", "0");
        stage.edit("origin/app.py", "# startup", crash);
        stage.commit();
        stage.expect(&["up", "app"], 1, "AssertionError: unreadable");

        stage.edit("origin/app.py", crash, "");
        stage.commit();
        stage.expect(&["up", "app"], 1, "there is state already");
        fs::rename(stage.path("srv/app/state-2"), stage.path("srv/app/failed")).unwrap();
        stage.succeeded(&[], stage.provision(&["target", "app", "--yes"]));
        stage.up();
        stage.must(&["restart", "app"]);
    });
    assert!(!writes.is_empty() && writes.iter().map(|write| write.0).eq(1..=writes.len() as u64), "{writes:?}");
    assert_eq!(stage.http("POST", "/", "").unwrap().1, (writes.len() + 1).to_string());
    assert!(stage.get("/STATE_DIRECTORY").ends_with("state-2"));
}
