//! Tests of rollback, secrets, scheduled deployment, Git LFS and HTTP proxies.
//!
//! `RECIPE` is the repository's build and run instructions, and `BINDING` is the operator's configuration. `PYTHON_APP`
//! returns its version or a variable on GET, and a persistent counter on POST. A state generation is a version of the
//! data's format.

use crate::app::{BINDING, PYTHON_APP, RECIPE};
use crate::test_env::{TestEnv, combined_output, git};
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::time::Duration;
use test_support::eventually_blocking;

#[test]
fn a_service_rolls_back_within_its_state_generation() {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
    env.deploy_app();
    env.assert_fails_with(&["rollback", "app"], "no earlier release");
    env.edit("origin/app.py", "\"one\"", "\"two\"");
    env.commit();
    env.deploy_app();
    assert_eq!([env.get("/version"), env.http_body("POST", "/", "")], ["two", "1"]);
    env.run_ok(&["rollback", "app"]);
    assert_eq!([env.get("/version"), env.http_body("POST", "/", "")], ["one", "2"]);

    // After a switch to a new data format, the previous release can no longer be restored.
    env.create_state_dir("app", "state-2");
    env.edit(BINDING, "app/state", "app/state-2");
    env.edit(RECIPE, "\"v1\"", "\"v2\"");
    env.commit();
    env.deploy_app();
    env.assert_fails_with(&["rollback", "app"], "uses state generation v1");
}

#[test]
fn commands_report_unknown_targets_and_remaining_deployments() {
    let env = TestEnv::with_pages();
    assert_eq!(env.run(&["rollback", "page"]), env.run(&["up", "page"]));
    let [_, second] = [(); 2].map(|()| env.run_ok(&["up", "pages", "--no-wait"]));
    env.assert_succeeds_with(&["cancel", "pages"], &format!("{} is still pending", second.trim()));
}

#[test]
fn polling_deploys_each_new_commit_once() {
    let env = TestEnv::with_app(&[("public/index.html", "one")], &[]);
    env.append(BINDING, "repository.poll_seconds = 1");
    env.deploy_app();
    env.edit("origin/public/index.html", "one", "two");
    env.wait_for_output(&["status", "app"], &env.commit());
    assert_eq!(env.read("srv/app/current/www/index.html"), "two");
    env.run_ok(&["rollback", "app"]);
    // Even a restarted daemon must not redeploy the commit that was rolled back.
    env.start_daemon();
    std::thread::sleep(Duration::from_secs(3));
    env.wait_idle("app");
    assert_eq!(env.read("srv/app/current/www/index.html"), "one");
}

#[test]
fn git_lfs_files_are_fetched_or_refused() {
    let env = TestEnv::with_app(&[("public/index.html", "page")], &[]);
    git(&env.path("origin"), &["lfs", "install", "--local"]);
    git(&env.path("origin"), &["lfs", "track", "*.png"]);
    env.append("origin/public/logo.png", "pixels");
    env.commit();
    env.assert_fails_with(&["up", "app"], "public/logo.png is stored in Git LFS");
    env.append(BINDING, "repository.lfs = true");
    env.deploy_app();
    assert_eq!(env.read("srv/app/current/www/logo.png"), "pixels\n");
}

#[test]
fn git_uses_the_daemons_proxy() {
    let env = TestEnv::with_app(&[("index.html", "page")], &[]);
    env.edit(BINDING, env.path("origin").to_str().unwrap(), &format!("https://{}/app.git", env.service_address));
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    proxy.set_nonblocking(true).unwrap();
    env.start_daemon_with(&[
        ("https_proxy", format!("http://{}", proxy.local_addr().unwrap())),
        ("no_proxy", String::new()),
        ("NO_PROXY", String::new()),
    ]);
    env.run_ok(&["up", "app", "--no-wait"]);
    let (client, _) = eventually_blocking("Git", || proxy.accept());
    client.set_read_timeout(Some(test_support::WAIT_TIMEOUT)).unwrap();
    assert_eq!(
        BufReader::new(client).lines().next().unwrap().unwrap(),
        format!("CONNECT {} HTTP/1.1", env.service_address)
    );
}

#[test]
fn a_rollback_is_not_queued_behind_a_crashing_deployment() {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
    env.edit(BINDING, "before_deployment = true", "before_deployment = false");
    env.deploy_app();
    // The new release passes its trial run in an empty directory, and then crashes on the real data.
    env.edit("origin/app.py", "# startup", "assert 'trial' in os.getcwd()");
    env.commit();
    env.run_ok(&["up", "app", "--no-wait"]);
    env.wait_for_output(&["doctor"], "exited after taking the write lease");
    env.assert_fails_with(&["rollback", "app"], "--accept-writes` abandons it");
    assert_eq!(env.target_status("app")["state"]["queue"], serde_json::json!([]));
}

#[test]
fn a_target_cannot_use_or_remove_another_services_state_directory() {
    let env = TestEnv::with_services(&["zoo".to_owned(), "app".to_owned()]);
    env.start_daemon();
    env.run_ok(&["up", "zoo"]);
    env.edit(BINDING, "app/state", "zoo/state");
    let assert_rejected = |cause| {
        env.assert_fails_with(&["up", "app"], cause);
        assert!(combined_output(&env.provision(&["remove", "app", "--state", "--yes"])).contains(cause));
        assert!(env.path("srv/zoo/state").exists());
    };
    assert_rejected("overlaps that of the target `zoo`");
    fs::remove_file(env.binding_path("zoo")).unwrap();
    assert_rejected("conflicts with the running release of zoo");
}

mod long {
    use super::*;

    #[test]
    fn a_changed_secret_is_deployed_and_a_missing_one_is_refused() {
        let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
        env.append(RECIPE, "secret_values = ['TOKEN']");
        env.commit();
        env.append(BINDING, &format!("workload.secret_files.TOKEN = {:?}", env.path("token")));
        for secret in ["old", "new"] {
            fs::write(env.path("token"), format!("{secret}\n")).unwrap();
            env.deploy_app();
            assert_eq!(env.get("/TOKEN"), secret);
        }
        assert!(env.deploy_app().contains("is up to date"));

        // A rollback skips releases that differ only in their secrets.
        let commit = git(&env.path("origin"), &["rev-parse", "HEAD"]);
        env.commit_notes("next");
        for secret in ["second", "third", "fourth", "fifth"] {
            fs::write(env.path("token"), secret).unwrap();
            env.deploy_app();
        }
        env.assert_succeeds_with(&["rollback", "app"], &format!("rolled back to commit {commit}"));
        fs::remove_file(env.path("token")).unwrap();
        env.assert_fails_with(&["restart", "app"], "the secret TOKEN in");
        env.assert_succeeds_with(&["rollback", "app"], "rolled back to commit");
        assert_eq!(env.get("/TOKEN"), "fifth", "a rollback uses the admitted copy");
    }

    #[test]
    fn failed_deployments_show_their_cause_and_keep_the_rollback_release() {
        let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
        env.append(BINDING, "rollout.retain_releases = 2");
        env.deploy_app();
        env.edit("origin/app.py", "\"one\"", "\"two\"");
        env.commit();
        env.deploy_app();
        env.edit("origin/app.py", "# startup", "raise ValueError('broken')");
        env.commit();
        for _ in 0..3 {
            env.assert_fails_with(&["up", "app"], "| ValueError: broken");
        }
        env.run_ok(&["rollback", "app"]);
        assert_eq!(env.get("/version"), "one");
        env.wait_idle("app");
        env.assert_succeeds_with(&["logs", "app"], "ValueError: broken");
    }
}
