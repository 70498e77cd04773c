//! Tests of state migrations, and of rejecting releases whose state generation does not match.
//!
//! A generation is a version of a service's data format. The recipe, in the repository, declares it and the migration
//! script, which gets the old directory as `$1` and the output directory as `$2`. The binding, the operator's
//! configuration, names the directories. `idunn expire` abandons a deployment, and `start_daemon` replaces any running
//! daemon.

use crate::app::{BINDING, PYTHON_APP, RECIPE};
use crate::bad_input::SmallDisk;
use crate::daemon::{assert_no_lost_writes, run_client};
use crate::test_env::{TestEnv, combined_output};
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

/// Commits a recipe with the next state generation and this migration script.
fn commit_next_generation(env: &TestEnv, script: &str) -> String {
    let recipe = env.path("origin/ledger.toml");
    let text = fs::read_to_string(&recipe).unwrap();
    if !text.contains("ledger-v2") {
        fs::write(recipe, text.replace("ledger-v1", "ledger-v2") + MIGRATION).unwrap();
    }
    let migrate = env.path("origin/migrate");
    fs::write(&migrate, format!("#!/bin/sh\nset -eu\n{script}\n")).unwrap();
    fs::set_permissions(migrate, Permissions::from_mode(0o755)).unwrap();
    env.commit()
}

/// Edits the binding to use a new state directory and to allow migrating from the old one.
fn bind_new_state_root(env: &TestEnv, old_root: &Path, new_root: &Path) {
    let binding = fs::read_to_string(env.binding_path("ledger")).unwrap();
    let migrating_settings = format!("state_root = {new_root:?}\nprevious_state_root = {old_root:?}\n");
    fs::write(
        env.binding_path("ledger"),
        binding.replace(&format!("state_root = {old_root:?}\n"), &migrating_settings),
    )
    .unwrap();
}

fn assert_up_fails(env: &TestEnv, expected: &str) {
    let output = env.run_idunn(&["up", "ledger"]);
    let text = combined_output(&output);
    assert!(output.status.code() == Some(1) && text.contains(expected), "{expected}: {text}\n{}", env.daemon_log());
}

#[test]
fn a_migration_survives_a_daemon_restart_and_stops_on_expire() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    env.run_ok(&["up", "ledger"]);
    env.wait_idle("ledger");
    assert_eq!(env.http_status("POST", "/entries", "kept"), 201);
    let (old_root, new_root) = (env.path("srv/ledger/state"), env.create_state_dir("ledger", "state-2"));
    commit_next_generation(&env, "echo x >> \"$2/begun\"; sleep 2; cp \"$1/journal\" \"$2/journal\"");
    bind_new_state_root(&env, &old_root, &new_root);
    let wait_for_migration = || {
        eventually_blocking("a migration", || {
            let entries = fs::read_dir(&new_root).unwrap().map(|entry| entry.unwrap().path());
            let started: Vec<_> = entries.filter(|path| path.join("begun").exists()).collect();
            if started.len() == 1 { Ok(()) } else { Err(format!("{started:?}: {}", env.daemon_log())) }
        });
    };

    // Expiring the deployment stops the migration and removes its output.
    env.run_ok(&["up", "ledger", "--no-wait"]);
    wait_for_migration();
    let id = env.target_status("ledger")["state"]["deployment"]["id"].as_str().unwrap().to_owned();
    env.run_ok(&["expire", &id]);
    env.wait_idle("ledger");
    assert_eq!(env.processes().len(), 1, "{}", env.daemon_log());
    eventually_blocking("an empty state directory", || match fs::read_dir(&new_root).unwrap().count() {
        0 => Ok(()),
        count => Err(format!("{count} entries: {}", env.daemon_log())),
    });

    env.run_ok(&["up", "ledger", "--no-wait"]);
    wait_for_migration();
    env.start_daemon();
    env.wait_idle("ledger");
    assert_eq!(env.http_body("GET", "/entries/1", ""), "kept\n");
    assert_eq!(fs::read_to_string(new_root.join("begun")).unwrap(), "x\n", "the migration should have run once");
}

const SQLITE_MIGRATION: &str = r#"#!/usr/bin/env python3
import shutil, sqlite3, subprocess, sys
old, new = sys.argv[1:]
shutil.copytree(old, new, dirs_exist_ok=True)
sqlite3.connect(new + "/data/db").execute("alter table hits rename to visits")
sys.exit("unfinished")
"#;

