//! Tests of when a change of the binding, the variables or the secrets is tried, admitted and rejected.

use crate::app::{BINDING, PYTHON_APP, RECIPE};
use crate::test_env::{TestEnv, deployed_instance_id, send_signal};
use idunn::store::StateStore;
use rustix::process::Signal;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use test_support::eventually_blocking;

impl TestEnv {
    /// Kills the process in service of `app`, calls `then`, and waits for the daemon to replace the process.
    pub(crate) fn crash_app(&self, then: impl FnOnce()) {
        let crashed = deployed_instance_id(&self.wait_idle("app"));
        let (_, pid) = self.processes().into_iter().find(|(instance, _)| crashed == instance.to_string()).unwrap();
        send_signal(pid, Signal::KILL);
        then();
        eventually_blocking("crash recovery", || {
            if deployed_instance_id(&self.target_status("app")) == crashed {
                Err(self.run(&["logs", "app", "--service"]))
            } else {
                Ok(())
            }
        });
    }

    /// Returns the source and the state of each change that `idunn status` lists for `app`.
    pub(crate) fn unapplied_changes(&self) -> Vec<String> {
        let status = self.target_status("app");
        let changes = status["changes"].as_array().unwrap().iter();
        changes
            .map(|change| format!("{} {}", change["source"].as_str().unwrap(), change["state"].as_str().unwrap()))
            .collect()
    }

    fn secrets_copy(&self) -> PathBuf {
        let instance = deployed_instance_id(&self.wait_idle("app"));
        let hex = instance.as_str().unwrap().strip_prefix("sha256-").unwrap();
        self.path(&format!("var/lib/idunn/instances/app/{hex}/secrets-copy"))
    }
}

/// Deploys a program that exits unless `POOL` is a number.
fn deploy_with_pool() -> TestEnv {
    let env = TestEnv::with_app(&[("app.py", &PYTHON_APP.replace("# startup", "int(os.environ['POOL'])"))], &[]);
    env.assert_succeeds_with(&["env", "set", "app", "POOL=5", "WORD=a-private-plum"], "`idunn up app`");
    env.deploy_app();
    env
}

/// Counts the changes that crash recovery and backups have tried.
fn tried_change_count(env: &TestEnv) -> usize {
    env.daemon_log().matches("trying a change of").count()
}

/// Deploys a program that exits unless `PASSWORD` is the content of the file `server/password`, which is `old`. Its
/// database dump needs the same password.
fn deploy_with_password() -> TestEnv {
    let startup = "assert open(os.environ['SERVER']).read() == os.environ['PASSWORD']";
    let env = TestEnv::with_app(&[("app.py", &PYTHON_APP.replace("# startup", startup))], &[]);
    fs::create_dir(env.path("server")).unwrap();
    set_server_password(&env, "old");
    env.append(BINDING, &format!("workload.read_write_paths = [{:?}]", env.path("server")));
    env.append(RECIPE, "external_database.dump = ['sh', '-c', 'grep -x $PASSWORD $SERVER']");
    env.append(RECIPE, "external_database.load = ['sh', '-c', 'cat >/dev/null']");
    env.commit();
    env.run_ok(&["env", "set", "app", "PASSWORD=old", &format!("SERVER={}", env.path("server/password").display())]);
    env.deploy_app();
    env
}

fn set_server_password(env: &TestEnv, password: &str) {
    fs::write(env.path("server/password"), password).unwrap();
    fs::set_permissions(env.path("server/password"), fs::Permissions::from_mode(0o644)).unwrap();
}

/// Waits until crash recovery has failed with both a change and the admitted configuration.
fn wait_for_both_to_fail(env: &TestEnv) {
    eventually_blocking("a third attempt", || {
        let restart = env.target_status("app")["state"]["restart"].take();
        if restart["attempt"].as_u64() >= Some(3) { Ok(()) } else { Err(restart) }
    });
}

