//! The `deploy` command, and the gateway's methods for a running workload.

mod compose;
mod shell;

use crate::remote_cli::Fixture;
use anyhow::{Context, Result};
use e2e::gateway::string;
use e2e::ingress::{LISTEN_FLAG, Site};
use e2e::{Artifacts, Cli, IMAGE, Mode, TestEnv, WAIT_TIMEOUT, archive_with_layer, archive_with_script, until};
use serde_json::{Value, json};
use shell::Shell;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Serves the variables `GREETING` and `TOKEN`, and the number of starts that `/data` has recorded.
const SERVER_SCRIPT: &str = r#"mkdir -p /data /www; echo >> /data/starts; trap exit TERM
echo "hello $GREETING $TOKEN $(wc -l < /data/starts)" > /www/index.html; httpd -f -p "$PORT" -h /www & wait"#;

fn web_archive(directory: &Path) -> Result<PathBuf> {
    archive_with_script(directory, SERVER_SCRIPT)
}

fn site(url: &str) -> Result<Site> {
    Site::of_cluster(&json!({"status": {"ingressUrl": url.trim()}}))
}

fn error_of<T>(result: Result<T>) -> Result<String> {
    result.err().map(|error| format!("{error:#}")).context("the command has succeeded")
}

#[test]
fn a_dry_run_and_invalid_settings_change_nothing() -> Result<()> {
    let env = TestEnv::with_mode(Mode::ChildProcess, &[LISTEN_FLAG])?;
    let deploy = |line: &str| env.run(&["deploy"].into_iter().chain(line.split(' ')).collect::<Vec<_>>());
    for (line, expected) in [
        (IMAGE, "needs the port"),
        ("missing.tar --port 80", "neither a file nor an image reference"),
        ("/ --port 80", "is a directory"),
        ("2048 --port 80", "pass --name"),
        ("web --port 80 --name Web", "the name must have"),
        ("web --port 80 --cluster Bad_", "--cluster must have"),
        ("web --port 80 --volume data", "the path of a volume"),
        ("web --port 80 --volume /a:/b", "cannot be mounted"),
        ("web --port 80 --secret NOT_EXPORTED", "names no exported variable"),
        ("web --port 80 --domain a.test:8080", "a domain must be"),
    ] {
        let error = error_of(deploy(line))?;
        assert!(error.contains(expected), "{line}: {error}");
    }
    // kubectl would read an unquoted `yes` as a boolean.
    let manifests = deploy(&format!("{IMAGE} --port 80 --env DEBUG=yes --secret A=b --volume /data --dry-run"))?;
    assert_eq!(env.run(&["cluster", "list"])?, "no clusters\n");
    let kubectl = env.cluster("other", &[])?;
    let applied = kubectl.run_with(&["apply", "--dry-run=server", "--filename=-"], manifests)?.ok()?;
    assert_eq!(applied.lines().count(), 5, "{applied}");

    kubectl.run_ok(&["create", "service", "clusterip", "busybox", "--tcp=80"])?;
    let error = error_of(deploy(&format!("{IMAGE} --port 80 --cluster other")))?;
    assert!(error.contains("belongs to no app"), "{error}");
    assert!(kubectl.list(&["deployments"])?.is_empty());
    env.teardown()
}

mod long {
    use super::*;
    use crate::pipelines::{deploy_script, under_requests};