/// Renames a SQLite table by migration while clients write. Several attempts fail before one succeeds, and the
/// acknowledged row numbers must have no gaps or repeats.
pub(crate) fn check_program_migration(driver: &str) {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP), ("migrate.py", SQLITE_MIGRATION)], &["--driver", driver]);
    env.edit("origin/app.py", "# startup", "sql('pragma journal_mode=wal')\n# startup");
    env.commit();
    env.deploy_app();
    env.edit("origin/app.py", "hits", "visits");
    env.append(RECIPE, "migration = { from = ['v1'], script = 'migrate.py' }");
    env.assert_fails_with(&["validate", env.path(RECIPE).to_str().unwrap()], "set `state` to the new generation");
    env.edit(RECIPE, "\"v1\"", "\"v2\"");
    env.commit();
    env.assert_fails_with(&["up", "app"], "`program.migration`");
    env.edit(BINDING, "app/state", "app/state-2");
    env.append(BINDING, &format!("workload.previous_state_root = {:?}", env.path("srv/app/state")));
    env.provision_ok(&["target", "app", "--yes"]);
    let writes = env.under_load("keep-alive", || {
        if driver == "systemd-transient" {
            // `RestrictSUIDSGID` forbids copying the directory's setgid bit.
            env.assert_fails_with(&["up", "app"], "Operation not permitted");
            env.edit(
                "origin/migrate.py",
                "shutil.copytree(old, new, dirs_exist_ok=True)",
                "subprocess.check_call(['cp', '-r', old + '/.', new])",
            );
            env.commit();
        }
        env.assert_fails_with(&["up", "app"], "exited with code 1: unfinished");

        // The migration succeeds, but the new release crashes on its result. The assertion passes only during the trial
        // run, which uses an empty temporary directory.
        let crash = "assert 'trial' in os.getcwd(), 'unreadable'";
        env.edit("origin/migrate.py", "\"unfinished\"", "0");
        env.edit("origin/app.py", "# startup", crash);
        env.commit();
        env.assert_fails_with(&["up", "app"], "AssertionError: unreadable");

        env.edit("origin/app.py", crash, "");
        env.commit();
        env.assert_fails_with(&["up", "app"], "already contains state");
        fs::rename(env.path("srv/app/state-2"), env.path("srv/app/failed")).unwrap();
        env.provision_ok(&["target", "app", "--yes"]);
        env.deploy_app();
        env.run_ok(&["restart", "app"]);
    });
    assert!(!writes.is_empty() && writes.iter().map(|write| write.0).eq(1..=writes.len() as u64), "{writes:?}");
    assert_eq!(env.http_body("POST", "/", ""), (writes.len() + 1).to_string());
    assert!(env.get("/STATE_DIRECTORY").ends_with("state-2"));
}

mod long {
    use super::*;

