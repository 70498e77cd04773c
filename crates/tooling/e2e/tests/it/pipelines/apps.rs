//! `deploy` reports what it has observed, and the `app` commands operate its result.

use super::{SHOP_SCRIPT, deploy_script, site};
use crate::remote_cli::Fixture;
use anyhow::{Context, Result, ensure};
use e2e::gateway::string;
use e2e::ingress::LISTEN_FLAG;
use e2e::{Artifacts, Cli, IMAGE, Mode, TestEnv, WAIT_TIMEOUT, archive_with_config, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;

const CRASH: &str = "echo broken >> /data/index.html; echo boom; exit 3";

/// Presses Ctrl-C while `deploy` waits for the app `web`, which never becomes ready.
fn interrupt_deploy(cli: &Cli) -> Result<()> {
    let mut command = cli.command(&format!("deploy {IMAGE} --name web --cluster shop --port 80 -- sleep infinity"));
    let mut child = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let mut stderr = BufReader::new(child.stderr.take().context("the command has no stderr")?);
    let mut output = String::new();
    while !output.contains("applied ") {
        ensure!(stderr.read_line(&mut output)? > 0, "{output}");
    }
    kill_process(Pid::from_child(&child), Signal::INT)?;
    stderr.read_to_string(&mut output)?;
    assert_eq!(child.wait()?.code(), Some(130), "{output}");
    ensure!(
        output.contains("continues on the server") && output.contains("app rollback web --cluster shop"),
        "{output}"
    );
    Ok(())
}

#[test]
fn a_failed_release_with_a_volume_returns_to_the_previous_one() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    let app = format!("{IMAGE} --name shop");
    let first = format!("{app} --port 80 --volume /data:32Mi --secret KEY=hidden --env ROW=first");
    deploy_script(cli, &first, "exit 3")?.expect_error("the cluster keeps trying")?;
    let site = site(&deploy_script(cli, &first, &format!("echo started $ROW; {SHOP_SCRIPT}"))?.ok()?)?;

    let error = deploy_script(cli, &format!("{app} --secret KEY=hidden2"), CRASH)?
        .expect_error("the previous release serves again")?;
    ensure!(error.contains("boom") && error.contains("was not rolled back"), "{error}");
    site.expect("/", 200, "broken\nfirst\n")?;
    ensure!(cli.output("app logs shop")?.ends_with(" started first\n"));
    let details = cli.output("app get shop")?;
    ensure!(details.contains("secret:    KEY") && !details.contains("hidden"), "{details}");

    cli.run("app rollback shop")?.expect_error("has no earlier release that has worked")?;
    cli.run("app get other")?.expect_error("pass --cluster")?;

    cli.output("app delete shop")?;
    cli.run("app get shop")?.expect_error("has no app")?;
    deploy_script(cli, &first.replace("=first", "=again"), SHOP_SCRIPT)?.ok()?;
    site.expect("/", 200, "broken\nfirst\nagain\n")?;
    assert_eq!(cli.json("app delete shop --delete-volumes")?["keptClaims"], json!([]));
    interrupt_deploy(cli)?;
    for verb in ["get", "logs"] {
        let error = cli.run(&format!("app {verb} shop"))?.expect_error("has no app \"shop\", only web")?;
        ensure!(error.contains(&format!("app {verb} APP --cluster shop")), "{error}");
    }
    cli.output("cluster delete shop")?;
    fixture.gateway.env.teardown()
}

#[test]
fn a_preview_updates_only_a_fork_that_deploy_has_created() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    cli.output("cluster create staging")?;
    cli.output("cluster fork staging prod")?;
    let deploy = |cluster: &str| {
        cli.run(&format!("deploy {IMAGE} --port 80 --cluster {cluster} --fork-of staging --no-wait -- httpd -f"))
    };
    deploy("prod")?.expect_error("is not a fork that `deploy` has created")?;
    deploy("pr-1")?.ok()?;
    deploy("pr-1")?.ok()?;
    cli.output("cluster delete pr-1")?;
    fixture.gateway.env.teardown()
}

