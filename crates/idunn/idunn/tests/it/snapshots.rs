//! Tests of snapshots: the trial run on a copy, undoing a failed start, `idunn backup` and `idunn restore`.
//!
//! The sample program answers each write with the number of its row, which shows how many writes the state has.

use crate::app::{BINDING, PYTHON_APP, RECIPE, SNAPSHOT_SETTING};
use crate::programs::assert_consecutive;
use crate::test_env::TestEnv;
use crate::undo::Volume;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use test_support::eventually_blocking;

/// Commits one step of a migration, and fails at the second if the table has several rows.
const HALF_MIGRATION: &str = "sql('alter table hits add kind default 1'); sql('create unique index one on hits(kind)')";

impl TestEnv {
    pub(crate) fn write(&self) -> String {
        self.http_body("POST", "/", "")
    }

    /// Returns the IDs of the snapshots of one kind, oldest first.
    pub(crate) fn snapshots(&self, kind: &str) -> Vec<String> {
        let listed: Vec<Value> =
            serde_json::from_str(&self.run_ok(&["backup", "app", "--list", "-o", "json"])).unwrap();
        listed
            .iter()
            .filter(|entry| entry["kind"] == kind)
            .map(|entry| entry["id"].as_str().unwrap().to_owned())
            .collect()
    }
}

#[test]
fn a_migration_that_fails_halfway_is_caught_on_the_copy_or_undone() {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
    env.deploy_app();
    assert_eq!([env.write(), env.write()], ["1", "2"]);
    let database = fs::read(env.path("srv/app/state/data/db")).unwrap();
    env.edit("origin/app.py", "# startup", &format!("open('stray', 'w'); {HALF_MIGRATION}"));
    env.commit();
    env.assert_fails_with(&["up", "app"], "the trial run on a copy of the state failed");

    env.append(RECIPE, "trial = false");
    env.commit();
    env.assert_fails_with(&["up", "app"], "the state was restored from its snapshot");
    assert!(fs::read(env.path("srv/app/state/data/db")).unwrap() == database);
    assert!(!env.path("srv/app/state/stray").exists());
    assert_eq!(env.write(), "3");
    env.assert_succeeds_with(&["incidents", "--all"], "No open incidents");
    eventually_blocking("the temporary copies to be deleted", || {
        let entries = fs::read_dir(env.path("srv/app/state.snapshots")).unwrap();
        let names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        if names.iter().any(|name| name.starts_with('.')) { Err(names) } else { Ok(()) }
    });
}

#[test]
fn a_backup_directory_inside_the_state_is_refused_and_not_created() {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
    let directory = env.path("srv/app/state/backups");
    env.append(BINDING, &format!("backup.directory = {directory:?}"));
    env.assert_fails_with(&["up", "app"], "failed: no snapshot was taken: `backup.directory` puts");
    assert!(!directory.exists());
}

#[test]
fn scheduled_backups_are_retained_up_to_the_limit() {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
    env.edit(BINDING, SNAPSHOT_SETTING, "backup = { schedule = '0 0 31 2 *', retain_backups = 1 }");
    env.assert_fails_with(&["validate"], "backup.schedule: expected five cron fields");
    env.edit(BINDING, "'0 0 31 2 *'", &format!("'@every 1s', directory = {:?}", env.path("vault")));
    env.deploy_app();
    let first = eventually_blocking("a backup", || env.snapshots("backup").pop().ok_or(env.daemon_log()));
    eventually_blocking("the backup to expire", || match &env.snapshots("backup")[..] {
        [only] if *only != first && env.path("vault/app").join(only).join("state/data/db").is_file() => Ok(()),
        other => Err(format!("{other:?}")),
    });

    let output = env.run_ok(&["backup", "app"]);
    let (_, manual) = output.trim_end().rsplit_once(" is in ").unwrap();
    let mut later = std::collections::BTreeSet::new();
    eventually_blocking("further scheduled backups", || {
        later.extend(env.snapshots("backup").pop());
        if later.len() >= 4 { Ok(()) } else { Err(format!("{later:?}")) }
    });
    assert!(std::path::Path::new(manual).is_dir(), "the schedule has displaced {manual}");
}