#[test]
fn a_crash_and_a_backup_admit_a_rotated_password() {
    let env = deploy_with_password();
    env.run_ok(&["env", "set", "app", "PASSWORD=second"]);
    set_server_password(&env, "second");
    env.crash_app(|| ());
    assert_eq!(env.get("/PASSWORD"), "second");
    assert!(env.unapplied_changes().is_empty());

    env.run_ok(&["env", "set", "app", "PASSWORD=third"]);
    set_server_password(&env, "third");
    env.assert_succeeds_with(&["backup", "app"], "is admitted");
    assert_eq!(env.get("/PASSWORD"), "third");
    assert!(env.unapplied_changes().is_empty());
}

#[test]
fn a_broken_commit_does_not_reject_a_rotated_password() {
    let env = deploy_with_password();
    env.run_ok(&["env", "set", "app", "PASSWORD=new"]);
    set_server_password(&env, "new");
    env.edit("origin/app.py", "assert open(", "assert not_defined(");
    env.commit();
    env.assert_fails_with(&["up", "app"], "NameError");
    // The deployment has stopped the old process, so its recovery tries the change.
    eventually_blocking("the admission of the password", || {
        let changes = env.unapplied_changes();
        assert_ne!(changes, ["variables rejected"]);
        if changes.is_empty() { Ok(()) } else { Err(changes) }
    });
    env.wait_idle("app");
    assert_eq!(env.get("/PASSWORD"), "new");
}

#[test]
fn a_broken_binding_does_not_reject_a_changed_variable() {
    let program = PYTHON_APP.replace("# startup", "int(os.environ['POOL'])");
    let env = TestEnv::with_app(&[("app.py", &program)], &[]);
    env.append(BINDING, "workload.environment.POOL = '5'");
    env.run_ok(&["env", "set", "app", "WORD=old"]);
    env.deploy_app();

    env.run_ok(&["env", "set", "app", "WORD=new"]);
    env.edit(BINDING, "POOL = '5'", "POOL = '5x'");
    env.assert_fails_with(&["apply", "app"], "ValueError");
    env.wait_idle("app");
    assert_eq!(env.unapplied_changes(), ["binding rejected", "variables pending"]);
    env.crash_app(|| ());
    assert_eq!([env.get("/POOL"), env.get("/WORD")], ["5", "new"]);
}

#[test]
fn a_rollback_warns_if_it_drops_the_variables() {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
    env.deploy_app();
    env.run_ok(&["env", "set", "app", "POOL=5"]);
    env.run_ok(&["apply", "app"]);
    env.assert_succeeds_with(&["rollback", "app"], "runs without the variables");
    assert_eq!(env.http_status("GET", "/POOL", ""), 404);
    env.run_ok(&["apply", "app"]);
    assert_eq!(env.get("/POOL"), "5");
}

#[test]
fn a_crash_and_a_backup_try_a_bad_change_once() {
    let env = deploy_with_password();
    env.run_ok(&["env", "set", "app", "PASSWORD=typo"]);
    env.crash_app(|| ());
    assert_eq!(env.get("/PASSWORD"), "old");
    assert_eq!(env.wait_idle("app")["state"]["restarts"]["streak"], 1, "only the crash has a backoff");

    env.start_daemon();
    assert_eq!(env.unapplied_changes(), ["variables rejected"]);
    env.assert_succeeds_with(&["backup", "app"], "is admitted");
    assert_eq!(tried_change_count(&env), 1);

    env.run_ok(&["env", "set", "app", "PASSWORD=another-typo"]);
    env.assert_succeeds_with(&["backup", "app"], "the backup was taken, although");
    env.wait_idle("app");
    assert_eq!(env.get("/PASSWORD"), "old");
    assert_eq!(env.unapplied_changes(), ["variables rejected"]);
    assert_eq!(tried_change_count(&env), 2);
}

