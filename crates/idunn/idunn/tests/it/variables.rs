//! Tests of `idunn env`, and of the variables and the user that programs and builds get.

use crate::app::{BINDING, PYTHON_APP, RECIPE};
use crate::test_env::{TestEnv, combined_output};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;

#[test]
fn a_program_gets_the_values_that_env_sets_a_locale_and_a_user() {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
    let binding = env.read(BINDING);
    env.append(BINDING, "workload.environment.API_TOKEN = 'abc'");
    env.assert_fails_with(&["validate"], "run `idunn env set TARGET API_TOKEN`");
    fs::write(env.path("input"), "plum \"${HOST}\"\n").unwrap();
    let path_secret = format!("workload.secret_files.SIGNING_KEY = {:?}\n", env.path("input"));
    fs::write(env.path(BINDING), binding + &path_secret + "workload.environment.CACHE = 'redis://a:b@c'\n").unwrap();
    env.append(RECIPE, "required_environment = ['API_TOKEN']");
    env.commit();

    fs::write(env.path("settings.env"), "PORT=3000\r\nexport GREETING=\"hello there\"\r\nSPARE=1").unwrap();
    env.assert_succeeds_with(&["env", "import", "app", env.path("settings.env").to_str().unwrap()], "PORT is skipped");
    env.assert_fails_with(&["up", "app"], "the recipe requires API_TOKEN");
    env.assert_fails_with(&["env", "set", "app", "API_TOKEN"], "standard input has no value");
    let set = env
        .command(&["env", "set", "app", "API_TOKEN"])
        .stdin(File::open(env.path("input")).unwrap())
        .output()
        .unwrap();
    assert!(set.status.success(), "{}", combined_output(&set));
    let output = env.deploy_app();
    assert!(output.contains("gets the path of a file in SIGNING_KEY") && output.contains("can read CACHE"), "{output}");
    assert_eq!(
        ["/API_TOKEN", "/GREETING", "/LANG"].map(|path| env.get(path)),
        ["plum \"${HOST}\"", "hello there", "C.UTF-8"]
    );
    assert_eq!(env.run_ok(&["run", "app", "--", "id", "-un"]).trim(), env.get("/USER"));
    let file = "etc/idunn/environment/app.env";
    assert_eq!(env.path(file).metadata().unwrap().mode() & 0o777, 0o600);
    for (_, pid) in env.processes() {
        let public = ["cmdline", "environ"].map(|name| fs::read(format!("/proc/{pid}/{name}")).unwrap()).concat();
        assert!(!String::from_utf8_lossy(&public).contains("plum"));
    }

    env.run_ok(&["env", "set", "app", "GREETING=a=b"]);
    env.run_ok(&["env", "unset", "app", "SPARE"]);
    env.assert_fails_with(&["env", "unset", "app", "SPARE"], "does not set SPARE");
    assert_eq!(env.run_ok(&["env", "list", "app"]), "API_TOKEN\nGREETING\n");
    env.deploy_app();
    assert_eq!((env.get("/GREETING"), env.http_status("GET", "/SPARE", "")), ("a=b".to_owned(), 404));
    env.append(file, "stray text");
    env.assert_fails_with(&["up", "app"], "app.env: line 3: expected `NAME=value`");
}

#[test]
fn a_sites_build_gets_its_variables_and_up_shows_why_a_step_failed() {
    let recipe = crate::test_env::SITE_RECIPE.replace("\"worktree-tree\"", "\"runner-output\"\nrunner = \"build\"")
        + "[[steps]]\nid = 'make'\nrunner = 'build'\nargv = ['sh', '-c', 'mkdir pages; echo ${API?is needed} >pages/api']";
    let env = TestEnv::with_app(&[("deployment/idunn/recipe.toml", &recipe)], &[]);
    let (code, output) = env.run(&["up", "app"]);
    assert!(
        code == 1 && output.lines().any(|line| line.contains(" | ") && line.ends_with("API: is needed")),
        "{output}"
    );
    env.assert_fails_with(&["env", "set", "app", "API=a"], "`runners.build.environment`");
    env.append(BINDING, "runners.build.environment.API = 'https://api.test'");
    env.deploy_app();
    assert_eq!(env.read("srv/app/current/pages/api"), "https://api.test\n");
}