    #[test]
    fn state_is_migrated_while_writes_are_paused() {
        let env = TestEnv::with_ledger();
        env.start_daemon();
        env.run_ok(&["up", "ledger"]);
        let old_root = env.path("srv/ledger/state");
        assert_eq!(env.http_status("POST", "/entries", "the first"), 201);

        // A release cannot use state of another generation.
        commit_next_generation(&env, "echo this cannot work >&2; echo half > \"$2/journal\"; exit 3");
        assert_up_fails(&env, "has ledger-v1: deploy a compatible release, or set a new `workload.state_root`");

        // After a failed migration, the old release accepts writes again.
        let new_root = env.create_state_dir("ledger", "state-2");
        bind_new_state_root(&env, &old_root, &new_root);
        assert_up_fails(&env, "could not be migrated: its program exited with code 3: this cannot work");
        env.wait_idle("ledger");
        eventually_blocking("a write", || match env.http("POST", "/entries", "the second") {
            Ok((201, _)) => Ok(()),
            other => Err(format!("{other:?}: {}", env.daemon_log())),
        });

        // A migration is stopped before it fills the disk.
        if let Some(disk) = SmallDisk::mount_at(&new_root, 0o2770) {
            commit_next_generation(&env, "cat /dev/zero > \"$2/big\" || sleep 1000");
            assert_up_fails(&env, "could not be migrated: the disk is nearly full");
            env.wait_idle("ledger");
            assert_eq!(fs::read_dir(&new_root).unwrap().count(), 0);
            drop(disk);
        }

        // The migration gets read-only old state and an empty output directory.
        let script = "! touch \"$1/mark\" 2>/dev/null\ntest -z \"$(ls -A \"$2\")\"\nsleep 0.5\n\
                       umask 077; cp -r \"$1/.\" \"$2\"";
        let commit = commit_next_generation(&env, script);
        let stop = AtomicBool::new(false);
        let stats = std::thread::scope(|scope| {
            let client = scope.spawn(|| run_client(&env, &stop, "entry"));
            let output = env.run_idunn(&["up", "ledger"]);
            stop.store(true, Ordering::Relaxed);
            assert!(output.status.success(), "{}\n{}", combined_output(&output), env.daemon_log());
            client.join().unwrap()
        });
        assert_eq!(env.wait_idle("ledger")["commit"], commit);
        println!(
            "{} writes, {} refused, longest pause {:?}",
            stats.acknowledged.len(),
            stats.refused,
            stats.longest_pause
        );
        assert!(stats.refused > 0, "writes should have been paused");
        assert_no_lost_writes(&env, &stats);
        assert_eq!(env.http_body("GET", "/entries/1", ""), "the first\n");
        let (old_journal, new_journal) =
            (fs::read(old_root.join("journal")).unwrap(), fs::read(new_root.join("journal")).unwrap());
        assert!(new_journal.starts_with(&old_journal));
        assert_eq!(env.http_status("POST", "/entries", "the last"), 201);
        assert_eq!(fs::read(old_root.join("journal")).unwrap(), old_journal, "the old state should be unchanged");

        // The old directory's marker prevents the new release from using it.
        let binding = fs::read_to_string(env.binding_path("ledger")).unwrap();
        let original_settings = format!("state_root = {old_root:?}\n");
        let migrating_settings = format!("state_root = {new_root:?}\nprevious_state_root = {old_root:?}\n");
        fs::write(env.binding_path("ledger"), binding.replace(&migrating_settings, &original_settings)).unwrap();
        assert_up_fails(&env, "expects state generation ledger-v2, but");
        fs::write(env.binding_path("ledger"), binding).unwrap();

        // Later releases of this generation keep using the migrated state.
        let commit = env.commit_ledger("3");
        env.run_ok(&["up", "ledger"]);
        assert_eq!(env.wait_idle("ledger")["commit"], commit);
        assert!(fs::read(new_root.join("journal")).unwrap().len() > new_journal.len());
    }

    #[test]
    fn the_advice_of_a_refused_rollback_returns_to_the_old_directory() {
        let env = TestEnv::with_app(&[("app.py", PYTHON_APP), ("convert", "#!/bin/sh\ncp -r \"$1/data\" \"$2\"")], &[]);
        env.deploy_app();
        assert_eq!(env.http_body("POST", "/", ""), "1");
        let (recipe, binding, old_root) = (env.read(RECIPE), env.read(BINDING), env.path("srv/app/state"));
        env.append(RECIPE, "migration = { from = ['v1'], script = 'convert' }");
        env.edit(RECIPE, "\"v1\"", "\"v2\"");
        env.commit();
        env.edit(BINDING, "app/state", "app/state-2");
        env.append(BINDING, &format!("workload.previous_state_root = {old_root:?}"));
        env.provision_ok(&["target", "app", "--yes"]);
        env.deploy_app();
        assert_eq!(env.http_body("POST", "/", ""), "2");

        let (code, advice) = env.run(&["rollback", "app"]);
        for part in
            [&format!("`workload.state_root = {old_root:?}`"), "remove `workload.previous_state_root`", "stay behind"]
        {
            assert!(code == 1 && advice.contains(part), "{advice}");
        }
        fs::write(env.path(BINDING), binding).unwrap();
        fs::write(env.path(RECIPE), recipe).unwrap();
        env.commit();
        env.deploy_app();
        assert_eq!(env.http_body("POST", "/", ""), "2");
    }

    #[test]
    fn a_supervised_program_is_migrated_without_a_failed_request_or_a_lost_write() {
        check_program_migration("process");
    }
}
