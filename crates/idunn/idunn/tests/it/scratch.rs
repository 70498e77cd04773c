//! Tests of `program.scratch_directories` and `program.state_directories`.

use crate::app::{PYTHON_APP, RECIPE};
use crate::test_env::TestEnv;
use std::fs;

#[test]
fn each_instance_writes_its_own_copy_of_a_scratch_directory() {
    check_private_copies("process");
}

pub(crate) fn check_private_copies(driver: &str) {
    let startup = "with open(os.environ['APP_DIRECTORY'] + '/cache/pages/home', 'a') as page: page.write(' started')";
    let app = PYTHON_APP.replace("# startup", startup);
    let env = TestEnv::with_app(&[("app.py", &app), ("cache/pages/home", "built")], &["--driver", driver]);
    env.append(RECIPE, "scratch_directories = ['cache', 'absent/images']");
    env.commit();
    env.deploy_app();
    let shell = |script: &str| env.run_ok(&["run", "app", "--", "sh", "-ec", &format!("cd $APP_DIRECTORY; {script}")]);
    assert_eq!(shell("cat cache/pages/home"), "built started", "the trial run's write should be discarded");
    shell("touch absent/images/new; test ! -w absent; test ! -w app.py");
    assert_eq!(fs::read_to_string(env.get("/APP_DIRECTORY") + "/cache/pages/home").unwrap(), "built");

    env.run_ok(&["down", "app"]);
    assert_eq!(shell("ls absent/images; touch cache/new; cat cache/pages/home"), "built");
}

#[test]
fn linked_and_nested_scratch_directories_are_refused() {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP), ("cache/page", "")], &[]);
    std::os::unix::fs::symlink("cache", env.path("origin/link")).unwrap();
    env.append(RECIPE, "scratch_directories = ['link/images']");
    env.commit();
    env.assert_fails_with(&["up", "app"], "\"link\" is a file or a symlink");
    env.edit(RECIPE, "'link/images'", "'cache/images', 'cache'");
    env.assert_fails_with(&["validate", env.path(RECIPE).to_str().unwrap()], "already part of another entry");
}

#[test]
fn a_state_directory_is_filled_once_and_a_trial_run_writes_only_its_copy() {
    let startup = "with open(os.environ['APP_DIRECTORY'] + '/var/log/starts', 'a') as log: log.write(' started')";
    let app = PYTHON_APP.replace("# startup", startup);
    let env = TestEnv::with_app(&[("app.py", &app), ("var/log/starts", "built")], &[]);
    env.append(RECIPE, "state_directories = ['var/log', 'uploads']");
    env.commit();
    env.deploy_app();
    fs::write(env.path("origin/var/log/starts"), "changed").unwrap();
    env.commit();
    env.deploy_app();
    assert_eq!(env.read("srv/app/state/var/log/starts"), "built started started");

    env.run_ok(&["down", "app"]);
    env.run_ok(&["run", "app", "--", "sh", "-ec", "echo plum > $APP_DIRECTORY/uploads/jar"]);
    assert_eq!(env.read("srv/app/state/uploads/jar"), "plum\n");
}

#[test]
fn a_program_with_a_database_dump_can_gain_a_state_directory() {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP), ("uploads/jar", "plum")], &[]);
    env.deploy_app();
    env.append(RECIPE, "state_directories = ['uploads']");
    env.append(RECIPE, "external_database.dump = ['sh', '-c', 'cat $APP_DIRECTORY/uploads/jar']");
    env.append(RECIPE, "external_database.load = ['sh', '-c', 'cat >/dev/null']");
    env.commit();
    env.deploy_app();
    assert_eq!(env.read("srv/app/state/uploads/jar"), "plum");
}

#[test]
fn linked_served_and_stateless_state_directories_are_refused() {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP), ("cache/page", "")], &[]);
    std::os::unix::fs::symlink("cache", env.path("origin/link")).unwrap();
    env.append(RECIPE, "state_directories = ['link/images']");
    env.commit();
    env.assert_fails_with(&["up", "app"], "name only directories in `program.state_directories`");
    env.append(RECIPE, "static_files.'/images' = 'link/images'");
    env.assert_fails_with(&["validate", env.path(RECIPE).to_str().unwrap()], "let the program serve");
    env.edit(RECIPE, "static_files.'/images' = 'link/images'", "");
    env.edit(RECIPE, "state = \"v1\"\n", "");
    env.assert_fails_with(&["validate", env.path(RECIPE).to_str().unwrap()], "requires `state`");
}
