//! Tests of the flags that GameCult's Idunn also has.

use crate::test_env::{IDUNN, TestEnv, combined_output};
use std::process::Command;
use test_support::eventually_blocking;

#[test]
fn status_follows_one_request_in_the_selected_store() {
    let env = TestEnv::with_pages();
    env.start_daemon();
    env.run_ok(&["up", "pages"]);
    env.kill_daemon();
    env.commit_pages("two");
    env.run_ok(&["up", "pages", "--no-wait"]);
    let target = env.target_status("pages");
    let id = target["state"]["queue"][0]["id"].as_str().unwrap();
    let status = |id: &str, store: &str| {
        let mut command = Command::new(IDUNN);
        command.args(["status", "--command", id, "--state-store"]).arg(env.path(store));
        combined_output(&command.output().unwrap())
    };
    let store = "var/lib/idunn/control.cc";
    assert!(status(id, store).contains("is queued\nwaiting on: the daemon"));
    assert!(status("pages-0", store).contains("found no request"));
    assert!(status(id, "control.cc").contains("`--state-store` must be"));
    env.start_daemon();
    eventually_blocking("the deployment finishes", || {
        let text = status(id, store);
        if text.contains("is admitted\nrelease ") { Ok(()) } else { Err(text) }
    });
}

#[test]
fn validate_checks_a_recipe_against_the_given_binding() {
    let env = TestEnv::with_pages();
    let recipe = env.path("origin/recipe.toml").display().to_string();
    let binding = env.binding_path("pages").display().to_string();
    assert!(env.run_ok(&["validate", "--recipe", &recipe, "--binding", &binding]).contains("admitted as plan"));
    assert!(!env.run_idunn(&["validate", "--recipe", &binding]).status.success());
    let other = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/ledger/binding.toml");
    let output = env.run_idunn(&["validate", "--recipe", &recipe, "--binding", other]);
    assert!(combined_output(&output).contains("workload.driver: is for services"));
}