#[test]
fn an_image_gives_its_port_and_its_volume() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    archive_with_config(cli.home(), &json!({"ExposedPorts": {"3000/tcp": {}}, "Volumes": {"/srv/data": {}}}))?;
    cli.output("registry push web.tar web:1")?;
    for image in ["web.tar", "web:1 --from registry"] {
        let run = cli.run(&format!("deploy {image} --dry-run --domain https://Bücher.example.org/"))?;
        ensure!(run.output.contains("kind: PersistentVolumeClaim") && run.output.contains("/srv/data"), "{run:?}");
        ensure!(
            run.output.contains("containerPort: 3000") && run.output.contains("xn--bcher-kva.example.org"),
            "{run:?}"
        );
    }

    // A claim that was restored under its old name lacks the labels.
    let manifests = cli.json("deploy web.tar --volume /srv/data:32Mi --dry-run")?;
    let mut claim = manifests["items"][0].clone();
    claim["metadata"]["labels"] = json!({});
    let (kubectl, _) = fixture.gateway.cluster(&fixture.gateway.sign_in("first.test")?, "web")?;
    kubectl.run_ok(&["create", "quota", "none", "--hard=pods=0"])?;
    kubectl.apply(&claim.to_string())?;
    let run = cli.run("deploy web.tar --volume /srv/data --no-wait")?;
    ensure!(run.status.success() && !run.errors.contains("warning"), "{run:?}");
    assert_eq!(string(&cli.json("app get web")?["volumes"]["/srv/data"])?, claim["metadata"]["name"]);
    fixture.gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_local_preview_is_rolled_back_and_a_url_that_fails_is_an_error() -> Result<()> {
        let env = TestEnv::simulated(&[LISTEN_FLAG])?;
        let cli = Cli::new(Artifacts::from_environment()?)?;
        let local = format!("--state {}", env.directory().join("state").display());
        let app = |line: &str| cli.run(&format!("{local} app {line}"));
        let flags = format!("{IMAGE} {local} --name shop");
        let script = "mkdir -p /www; echo $ROW > /www/index.html; echo serving $ROW; httpd -f -p $PORT -h /www";
        let settings = "--port 80 --env ROW=one --memory 32Mi --cpu 0.05 --health-path /index.html";
        deploy_script(&cli, &format!("{flags} {settings}"), script)?.ok()?;

        let preview = format!("{flags} --cluster pr-1 --fork-of shop --expires-after 1h --access public");
        let site = site(&cli.output(&format!("deploy {preview} --env ROW=two"))?)?;
        site.expect("/", 200, "two")?;
        let follower = cli.stream(&format!("{local} app logs shop --cluster pr-1 --follow"))?;
        follower.wait_for_output("serving two", WAIT_TIMEOUT)?;
        deploy_script(&cli, &preview, "exit 3")?.expect_error("the previous release still serves")?;
        deploy_script(&cli, &preview, "exit 4")?.expect_error("the previous release still serves")?;
        let run = app("rollback shop --cluster pr-1")?;
        ensure!(run.errors.contains("release 1 comes from the cluster that this preview was forked from"), "{run:?}");
        ensure!(run.ok()?.contains("the former release 1"));
        let error = app("rollback shop --cluster pr-1 --to 3")?.expect_error("the previous release still serves")?;
        ensure!(error.contains("warning: release 3 has failed before"), "{error}");
        let run = app("rollback shop --cluster pr-1 --to 2")?;
        ensure!(run.status.success() && !run.errors.contains("was forked from"), "{run:?}");
        site.expect("/", 200, "two")?;
        app("rollback shop --cluster pr-1 --to 99")?.expect_error("has no release 99")?;
        app("rollback shop --cluster pr-1 --to 1")?.ok()?;
        site.expect("/", 200, "one")?;
        follower.wait_for_output("serving one", WAIT_TIMEOUT)?;
        drop(follower);

        // The Pods are ready, but the Ingress names a missing Service.
        let kubectl = cli.kubectl("kubeconfig", &format!("pr-1 {local}"))?;
        let ingress =
            json!([{"op": "replace", "path": "/spec/rules/1/http/paths/0/backend/service/name", "value": "none"}]);
        kubectl.run_ok(&["patch", "ingress/shop", "--type=json", "-p", &ingress.to_string()])?;
        cli.run(&format!("deploy {preview}"))?.expect_error("are ready, but")?;
        cli.output(&format!("deploy {preview} --skip-url-check"))?;

        env.run(&["cluster", "stop", "shop"])?;
        let list = app("list")?;
        ensure!(list.output.contains("pr-1      1/1 ready") && list.errors.contains("\"shop\" is stopped"), "{list:?}");
        env.run(&["cluster", "delete", "pr-1"])?;
        env.teardown()
    }

    #[test]
    fn the_gateway_requests_the_url_of_a_ready_app_and_wakes_no_cluster() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
        let cli = &fixture.cli;
        cli.output(&format!("deploy {IMAGE} --name shop --port 80 --sleep-mode suspend -- httpd -f"))?;
        let session = fixture.gateway.sign_in("first.test")?;
        let input = json!({"cluster": "shop", "name": "shop", "checkUrl": true});
        let check = || anyhow::Ok(fixture.gateway.call(&session, "getRollout", &input)?["urlCheck"].take());
        assert_eq!(check()?, json!({"answers": true}));

        let wrong_port = json!({"spec": {"ports": [{"port": 80, "targetPort": "unmatched"}]}}).to_string();
        cli.kubectl("kubeconfig", "shop")?.run_ok(&["patch", "service/shop", "-p", &wrong_port])?;
        until("the failure of the URL", WAIT_TIMEOUT, || Ok(check()?["answers"] == false))?;
        let message = string(&check()?["message"])?;
        ensure!(message.contains("responds with 503"), "{message}");

        cli.output("cluster sleep shop")?;
        assert_eq!(check()?, json!(null));
        cli.output("cluster delete shop")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn a_deployment_outlasts_a_restart_of_the_server() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
        let cli = &fixture.cli;
        let env = &fixture.gateway.env;
        // The Pod is not ready until the test has written the file.
        let flags = "--name shop --port 80 --volume /data:32Mi --health-path /ready";
        let deployment = cli.stream(&format!("deploy {IMAGE} {flags} -- httpd -f -h /data"))?;
        deployment.wait_for_output("serves /ready", WAIT_TIMEOUT)?;
        env.stop()?;
        deployment.wait_for_output("waiting until the server responds", WAIT_TIMEOUT)?;
        env.start()?;
        let kubectl = cli.kubectl("kubeconfig", "shop")?;
        until("the node's tunnel", WAIT_TIMEOUT, || {
            Ok(kubectl.run(&["exec", "deployment/shop", "--", "sh", "-c", "echo yes > /data/ready"])?.status.success())
        })?;
        let (status, output) = deployment.wait(WAIT_TIMEOUT)?;
        ensure!(status.success(), "{output}");
        cli.output("cluster delete shop")?;
        fixture.gateway.env.teardown()
    }
}
