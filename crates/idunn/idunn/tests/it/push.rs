//! Tests of deployments without root: by `git push` with a forced command, and by a forge's webhook.

use crate::app::{BINDING, PYTHON_APP};
use crate::test_env::{IDUNN, TestEnv, combined_output, git};
use crate::web::run_in;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use test_support::{eventually_blocking, reserve_ports};

/// The name of the unprivileged account that deploys.
pub(crate) const PUSH_USER: &str = "nobody";
/// The UID and GID of that account.
const PUSH_USER_ID: u32 = 65534;

/// Returns a host whose target `app` has a repository that [`PUSH_USER`] can push to.
pub(crate) fn env_with_remote() -> TestEnv {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
    let root = env.path("");
    git(&root, &["clone", "--quiet", "--bare", "--no-hardlinks", "origin", "app.git"]);
    run_in(&root, &format!("chown -R {PUSH_USER} app.git"));
    env.edit(BINDING, env.path("origin").to_str().unwrap(), env.path("app.git").to_str().unwrap());
    // The user may be unable to enter the build directory.
    assert!(Command::new("cp").arg(IDUNN).arg(&root).status().unwrap().success());
    eventually_blocking("the daemon's socket", || {
        let mode = env.path("run/idunn/deploy.sock").metadata().map(|metadata| metadata.mode() & 0o777);
        if matches!(mode, Ok(0o666)) { Ok(()) } else { Err(mode) }
    });
    // This stands for sshd, which passes the client's command to the forced command in a variable.
    let sshd = format!(
        "cd /; HOME=/ SSH_ORIGINAL_COMMAND=$2 setpriv --reuid={PUSH_USER_ID} --regid={PUSH_USER_ID} --clear-groups {0}/idunn --root {0} receive app",
        root.display()
    );
    fs::write(env.path("sshd"), sshd).unwrap();
    env
}

/// Runs `git push`, and returns whether it succeeded and its output.
pub(crate) fn push(env: &TestEnv, remote: &str) -> (bool, String) {
    push_with(env, remote, "main")
}

/// `arguments` are refspecs and options, separated by spaces.
fn push_with(env: &TestEnv, remote: &str, arguments: &str) -> (bool, String) {
    let mut command = Command::new("git");
    command
        .args(["push", remote])
        .args(arguments.split(' '))
        .current_dir(env.path("origin"))
        .env("GIT_CONFIG_GLOBAL", "/dev/null");
    command.env("GIT_SSH_COMMAND", format!("sh {}", env.path("sshd").display())).env("GIT_SSH_VARIANT", "simple");
    let output = command.output().unwrap();
    (output.status.success(), combined_output(&output))
}

#[test]
fn an_ordinary_users_push_deploys_and_a_broken_commit_prints_its_cause() {
    if !rustix::process::geteuid().is_root() {
        test_support::skip!("changing the user needs root");
    }
    let env = env_with_remote();
    let as_user = |arguments: &[&str]| {
        let output =
            env.command_of(&env.path("idunn"), arguments).uid(PUSH_USER_ID).gid(PUSH_USER_ID).output().unwrap();
        (output.status.success(), combined_output(&output))
    };
    let refusal = format!("{PUSH_USER} may not deploy app");
    assert!(matches!(as_user(&["up", "app"]), (false, output) if output.contains(&refusal)));
    env.append(BINDING, &format!("deploy.users = ['{PUSH_USER}']"));

    env.commit_notes("pushed");
    let (succeeded, output) = push(&env, "host.test:other");
    assert!(!succeeded && output.contains("which is one of: app"), "{output}");
    let (succeeded, output) = push(&env, "host.test:app");
    assert!(succeeded && output.contains("is admitted"), "{output}");
    assert_eq!(env.write(), "1");

    env.edit("origin/app.py", "# startup", "raise SystemExit('no such table')");
    env.commit();
    let (succeeded, output) = push(&env, "host.test:app");
    assert!(!succeeded && output.contains("| no such table") && output.contains("does not serve them"), "{output}");
    assert_eq!(env.write(), "2");
    let (succeeded, output) = push(&env, "host.test:app");
    assert!(!succeeded && output.contains("run `ssh HOST up app`"), "{output}");
    assert!(matches!(as_user(&["status", "app"]), (true, output) if output.contains("state       serving")));
    assert!(matches!(as_user(&["logs", "app"]), (true, output) if output.contains("no such table")));
    assert!(matches!(as_user(&["down", "app"]), (false, output) if output.contains("Permission denied")));

    env.run_ok(&["down", "app"]);
    let (succeeded, output) = push(&env, "host.test:app");
    assert!(!succeeded && output.contains("deploys nothing, and app is down"), "{output}");
}