#[test]
fn a_crash_a_backup_and_a_command_skip_rejected_and_invalid_variables() {
    let env = deploy_with_pool();
    env.assert_succeeds_with(&["env", "set", "app", "POOL=5x"], "`idunn restart app`");
    env.assert_succeeds_with(&["status"], "a change of POOL is pending");
    env.assert_fails_with(&["up", "app"], "ValueError");
    env.wait_for_output(&["doctor"], "a change of POOL was rejected");
    env.crash_app(|| ());
    assert_eq!(env.get("/POOL"), "5");
    assert_eq!(env.unapplied_changes(), ["variables rejected"]);
    assert_eq!(tried_change_count(&env), 0);

    env.append("etc/idunn/environment/app.env", "stray text");
    assert_eq!(env.unapplied_changes(), ["secrets unreadable"]);
    env.assert_fails_with(&["restart", "app"], "expected `NAME=value`");
    env.run_ok(&["backup", "app"]);
    assert_eq!(env.get("/POOL"), "5");
    env.run_ok(&["down", "app"]);
    env.wait_idle("app");
    assert_eq!(env.run_ok(&["run", "app", "--", "printenv", "POOL"]), "5\n");

    let search = Command::new("grep").args(["-rls", "a-private-plum"]).arg(env.path("var")).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&search.stdout), "");
    assert_eq!(env.secrets_copy().metadata().unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn a_rollback_uses_the_admitted_copy_of_an_invalid_or_missing_file() {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
    fs::write(env.path("token"), "plum").unwrap();
    fs::set_permissions(env.path("token"), fs::Permissions::from_mode(0o600)).unwrap();
    env.append(BINDING, &format!("workload.secret_files.TOKEN = {:?}", env.path("token")));
    env.append(RECIPE, "secret_values = ['TOKEN']");
    env.commit();
    env.run_ok(&["env", "set", "app", "POOL=5"]);
    env.deploy_app();
    env.edit("origin/app.py", "\"one\"", "\"two\"");
    env.commit();
    env.deploy_app();

    env.append("etc/idunn/environment/app.env", "stray text");
    fs::remove_file(env.path("token")).unwrap();
    env.run_ok(&["rollback", "app"]);
    assert_eq!([env.get("/version"), env.get("/POOL"), env.get("/TOKEN")], ["one", "5", "plum"]);
    assert_eq!(env.unapplied_changes(), ["secrets unreadable"]);
}

#[test]
fn an_edit_warns_of_a_rejected_change_that_stays_in_the_file() {
    let program = PYTHON_APP.replace("# startup", "int(os.environ.get('POOL', 5))");
    let env = TestEnv::with_app(&[("app.py", &program)], &[]);
    env.deploy_app();
    // The first variables also change the binding.
    for word in ["WORD=first", "WORD=second"] {
        env.run_ok(&["env", "set", "app", "POOL=a-typo", "WORD=rejected"]);
        env.assert_fails_with(&["apply", "app"], "ValueError");
        let (code, output) = env.run(&["env", "set", "app", word]);
        assert!(code == 0 && output.contains("rejected change of POOL.") && !output.contains("a-typo"), "{output}");
        env.assert_fails_with(&["apply", "app"], "ValueError");
        let (code, output) = env.run(&["env", "set", "app", "POOL=5", "WORD=admitted"]);
        assert!(code == 0 && !output.contains("warning"), "{output}");
        env.run_ok(&["apply", "app"]);
    }
}

#[test]
fn apply_keeps_the_commit_of_a_rollback_and_up_warns_of_the_other() {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
    env.assert_fails_with(&["apply", "app"], "has no release yet");
    env.deploy_app();
    env.edit("origin/app.py", "\"one\"", "\"two\"");
    let second = env.commit();
    let output = env.deploy_app();
    assert!(output.contains(&format!("uses commit {second}")) && !output.contains("rolled back"), "{output}");
    env.run_ok(&["rollback", "app"]);

    env.assert_succeeds_with(&["env", "set", "app", "POOL=5"], "`idunn apply app`");
    assert_eq!(env.unapplied_changes(), ["binding pending"]);
    env.run_ok(&["apply", "app"]);
    assert_eq!([env.get("/version"), env.get("/POOL")], ["one", "5"]);
    assert!(env.unapplied_changes().is_empty());

    env.assert_succeeds_with(&["up", "app"], "rolled back this commit");
    assert_eq!(env.get("/version"), "two");
}

#[test]
fn apply_refuses_a_binding_that_selects_commits_differently() {
    let env = TestEnv::with_pages();
    env.start_daemon();
    env.run_ok(&["up", "pages"]);
    env.edit("etc/idunn/bindings/pages.toml", "recipe.toml", "other.toml");
    env.assert_fails_with(&["apply", "pages"], "may now select another commit");
}

#[test]
fn apply_refuses_a_daemon_of_an_earlier_release() {
    let env = TestEnv::with_pages();
    env.start_daemon();
    env.run_ok(&["up", "pages"]);
    env.wait_idle("pages");
    env.kill_daemon();
    // Such a daemon holds only this lock.
    let store = StateStore::new(&env.path("var/lib/idunn"));
    let _lock = eventually_blocking("the daemon's lock", || store.lock_for_daemon());
    env.assert_fails_with(&["apply", "pages", "--no-wait"], "earlier release of Idunn");
    assert_eq!(env.target_status("pages")["state"]["queue"], serde_json::json!([]));
}

#[test]
fn a_process_of_an_earlier_idunn_gets_a_copy_only_of_the_secrets_that_it_runs_with() {
    let env = deploy_with_pool();
    let copy = env.secrets_copy();
    env.kill_daemon();
    fs::remove_file(&copy).unwrap();
    env.run_ok(&["env", "set", "app", "POOL=5x"]);
    env.start_daemon();
    env.assert_fails_with(&["restart", "app"], "ValueError");
    env.assert_succeeds_with(&["status", "app"], "the admitted ones have no copy");
    assert!(!copy.exists());

    env.run_ok(&["env", "set", "app", "POOL=5"]);
    env.start_daemon();
    eventually_blocking("the copy", || copy.metadata());
    env.run_ok(&["env", "set", "app", "POOL=5x"]);
    env.crash_app(|| ());
    assert_eq!(env.get("/POOL"), "5");
}

#[test]
fn an_undo_loads_its_dump_into_the_database_that_it_came_from() {
    let program = PYTHON_APP.replace("# startup", "assert os.environ['DATABASE'].endswith('old')");
    let env = TestEnv::with_app(&[("app.py", &program)], &[]);
    fs::create_dir(env.path("server")).unwrap();
    for name in ["server/old", "server/new"] {
        env.append(name, name);
        fs::set_permissions(env.path(name), fs::Permissions::from_mode(0o666)).unwrap();
    }
    let set_database = |name: &str| {
        env.run_ok(&["env", "set", "app", &format!("DATABASE={}", env.path(name).display())]);
    };
    env.append(BINDING, &format!("workload.read_write_paths = [{:?}]", env.path("server")));
    env.append(RECIPE, "trial = false\nexternal_database.dump = ['sh', '-c', 'cat $DATABASE']");
    env.append(RECIPE, "external_database.load = ['sh', '-c', 'cat >$DATABASE; echo loaded >>$DATABASE']");
    env.commit();
    set_database("server/old");
    env.deploy_app();

    set_database("server/new");
    env.assert_fails_with(&["restart", "app"], "the state and the database were restored");
    assert_eq!([env.read("server/old"), env.read("server/new")], ["server/old\n", "server/new\nloaded\n"]);
}

mod long {
    use super::*;

    #[test]
    fn a_service_returns_with_its_dependency_after_both_configurations_failed() {
        let env = deploy_with_password();
        env.run_ok(&["env", "set", "app", "PASSWORD=new"]);
        fs::remove_file(env.path("server/password")).unwrap();
        env.crash_app(|| {
            wait_for_both_to_fail(&env);
            set_server_password(&env, "old");
        });
        assert_eq!(env.get("/PASSWORD"), "old");
        assert_eq!(tried_change_count(&env), 1);
    }

    #[test]
    fn status_names_the_command_if_only_the_rejected_value_works() {
        let env = deploy_with_password();
        env.run_ok(&["env", "set", "app", "PASSWORD=new"]);
        fs::remove_file(env.path("server/password")).unwrap();
        env.crash_app(|| {
            wait_for_both_to_fail(&env);
            set_server_password(&env, "new");
            env.assert_succeeds_with(&["status"], "if only the new one works, run `idunn restart app`");
            env.run_ok(&["restart", "app"]);
        });
        assert_eq!(env.get("/PASSWORD"), "new");
        assert!(env.unapplied_changes().is_empty());
    }
}
