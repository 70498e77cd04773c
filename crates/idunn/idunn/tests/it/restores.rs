//! Tests that state and release stay together: restores and rollbacks across a migration, external databases, and the
//! move to a new host.

use crate::app::{BINDING, PYTHON_APP, RECIPE};
use crate::test_env::TestEnv;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use test_support::eventually_blocking;

/// Renames the column that the first release writes. It can be repeated.
const MIGRATION: &str = r#"
import sqlite3
db = sqlite3.connect("data/db", isolation_level=None)
if db.execute("pragma table_info(hits)").fetchone()[1] == "id":
    db.execute("alter table hits rename column id to number")
"#;

impl TestEnv {
    /// Creates the file that stands for an external database, and grants the program access to it.
    fn create_database(&self, content: &str) {
        fs::create_dir(self.path("server")).unwrap();
        fs::write(self.path("server/rows"), content).unwrap();
        fs::set_permissions(self.path("server/rows"), fs::Permissions::from_mode(0o666)).unwrap();
        self.append(BINDING, &format!("workload.read_write_paths = [{:?}]", self.path("server")));
        self.append(BINDING, &format!("workload.environment.DATABASE = {:?}", self.path("server/rows")));
    }
}

#[test]
fn a_failed_restart_after_a_backup_leaves_the_external_database_alone() {
    // One start fails. Its row stands for the write of another client after the dump.
    let startup = r#"
if open(os.environ["DATABASE"]).read().endswith("fail\n"):
    with open(os.environ["DATABASE"], "a") as rows: rows.write("later\n")
    raise SystemExit(1)
"#;
    let env = TestEnv::with_app(&[("app.py", &PYTHON_APP.replace("# startup", startup))], &[]);
    env.create_database("one\n");
    env.append(RECIPE, "external_database.dump = ['sh', '-c', 'cat $DATABASE']");
    env.append(RECIPE, "external_database.load = ['sh', '-c', 'cat >$DATABASE; echo loaded >>$DATABASE']");
    env.commit();
    env.deploy_app();
    env.append("server/rows", "fail");
    let (_, output) = env.run(&["backup", "app"]);
    assert!(output.contains("the restart after it failed") && !output.contains("database were restored"), "{output}");
    env.wait_idle("app");
    assert_eq!(env.read("server/rows"), "one\nfail\nlater\n");
}

#[test]
fn a_rollback_that_is_not_awaited_warns_of_migrations() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    env.run_ok(&["up", "ledger"]);
    env.wait_idle("ledger");
    let output = env.run_idunn(&["rollback", "ledger", "--no-wait"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("undoes no migration"), "{output:?}");
    assert_eq!(String::from_utf8_lossy(&output.stdout).lines().count(), 1, "{output:?}");
}

mod long {
    use super::*;