#[test]
fn a_push_succeeds_only_if_the_selected_commit_serves() {
    let env = TestEnv::with_pages();
    let root = env.path("");
    let binding = "etc/idunn/bindings/pages.toml";
    git(&root, &["clone", "--quiet", "--bare", "origin", "pages.git"]);
    env.edit(binding, env.path("origin").to_str().unwrap(), env.path("pages.git").to_str().unwrap());
    fs::write(env.path("sshd"), format!("SSH_ORIGINAL_COMMAND=$2 {IDUNN} --root {} receive pages", root.display()))
        .unwrap();
    env.start_daemon();
    let check = |arguments: &str, should_succeed: bool, text: &str, page: &str| {
        let (succeeded, output) = push_with(&env, "host.test:pages", arguments);
        assert!(succeeded == should_succeed && output.contains(text), "{output}");
        assert_eq!(env.read("current/pages/index.html"), page);
        env.wait_idle("pages");
    };
    let up_over_ssh = || {
        let output = Command::new("sh").arg(env.path("sshd")).args(["host.test", "up pages"]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        env.wait_idle("pages");
    };
    // The bare copy already has the commit.
    let (succeeded, output) = push_with(&env, "host.test:pages", "main --dry-run");
    assert!(!succeeded && output.contains("run `ssh HOST up pages`"), "{output}");
    assert!(!env.path("current").exists());
    up_over_ssh();
    check("main", true, "already serves", "one");

    let second = env.commit_pages("two");
    check("main --dry-run", true, "already serves", "one");
    fs::rename(env.path("carried"), env.path("moved")).unwrap();
    check("main", false, "does not serve them; `ssh HOST up pages` tries again", "one");
    fs::rename(env.path("moved"), env.path("carried")).unwrap();
    check("main:refs/heads/feature", true, "only other refs", "one");
    // The deployment would now succeed. The host cannot tell these two pushes apart.
    check("main --dry-run", false, "deploys nothing", "one");
    check("main", false, "deploys nothing", "one");
    up_over_ssh();
    check("main", true, "already serves", "two");

    env.run_ok(&["rollback", "pages"]);
    check("main", false, "was rolled back", "one");
    // Earlier releases of Idunn kept a rollback only in the history.
    env.kill_daemon();
    fs::remove_dir_all(env.path("var/lib/idunn/changes")).unwrap();
    env.start_daemon();
    eventually_blocking("the rollback's record", || {
        env.path("var/lib/idunn/changes/pages/rolled-back.json").metadata()
    });
    check("main", false, "was rolled back", "one");
    env.run_ok(&["up", "pages"]);
    env.wait_idle("pages");
    check("main", true, "already serves", "two");

    env.edit(
        binding,
        "recipe_path",
        &format!("selection = 'pinned-object'\npinned_revision = '{second}'\nrecipe_path"),
    );
    let third = env.commit_pages("three");
    check("main", true, &format!("already serves commit {second:.10}, which `repository.selection`"), "two");
    env.edit(binding, &format!("pinned_revision = '{second}'"), &format!("pinned_revision = '{third}'"));
    env.commit_pages("four");
    check("main", true, &format!("pages serves commit {third:.10}, which `repository.selection`"), "three");

    // A new head does not change the selection, so it must not undo a rollback.
    env.run_ok(&["rollback", "pages"]);
    env.commit_pages("five");
    check("main", false, "was rolled back", "two");

    // With signed releases, only a later release tag makes the commit in service outdated.
    env.run_ok(&["up", "pages"]);
    env.wait_idle("pages");
    fs::write(env.path("signers"), "").unwrap();
    env.edit(binding, "'pinned-object'", "'signed-release'");
    env.edit(
        binding,
        &format!("pinned_revision = '{third}'"),
        &format!("release_authority_store = {:?}", env.path("signers")),
    );
    git(&env.path("pages.git"), &["tag", "v1", &third]);
    git(&env.path("pages.git"), &["tag", "nightly", "main"]);
    check("main --dry-run", true, "already serves", "three");
    git(&env.path("pages.git"), &["tag", "v2", "main"]);
    check("main --dry-run", false, "deploys nothing", "three");
}

#[test]
fn a_user_who_can_read_the_records_sees_the_status() {
    if !rustix::process::geteuid().is_root() {
        test_support::skip!("changing the user needs root");
    }
    let env = TestEnv::with_app(&[("index.html", "")], &[]);
    env.deploy_app();
    env.kill_daemon();
    assert!(Command::new("cp").arg(IDUNN).arg(env.path("")).status().unwrap().success());
    run_in(&env.path(""), "chmod -R o+rX var etc");
    for arguments in [&["status"][..], &["status", "app"]] {
        let output =
            env.command_of(&env.path("idunn"), arguments).uid(PUSH_USER_ID).gid(PUSH_USER_ID).output().unwrap();
        let text = combined_output(&output);
        assert!(output.status.success() && text.contains("shown") && !text.contains("blocked"), "{text}");
    }
}

#[test]
fn a_user_who_can_read_only_some_records_cannot_repeat_a_rolled_back_push() {
    if !rustix::process::geteuid().is_root() {
        test_support::skip!("changing the user needs root");
    }
    let env = env_with_remote();
    env.append(BINDING, &format!("deploy.users = ['{PUSH_USER}']"));
    for notes in ["first", "second"] {
        env.commit_notes(notes);
        let (succeeded, output) = push(&env, "host.test:app");
        assert!(succeeded, "{output}");
    }
    env.run_ok(&["rollback", "app"]);
    env.wait_idle("app");
    run_in(&env.path("var/lib/idunn"), "chmod -R o+rX control.cc history.cc releases");
    let (succeeded, output) = push(&env, "host.test:app");
    assert!(!succeeded && output.contains("was rolled back"), "{output}");
}

#[test]
fn only_a_signed_webhook_deploys() {
    let env = TestEnv::with_pages();
    let address = format!("127.0.0.1:{}", reserve_ports(1));
    fs::write(env.path("secret"), "a-secret-of-the-forge\n").unwrap();
    env.append("etc/idunn/bindings/pages.toml", &format!("[deploy]\nwebhook_secret_file = {:?}", env.path("secret")));
    env.start_daemon_with(&[("IDUNN_LISTEN", address.clone())]);
    env.run_ok(&["up", "pages"]);
    env.commit_pages("two");
    fs::write(env.path("payload"), "{}".repeat(20_000)).unwrap();
    let post = |target: &str, secret: &str| {
        let digest = run_in(&env.path(""), &format!("openssl dgst -sha256 -r -hmac {secret} payload"));
        let options = format!(
            "-o /dev/null -w %{{http_code}} --data-binary @payload -H X-Hub-Signature-256:sha256={}",
            &digest[..64]
        );
        run_in(&env.path(""), &format!("curl -sS --noproxy * {options} http://{address}/hooks/{target}"))
    };
    assert_eq!([post("pages", "another-secret"), post("other", "a-secret-of-the-forge")], ["403", "403"]);
    assert!(!env.path("var/lib/idunn/poll-requests").exists());
    assert_eq!(post("pages", "a-secret-of-the-forge"), "200");
    eventually_blocking("the deployment", || {
        if env.read("current/pages/index.html") == "two" { Ok(()) } else { Err(env.daemon_log()) }
    });
}

#[test]
fn gitlabs_secret_token_and_signing_token_deploy() {
    const SECRET: &str = "whsec_YS1zaWduaW5nLWtleS1vZi10aGlydHktdHdvLWJ5dGU=";
    // The signature of `7.1700000000.{}`, from Python's `hmac`.
    const SIGNATURE: &str = "v1,ETWlHjmvilEtIikorSup5ncDNVwg06C6SsxK3MvVelI=";
    let env = TestEnv::with_pages();
    let address = format!("127.0.0.1:{}", reserve_ports(1));
    fs::write(env.path("secret"), format!("{SECRET}\n")).unwrap();
    env.append("etc/idunn/bindings/pages.toml", &format!("[deploy]\nwebhook_secret_file = {:?}", env.path("secret")));
    env.start_daemon_with(&[("IDUNN_LISTEN", address.clone())]);
    env.run_ok(&["up", "pages"]);
    let post = |headers: &str| {
        let options = format!("-o /dev/null -w %{{http_code}} --data-binary {{}} -H {headers}");
        run_in(&env.path(""), &format!("curl -sS --noproxy * {options} http://{address}/hooks/pages"))
    };
    let token = |value: &str| format!("X-Gitlab-Token:{value}");
    let signed = |id: u32| format!("webhook-id:{id} -H webhook-timestamp:1700000000 -H webhook-signature:{SIGNATURE}");
    for headers in [token(&SECRET[..20]), token(&format!("{SECRET}x")), "X-Gitlab-Token;".to_owned(), signed(8)] {
        assert_eq!(post(&headers), "403", "{headers}");
    }
    assert!(!env.path("var/lib/idunn/poll-requests").exists());
    for (headers, page) in [(token(SECRET), "two"), (signed(7), "three")] {
        env.commit_pages(page);
        assert_eq!(post(&headers), "200", "{headers}");
        eventually_blocking("the deployment", || {
            if env.read("current/pages/index.html") == page { Ok(()) } else { Err(env.daemon_log()) }
        });
    }
}
