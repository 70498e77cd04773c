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
    let mut command = Command::new("git");
    command.args(["push", remote, "main"]).current_dir(env.path("origin")).env("GIT_CONFIG_GLOBAL", "/dev/null");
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
    assert!(matches!(as_user(&["status", "app"]), (true, output) if output.contains("state       serving")));
    assert!(matches!(as_user(&["logs", "app"]), (true, output) if output.contains("no such table")));
    assert!(matches!(as_user(&["down", "app"]), (false, output) if output.contains("Permission denied")));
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