#[test]
fn a_native_service_is_backed_up_and_restored() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    env.run_ok(&["up", "ledger"]);
    assert_eq!(env.http_status("POST", "/entries", "kept"), 201);
    let output = env.run_ok(&["backup", "ledger"]);
    let (_, directory) = output.trim_end().rsplit_once(" is in ").unwrap();
    assert_eq!(env.http_status("POST", "/entries", "replaced"), 201);
    env.assert_fails_with(&["restore", "ledger", "--from", directory], "run `idunn down ledger`");
    assert_eq!(env.get("/entries/2"), "replaced\n");
    env.run_ok(&["down", "ledger"]);
    env.run_ok(&["restore", "ledger", "--from", directory]);
    env.run_ok(&["up", "ledger"]);
    assert_eq!(env.http_status("GET", "/entries/2", ""), 404);
    assert_eq!(env.http_status("POST", "/entries", "next"), 201);
    assert_eq!([env.get("/entries/1"), env.get("/entries/2")], ["kept\n", "next\n"]);

    env.commit_ledger("2");
    env.run_ok(&["up", "ledger"]);
    env.run_ok(&["down", "ledger"]);
    let (code, output) = env.run(&["restore", "ledger", "--from", directory, "--rollback"]);
    assert!(code == 0 && output.contains("rolled back to commit") && output.contains("--rollback` undoes"), "{output}");
    assert_eq!([1, 2].map(|entry| env.http_status("GET", &format!("/entries/{entry}"), "")), [200, 404]);
    env.assert_fails_with(&["run", "ledger", "--", "true"], "only a `[program]`");
}

/// Deploys two commits on a volume of 10 MiB. Three copies of the state fit on it, and four do not.
fn deploy_on_small_volume(env: &TestEnv) -> Option<Volume> {
    let volume = Volume::mount(env.path("volume"))?;
    env.init(&[]);
    env.edit(BINDING, "srv/app/state", "volume/state");
    env.append(BINDING, "backup.retain_deployments = 1");
    env.first_deployment();
    env.run_ok(&["run", "app", "--", "sh", "-c", "head -c 3000000 /dev/urandom >archive"]);
    env.commit_notes("two");
    env.deploy_app();
    eventually_blocking("all but one snapshot to be deleted", || {
        let count = fs::read_dir(env.path("volume/state.snapshots")).unwrap().count();
        if count == 1 { Ok(()) } else { Err(count) }
    });
    Some(volume)
}

#[test]
fn a_growing_state_displaces_snapshots_and_then_opens_an_incident() {
    let env = TestEnv::with_files(&[("app.py", PYTHON_APP)]);
    let Some(_volume) = deploy_on_small_volume(&env) else { return };
    env.start_daemon_with_fast_monitor();
    env.run_ok(&["backup", "app"]);
    let snapshot = env.snapshots("deployment").remove(0);
    fs::write(env.path("volume/state/first"), vec![1; 600_000]).unwrap();
    eventually_blocking("the snapshot to be deleted", || {
        let count = fs::read_dir(env.path("volume/state.snapshots")).unwrap().count();
        if count == 1 { Ok(()) } else { Err(env.daemon_log()) }
    });
    assert_eq!(env.snapshots("backup").len(), 1);
    env.wait_for_output(&["incidents"], &format!("the snapshot {snapshot} was deleted"));

    fs::write(env.path("volume/state/second"), vec![1; 3_500_000]).unwrap();
    env.wait_for_output(&["incidents"], "the disk with the state of app");
    assert_eq!(env.snapshots("backup").len(), 1);
    for name in ["archive", "first", "second"] {
        fs::remove_file(env.path("volume/state").join(name)).unwrap();
    }
    env.run_ok(&["backup", "app"]);
    env.wait_for_output(&["incidents"], "No open incidents");
}

#[test]
fn a_restore_deletes_a_deployments_snapshot_for_room_but_not_its_source() {
    let env = TestEnv::with_files(&[("app.py", PYTHON_APP)]);
    let Some(_volume) = deploy_on_small_volume(&env) else { return };
    env.run_ok(&["backup", "app"]);
    let snapshot = env.snapshots("deployment").remove(0);
    let backup = env.snapshots("backup").remove(0);
    env.assert_fails_with(&["restore", "app", &snapshot], &format!("idunn backup app --delete {backup}"));
    assert_eq!(env.write(), "1");
    env.assert_succeeds_with(&["restore", "app", &backup], &format!("were deleted: {snapshot}"));
    assert_eq!(env.write(), "1");
}

mod long {
    use super::*;

    #[test]
    fn a_scheduled_backup_lets_a_command_finish() {
        let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
        env.append(BINDING, "backup.schedule = '@every 10s'\ndeadlines.warming = 12");
        env.deploy_app();
        // The command starts between two backups. It outlasts the next one's time, and the 6 s that any restart waits.
        let wait_for_backups = |count| {
            test_support::eventually_blocking("a backup", || {
                let backups = env.snapshots("backup");
                if backups.len() >= count { Ok(()) } else { Err(backups) }
            });
        };
        wait_for_backups(2);
        env.wait_idle("app");
        let count = env.snapshots("backup").len();
        env.run_ok(&["run", "app", "--", "sleep", "20"]);
        wait_for_backups(count + 1);
    }

