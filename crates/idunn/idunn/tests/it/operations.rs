//! Rollback, secrets, scheduled deployment, Git LFS and proxies.

use crate::app::{BINDING, PYTHON, RECIPE};
use crate::stage::{Stage, git};
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::time::Duration;
use test_support::eventually_blocking;

#[test]
fn a_service_rolls_back_within_its_state_generation() {
    let stage = Stage::with_app(&[("app.py", PYTHON)], &[]);
    stage.up();
    stage.expect(&["rollback", "app"], 1, "no earlier release");
    stage.edit("origin/app.py", "\"one\"", "\"two\"");
    stage.commit();
    stage.up();
    assert_eq!([stage.get("/version"), stage.http("POST", "/", "").unwrap().1], ["two", "1"]);
    stage.must(&["rollback", "app"]);
    assert_eq!([stage.get("/version"), stage.http("POST", "/", "").unwrap().1], ["one", "2"]);

    stage.make_state("app", "state-2");
    stage.edit(BINDING, "app/state", "app/state-2");
    stage.edit(RECIPE, "\"v1\"", "\"v2\"");
    stage.commit();
    stage.up();
    stage.expect(&["rollback", "app"], 1, "uses state generation v1");
}

#[test]
fn a_changed_secret_is_deployed_and_a_missing_one_is_refused() {
    let stage = Stage::with_app(&[("app.py", PYTHON)], &[]);
    stage.append(RECIPE, "secret_values = ['TOKEN']");
    stage.commit();
    stage.append(BINDING, &format!("workload.secret_files.TOKEN = {:?}", stage.path("token")));
    for secret in ["old", "new"] {
        fs::write(stage.path("token"), format!("{secret}\n")).unwrap();
        stage.up();
        assert_eq!(stage.get("/TOKEN"), secret);
    }
    assert!(stage.up().contains("brings nothing new"));
    let commit = git(&stage.path("origin"), &["rev-parse", "HEAD"]);
    stage.commit_notes("next");
    for secret in ["second", "third", "fourth", "fifth"] {
        fs::write(stage.path("token"), secret).unwrap();
        stage.up();
    }
    stage.expect(&["rollback", "app"], 0, &format!("rolled back to commit {commit}"));
    fs::remove_file(stage.path("token")).unwrap();
    for command in ["restart", "rollback"] {
        stage.expect(&[command, "app"], 1, "the secret TOKEN in");
    }
}

#[test]
fn orders_name_unknown_targets_and_remaining_deployments() {
    let stage = Stage::with_pages();
    assert_eq!(stage.run(&["rollback", "page"]), stage.run(&["up", "page"]));
    let [_, second] = [(); 2].map(|()| stage.must(&["up", "pages", "--no-wait"]));
    stage.expect(&["cancel", "pages"], 0, &format!("{} is still pending", second.trim()));
}

#[test]
fn polling_deploys_each_new_commit_once() {
    let stage = Stage::with_app(&[("public/index.html", "one")], &[]);
    stage.append(BINDING, "repository.poll_seconds = 1");
    stage.up();
    stage.edit("origin/public/index.html", "one", "two");
    stage.wait_for(&["status", "app"], &stage.commit());
    assert_eq!(stage.read("srv/app/current/www/index.html"), "two");
    stage.must(&["rollback", "app"]);
    stage.serve();
    std::thread::sleep(Duration::from_secs(3));
    stage.settled("app");
    assert_eq!(stage.read("srv/app/current/www/index.html"), "one");
}

#[test]
fn git_lfs_files_are_fetched_or_refused() {
    let stage = Stage::with_app(&[("public/index.html", "page")], &[]);
    git(&stage.path("origin"), &["lfs", "install", "--local"]);
    git(&stage.path("origin"), &["lfs", "track", "*.png"]);
    stage.append("origin/public/logo.png", "pixels");
    stage.commit();
    stage.expect(&["up", "app"], 1, "public/logo.png is stored in Git LFS");
    stage.append(BINDING, "repository.lfs = true");
    stage.up();
    assert_eq!(stage.read("srv/app/current/www/logo.png"), "pixels\n");
}

#[test]
fn git_uses_the_daemons_proxy() {
    let stage = Stage::with_app(&[("index.html", "page")], &[]);
    stage.edit(BINDING, stage.path("origin").to_str().unwrap(), &format!("https://{}/app.git", stage.stable));
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    proxy.set_nonblocking(true).unwrap();
    stage.serve_with(&[
        ("https_proxy", format!("http://{}", proxy.local_addr().unwrap())),
        ("no_proxy", String::new()),
        ("NO_PROXY", String::new()),
    ]);
    stage.must(&["up", "app", "--no-wait"]);
    let (client, _) = eventually_blocking("Git", || proxy.accept());
    client.set_read_timeout(Some(test_support::PATIENCE)).unwrap();
    assert_eq!(BufReader::new(client).lines().next().unwrap().unwrap(), format!("CONNECT {} HTTP/1.1", stage.stable));
}

#[test]
fn failed_deployments_show_their_cause_and_keep_the_rollback_release() {
    let stage = Stage::with_app(&[("app.py", PYTHON)], &[]);
    stage.append(BINDING, "rollout.retain_releases = 2");
    stage.up();
    stage.edit("origin/app.py", "\"one\"", "\"two\"");
    stage.commit();
    stage.up();
    stage.edit("origin/app.py", "# startup", "raise ValueError('broken')");
    stage.commit();
    for _ in 0..3 {
        stage.expect(&["up", "app"], 1, "| ValueError: broken");
    }
    stage.must(&["rollback", "app"]);
    assert_eq!(stage.get("/version"), "one");
    stage.settled("app");
    stage.expect(&["logs", "app"], 0, "ValueError: broken");
}

#[test]
fn a_rollback_is_not_queued_behind_a_crashing_deployment() {
    let stage = Stage::with_app(&[("app.py", PYTHON)], &[]);
    stage.up();
    stage.edit("origin/app.py", "# startup", "assert 'trial' in os.getcwd()");
    stage.commit();
    stage.must(&["up", "app", "--no-wait"]);
    stage.wait_for(&["doctor"], "exited after taking the write lease");
    stage.expect(&["rollback", "app"], 1, "--accept-writes` abandons it");
    assert_eq!(stage.state("app")["state"]["queue"], serde_json::json!([]));
}

#[test]
fn a_binding_that_sorts_first_cannot_take_a_running_services_resources() {
    let stage = Stage::with_services(&["zoo".to_owned(), "app".to_owned()]);
    stage.serve();
    stage.must(&["up", "zoo"]);
    stage.edit(BINDING, "app/state", "zoo/state");
    let refused = |cause| {
        stage.expect(&["up", "app"], 1, cause);
        assert!(crate::bad_input::said(&stage.provision(&["remove", "app", "--state", "--yes"])).contains(cause));
        assert!(stage.path("srv/zoo/state").exists());
    };
    refused("overlaps that of the target `zoo`");
    fs::remove_file(stage.binding("zoo")).unwrap();
    refused("conflicts with the running release of zoo");
}