    #[test]
    fn a_broken_release_through_a_gateway_reports_its_log_and_leaves_the_old_one_serving() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::Vms, &[LISTEN_FLAG])?;
        let (cli, gateway, session) = (&fixture.cli, &fixture.gateway, fixture.gateway.sign_in("first.test")?);
        web_archive(cli.home())?;
        let deployed = cli.json("deploy web.tar --port 8080 --env GREETING=first")?;
        let site = site(&string(&deployed["url"])?)?;
        site.expect("/", 200, "hello first")?;
        let problems = || -> Result<Value> {
            Ok(gateway.call(&session, "listClusterHealth", &json!({}))?["clusters"][0]["problems"].take())
        };
        assert_eq!(problems()?, json!([]));

        let (kubectl, _) = gateway.cluster(&session, "web")?;
        let pod = string(&kubectl.list(&["pods"])?[0]["metadata"]["name"])?;
        let cli_session = gateway.device_login(&session, "first.test")?;
        let mut shell = Shell::open(gateway, &cli_session, "web", &pod)?;
        shell.send(shell::RESIZE, r#"{"Width": 93, "Height": 31}"#)?;
        shell.send(shell::STDIN, "echo $GREETING-$(stty size)\n")?;
        shell.wait_for("first-31 93")?;
        gateway.call(&cli_session, "deleteSession", &json!({}))?;
        shell.wait_for("the session has ended")?;

        let image = string(&deployed["image"])?;
        let error = cli.run(&format!("deploy {image} -- cat /missing-file"))?.expect_error("exited with code 1")?;
        assert!(error.contains("can't open '/missing-file'"), "{error}");
        site.expect("/", 200, "hello first")?;
        kubectl.run_ok(&["run", "crash", "--image", &image, "--command", "--", "false"])?;
        until("a crashing Pod", WAIT_TIMEOUT, || Ok(problems()?[0]["reason"] == "CrashLoopBackOff"))?;
        kubectl.run_ok(&["delete", "pod/crash"])?;

        cli.output("registry push web.tar web:1")?;
        cli.output("deploy web:1 --from registry --reset-command --env GREETING=fixed")?;
        site.wait_for("/", 200, "hello fixed")?;
        archive_with_script(cli.home(), &SERVER_SCRIPT.replace("hello", "pushed again"))?;
        cli.output("registry push web.tar web:1")?;
        cli.output("deploy web:1 --from registry")?;
        site.wait_for("/", 200, "pushed again fixed")?;
        cli.output("cluster delete web")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn no_request_fails_during_a_good_release_one_that_answers_500_and_one_that_exits() -> Result<()> {
        const ERRORS: &str = r#"mkdir -p /www/cgi-bin; cd /www/cgi-bin; trap exit TERM
printf '#!/bin/sh\necho Status: 500 Error; echo\n' > index.cgi; chmod +x index.cgi; httpd -f -p "$PORT" -h /www & wait"#;
        let fixture = Fixture::with_mode(Mode::Vms, &[LISTEN_FLAG])?;
        let cli = &fixture.cli;
        web_archive(cli.home())?;
        let site = site(&cli.output("deploy web.tar --port 8080 --env GREETING=first")?)?;
        under_requests(&site, "hello", || {
            cli.output("deploy web.tar --env GREETING=second")?;
            site.expect("/", 200, "hello second")?;
            deploy_script(cli, "web.tar", ERRORS)?.expect_error("with status 500")?;
            deploy_script(cli, "web.tar", "exit 3")?.expect_error("exited with code 3").map(drop)
        })?;
        // The return cannot mount this volume either, so the server removes it.
        cli.run("deploy web.tar --volume /bin/sh:32Mi")?.expect_error("the previous release serves again")?;
        site.expect("/", 200, "hello second")?;
        cli.output("cluster delete web")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn a_pod_without_a_node_fails_the_rollout_and_the_health_of_its_cluster() -> Result<()> {
        // This account may have no node, so the test starts no VM.
        let fixture = Fixture::with_flags(&[LISTEN_FLAG])?;
        let (cli, gateway, session) = (&fixture.cli, &fixture.gateway, fixture.gateway.sign_in("first.test")?);
        gateway.env.run(&["admin", "account", "set-limits", "first.test", "--nodes", "0"])?;
        web_archive(cli.home())?;
        let flags = "--port 80 --secret TOKEN=s3cret --volume /data --domain shop.test";
        cli.run(&format!("deploy web.tar {flags}"))?.expect_error("the account has its maximum of 0 node(s)")?;
        assert_eq!(cli.json("cluster get web")?["spec"]["sleep"]["afterSeconds"], 900);
        let health = gateway.call(&session, "listClusterHealth", &json!({}))?;
        assert_eq!(health["clusters"][0]["problems"][0]["reason"], "NoNode");
        let rollout = gateway.call(&session, "getRollout", &json!({"cluster": "web", "name": "web"}))?;
        assert!(string(&rollout["warnings"][0])?.starts_with("shop.test is not served yet"), "{rollout}");

        // An update keeps the edits of kubectl, and a dry run does not reveal stored secrets.
        let (kubectl, _) = gateway.cluster(&session, "web")?;
        kubectl.run_ok(&["set", "env", "deployment/web", "EDITED=yes"])?;
        cli.output("deploy web.tar --replicas 2 --unset /data --no-wait")?;
        let spec = kubectl.get("deployment/web")?["spec"].take();
        let container = &spec["template"]["spec"]["containers"][0];
        assert_eq!((&spec["replicas"], &container["env"][2]["name"]), (&json!(2), &json!("EDITED")));
        assert!(
            string(&container["image"])?.contains("/web@sha256:") && container["volumeMounts"].is_null(),
            "{container}"
        );
        assert_eq!(kubectl.list(&["persistentvolumeclaims"])?.len(), 1);
        cli.run("deploy web.tar --volume /large:900Gi --replicas 3")?
            .expect_error("exceed the account's volume limit")?;
        assert_eq!(kubectl.get("deployment/web")?["spec"], spec);
        until("the deletion of the claim", WAIT_TIMEOUT, || Ok(kubectl.list(&["persistentvolumeclaims"])?.len() == 1))?;

        // A later upload moves no tag, so removing the untagged images leaves those of all releases.
        archive_with_script(cli.home(), "true")?;
        cli.output("deploy web.tar --no-wait")?;
        let images = gateway.call(&session, "listImages", &json!({}))?["images"].take();
        for index in 0..2 {
            assert!(string(&images[index]["tags"][0])?.starts_with("deploy-"), "{images}");
        }
        assert_eq!(cli.json("deploy web.tar --dry-run")?["items"][0]["data"], json!({}));

        let token = gateway.device_login(&session, "first.test")?;
        Shell::open(gateway, &token, "web", "missing")?.wait_for(r#"pods \"missing\" not found"#)?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn an_archive_runs_locally_and_keeps_its_settings_and_data_in_an_update() -> Result<()> {
        let env = TestEnv::new(Artifacts::from_environment()?, &[LISTEN_FLAG])?;
        let mut layer = Command::new("sh");
        let script = "mkdir -p top/data; cd top; echo seed > data/file; chmod 750 data; tar --owner=70 --group=70 -cf ../top.tar data";
        Cli::run_command(layer.args(["-ec", script]).current_dir(env.directory()))?.ok()?;
        let archive = archive_with_layer(env.directory(), SERVER_SCRIPT, &env.directory().join("top.tar"))?;
        let cli = Cli::new(Artifacts::from_environment()?)?;
        let exec = format!("--state {} app exec web", env.directory().join("state").display());
        let deploy = |flags: &str| {
            let image = ["deploy", archive.to_str().context("invalid path")?];
            env.run(&image.into_iter().chain(flags.split(' ')).collect::<Vec<_>>())
        };
        let url = deploy("--port 8080 --env GREETING=$(TOKEN) --secret TOKEN=s3cret --volume /data:64Mi")?;
        site(&url)?.expect("/", 200, "hello $(TOKEN) s3cret 1")?;
        // The image's files are copied once. The shell reads its commands from the input.
        let commands = b"stat -c '%u %a' /data; cat /data/file; rm /data/file; echo warning >&2; exit 7";
        let shell = cli.run_with_input(&exec, commands)?;
        assert_eq!((&*shell.output, &*shell.errors, shell.status.code()), ("70 750\nseed\n", "warning\n", Some(7)));
        assert_eq!(deploy("--env GREETING=again")?, url);
        assert_eq!(cli.output(&format!("{exec} -- ls -A /data"))?, "starts\n");
        site(&url)?.expect("/", 200, "hello again s3cret 2")?;
        assert!(error_of(deploy("--volume /data:32Mi"))?.contains("has 64Mi and cannot shrink"));
        env.run(&["cluster", "delete", "web"])?;
        env.teardown()
    }
}