    #[test]
    fn a_backup_deletes_a_deployments_snapshot_for_room() {
        for is_down in [false, true] {
            let env = TestEnv::with_files(&[("app.py", PYTHON_APP)]);
            let Some(_volume) = deploy_on_small_volume(&env) else { return };
            let snapshot = env.snapshots("deployment").remove(0);
            if is_down {
                env.run_ok(&["down", "app"]);
                env.wait_idle("app");
            }
            env.run_ok(&["backup", "app"]);
            env.assert_succeeds_with(&["backup", "app"], &snapshot);
            let backups = env.snapshots("backup");
            env.assert_fails_with(&["restore", "app", &backups[0]], &format!("--delete {}", backups[1]));
            assert_eq!((backups.len(), env.snapshots("deployment").len()), (2, 0));
        }
    }

    #[test]
    fn a_restore_keeps_the_state_that_it_replaces() {
        let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
        env.deploy_app();
        let writes = env.under_load("keep-alive", || env.assert_succeeds_with(&["backup", "app"], "the backup app-"));
        assert_consecutive(&writes);
        env.run_ok(&["backup", "app"]);
        let (backup, next) = (env.snapshots("backup").remove(1), |count: usize| (writes.len() + count).to_string());
        assert_eq!([env.write(), env.write()], [next(1), next(2)]);

        env.assert_fails_with(&["restore", "app", "../state"], "has no snapshot");
        env.assert_fails_with(&["restore", "app", "/saved"], "pass a directory with `--from`");
        // The first daemon is killed between replacing the state and recording that.
        env.wait_idle("app");
        env.start_daemon_with(&[("IDUNN_CRASH_AT", "replaced".to_owned())]);
        env.run_ok(&["restore", "app", &backup, "--no-wait"]);
        eventually_blocking("the crash", || if env.daemon_exited() { Ok(()) } else { Err(env.daemon_log()) });
        env.start_daemon();
        env.wait_idle("app");
        assert_eq!(env.write(), next(1));
        let replaced = env.snapshots("replaced").remove(0);
        env.assert_succeeds_with(&["restore", "app", &replaced], "undoes that");
        assert_eq!(env.write(), next(3));

        // The program cannot start on these files, so the restore is undone.
        let broken = env.path("broken");
        fs::create_dir_all(broken.join("data/db")).unwrap();
        env.assert_fails_with(&["restore", "app", "--from", broken.to_str().unwrap()], "restored from its snapshot");
        assert_eq!(env.write(), next(4));
        fs::write(broken.join(".idunn-generation"), "v7").unwrap();
        env.assert_fails_with(&["restore", "app", "--from", broken.to_str().unwrap()], "has state generation v7");
        env.wait_idle("app");
        env.run_ok(&["backup", "app", "--delete", &replaced]);
        assert!(!env.snapshots("replaced").contains(&replaced));
    }

    #[test]
    fn a_restore_with_a_rollback_undoes_a_release_that_has_served() {
        let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
        env.deploy_app();
        assert_eq!(env.write(), "1");
        env.edit("origin/app.py", "# startup", HALF_MIGRATION);
        env.edit("origin/app.py", "values(null)", "values(null, random())");
        env.commit();
        env.deploy_app();
        assert_eq!([env.write(), env.write()], ["2", "3"]);
        env.run_ok(&["restore", "app", env.snapshots("deployment").last().unwrap(), "--rollback"]);
        assert_eq!(env.write(), "2");
    }

    #[test]
    fn a_migration_does_not_run_without_its_snapshot() {
        let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
        env.deploy_app();
        fs::rename(env.path("srv/app/state.snapshots"), env.path("moved")).unwrap();
        env.append("srv/app/state.snapshots", "in the way");
        env.assert_succeeds_with(&["restart", "app"], "was deployed without a snapshot");
        // `before_release` requires the snapshot even if the binding does not.
        env.edit(BINDING, SNAPSHOT_SETTING, "");
        env.append(RECIPE, "before_release = ['touch', 'migrated']");
        env.commit();
        env.assert_fails_with(&["up", "app"], "set `backup.before_deployment = false`");
        assert_eq!((env.write(), env.path("srv/app/state/migrated").exists()), ("1".to_owned(), false));
        env.append(BINDING, "backup.before_deployment = false");
        env.deploy_app();
        assert!(env.path("srv/app/state/migrated").exists());
    }