    #[test]
    fn an_external_database_is_protected_only_with_a_dump_and_moves_to_a_new_host() {
        let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
        env.create_database("one\n");
        env.append(RECIPE, "external_database = {}\nbefore_release = ['sh', '-c', 'true']");
        env.commit();
        env.deploy_app();
        assert_eq!(env.write(), "1");
        env.assert_succeeds_with(&["backup", "app"], "warning: the backup does not cover the external database");
        let failing_step = "'echo half >>$DATABASE; exit 1'";
        env.edit(RECIPE, "'true'", failing_step);
        env.commit();
        env.assert_fails_with(&["up", "app"], "no snapshot undoes its changes to the external database");
        env.assert_succeeds_with(&["incidents"], "may have left the external database of app changed");

        fs::write(env.path("server/rows"), "one\n").unwrap();
        env.edit(RECIPE, "{}", "{ dump = ['sh', '-c', 'cat $DATABASE'], load = ['sh', '-c', 'cat >$DATABASE'] }");
        env.commit();
        env.assert_fails_with(&["up", "app"], "the state and the database were restored");
        assert_eq!(env.read("server/rows"), "one\n");
        env.edit(RECIPE, failing_step, "'true'");
        env.commit();
        env.deploy_app();
        env.assert_succeeds_with(&["incidents"], "No open incidents");
        env.assert_succeeds_with(&["backup", "app"], "includes a dump");
        let backup = env.snapshots("backup").pop().unwrap();

        // The first daemon is killed between loading the dump and recording that.
        env.append("server/rows", "two");
        env.wait_idle("app");
        env.start_daemon_with(&[("IDUNN_CRASH_AT", "loaded".to_owned())]);
        env.run_ok(&["restore", "app", &backup, "--no-wait"]);
        eventually_blocking("the crash", || if env.daemon_exited() { Ok(()) } else { Err(env.daemon_log()) });
        env.start_daemon();
        env.wait_idle("app");
        assert_eq!(env.read("server/rows"), "one\n");
        env.run_ok(&["down", "app"]);
        env.assert_succeeds_with(&["restore", "app", &env.snapshots("replaced")[0]], "is restored from its dump");
        assert_eq!(env.read("server/rows"), "one\ntwo\n");
        fs::write(env.path("server/rows"), "").unwrap();
        env.assert_fails_with(&["backup", "app"], "`external_database.dump` failed: it wrote nothing");

        let new_host =
            TestEnv::with_app(&[("app.py", PYTHON_APP), ("deployment/idunn/recipe.toml", &env.read(RECIPE))], &[]);
        new_host.create_database("empty\n");
        let copy = env.path("srv/app/state.snapshots").join(&backup);
        new_host.assert_succeeds_with(&["restore", "app", "--from", copy.to_str().unwrap()], "`idunn up app` loads");
        assert_eq!(new_host.processes(), []);
        fs::write(new_host.path("srv/app/state/.idunn-generation"), "v7").unwrap();
        new_host.assert_fails_with(&["up", "app"], "state has v7");
        fs::write(new_host.path("srv/app/state/.idunn-generation"), "v1").unwrap();
        new_host.deploy_app();
        assert_eq!([new_host.write(), new_host.read("server/rows")], ["2", "one\n"]);
    }

    #[test]
    fn a_restore_migrates_its_snapshot_or_returns_to_its_release() {
        let program = PYTHON_APP.replace(
            r#"self.reply(201, sql("insert into hits values(null)"))"#,
            "try: self.reply(201, sql('insert into hits(id) values(null)'))\n        except sqlite3.Error: self.reply(500, 'failed')",
        );
        let env = TestEnv::with_app(&[("app.py", &program), ("migrate.py", MIGRATION)], &[]);
        env.start_daemon_with_fast_monitor();
        env.append(RECIPE, "trial = false");
        let first_commit = env.commit();
        env.deploy_app();
        assert_eq!(env.write(), "1");
        env.run_ok(&["backup", "app"]);
        let backup = env.snapshots("backup").remove(0);
        assert_eq!(env.write(), "2");
        env.edit("origin/app.py", "hits(id) values", "hits(number) values");
        env.append(RECIPE, "before_release = ['python3', '${APP_DIRECTORY}/migrate.py']");
        env.commit();
        env.deploy_app();
        let before_migration = env.snapshots("deployment").pop().unwrap();

        env.assert_succeeds_with(&["restore", "app", &backup], "its `before_release` has run on it");
        assert_eq!(env.write(), "2");

        env.assert_succeeds_with(&["rollback", "app"], &format!("`idunn restore app {before_migration} --rollback`"));
        assert_eq!([env.write(), env.write(), env.write()], ["failed"; 3]);
        env.wait_for_output(&["incidents"], "app answered 3 of its last 3 write requests");
        env.assert_succeeds_with(&["status", "app"], "state       incident");
        // The previous release is now the newer one, but the snapshot belongs to the first.
        env.assert_succeeds_with(
            &["restore", "app", &before_migration, "--rollback"],
            &format!("to commit {first_commit}"),
        );
        assert_eq!(env.write(), "3");
        env.assert_succeeds_with(&["status", "app"], "state       serving");

        env.edit(&format!("srv/app/state.snapshots/{backup}/snapshot.json"), &first_commit, &"0".repeat(40));
        env.assert_fails_with(&["restore", "app", &backup, "--rollback"], "no release of its commit 0000");
        assert_eq!(env.write(), "4");
    }
}