    #[test]
    fn a_service_with_backups_needs_a_snapshot_for_a_new_release_unless_it_is_down() {
        let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
        env.edit(BINDING, SNAPSHOT_SETTING, "backup.schedule = '@yearly'");
        env.append("srv/app/state.snapshots", "in the way");
        env.deploy_app();
        env.commit_notes("two");
        env.assert_fails_with(&["up", "app"], "no snapshot was taken");
        assert_eq!(env.write(), "1");
        env.run_ok(&["down", "app"]);
        assert!(env.deploy_app().contains("was deployed without a snapshot"));
        env.assert_succeeds_with(&["rollback", "app"], "was deployed without a snapshot");
    }

    #[test]
    fn a_deployment_continues_with_a_warning_if_its_snapshot_is_optional() {
        let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
        env.edit(BINDING, SNAPSHOT_SETTING, "");
        env.append("srv/app/state.snapshots", "in the way");
        assert!(env.deploy_app().contains("was deployed without a snapshot"));
        env.assert_fails_with(&["backup", "app"], "cannot create");
        assert_eq!(env.write(), "1");

        env.edit("origin/app.py", "# startup", "assert 'IDUNN_TRIAL' in os.environ");
        env.commit();
        env.assert_exit_code_and_output(&["up", "app"], idunn::cli::EXIT_IN_PROGRESS.into(), "ran without a snapshot");
    }

    #[test]
    fn the_snapshot_from_before_a_new_commit_outlasts_restarts_rollbacks_and_failures() {
        let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
        env.append(BINDING, "backup.retain_deployments = 1");
        env.deploy_app();
        env.append(RECIPE, "trial = false");
        env.commit();
        env.deploy_app();
        let before_upgrade = env.snapshots("deployment").pop().unwrap();
        env.run_ok(&["restart", "app"]);
        env.run_ok(&["rollback", "app"]);
        env.append(RECIPE, "before_release = ['false']");
        env.commit();
        env.assert_fails_with(&["up", "app"], "restored from its snapshot");
        eventually_blocking("the other snapshots to expire", || match &env.snapshots("deployment")[..] {
            [first, _newest] if *first == before_upgrade => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }

    #[test]
    fn files_that_root_copied_are_reported_and_restore_gives_them_to_the_service() {
        let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
        env.deploy_app();
        assert_eq!(env.write(), "1");
        let (saved, state) = (env.path("saved"), env.path("srv/app/state"));
        fs::create_dir_all(saved.join("data")).unwrap();
        fs::copy(state.join("data/db"), saved.join("data/db")).unwrap();
        assert_eq!(env.write(), "2");
        env.run_ok(&["down", "app"]);
        env.run_ok(&["backup", "app"]);
        env.run_ok(&["restore", "app", "--from", saved.to_str().unwrap()]);
        assert!(!env.deploy_app().contains("warning"));
        assert_eq!(env.write(), "2");
        assert_eq!([env.snapshots("backup").len(), env.snapshots("replaced").len()], [1, 1]);

        // Without root, all files have the same owner.
        if rustix::process::geteuid().is_root() {
            env.run_ok(&["down", "app"]);
            fs::remove_file(state.join("data/db")).unwrap();
            fs::copy(saved.join("data/db"), state.join("data/db")).unwrap();
            fs::set_permissions(state.join("data/db"), fs::Permissions::from_mode(0o644)).unwrap();
            let warning = format!("cannot write {}", state.join("data/db").display());
            env.assert_succeeds_with(&["up", "app"], &warning);
            // The registry names the new lease a moment after the admission.
            eventually_blocking("the registry", || Some(env.run(&["doctor"])).filter(|(code, _)| *code == 0).ok_or(()));
            env.assert_succeeds_with(&["doctor"], "chown -hR 61184");
        }
    }

    #[test]
    fn a_restore_is_undone_if_the_program_then_returns_server_errors() {
        let program = PYTHON_APP.replace("else 404", "else 500 if os.path.exists('broken') else 404");
        let env = TestEnv::with_app(&[("app.py", &program)], &[]);
        env.append(BINDING, "deadlines.ready = 8");
        env.deploy_app();
        assert_eq!(env.write(), "1");
        fs::create_dir_all(env.path("saved/broken")).unwrap();
        let (code, output) = env.run(&["restore", "app", "--from", env.path("saved").to_str().unwrap()]);
        assert!(
            code == 1 && output.contains("HTTP/1.0 500") && output.contains("restored from its snapshot"),
            "{output}"
        );
        assert_eq!(env.write(), "2");
    }
}
