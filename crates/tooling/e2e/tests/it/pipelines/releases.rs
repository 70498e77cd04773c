//! The server judges each release, and the last one that worked serves in the place of one that fails.

use super::{deploy_script, site, under_requests};
use crate::remote_cli::Fixture;
use anyhow::{Result, ensure};
use e2e::ingress::LISTEN_FLAG;
use e2e::{Cli, IMAGE, Mode, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

/// Serves `$V` and `$KEY`, or exits at its start if one of them is `wrong`. It records its Pod's name every second.
pub(super) const SITE: &str = "touch /bad-wrong; [ -e /bad-$V ] && exit 3; [ -e /bad-$KEY ] && exit 3; \
    mkdir -p /www /data; hostname >> /data/writes; echo V=$V KEY=$KEY. > /www/index.html; httpd -p $PORT -h /www; \
    while true; do sleep 1; hostname >> /data/writes; done";
/// Responds with the status 500, because its script prints no header.
pub(super) const ERRORS: &str = "mkdir -p /www/cgi-bin; touch /www/cgi-bin/index.cgi; httpd -f -p $PORT -h /www";

/// Returns a field of each release, oldest first.
fn column(cli: &Cli, field: &str) -> Result<Value> {
    let app = cli.json("app get shop")?;
    Ok(app["releases"].as_array().into_iter().flatten().rev().map(|release| release[field].clone()).collect())
}

fn wait_for_outcomes(cli: &Cli, outcomes: &[&str]) -> Result<()> {
    until(&format!("the outcomes {outcomes:?}"), WAIT_TIMEOUT, || Ok(column(cli, "outcome")? == json!(outcomes)))
}

#[test]
fn a_failed_release_gets_no_request_and_passes_on_no_setting() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    let app = format!("{IMAGE} --name shop");
    let site = site(&deploy_script(cli, &format!("{app} --port 80 --env V=1 --secret KEY=right"), SITE)?.ok()?)?;
    under_requests(&site, "V=1 KEY=right.", || {
        let error = deploy_script(cli, &format!("{app} --env V=2"), ERRORS)?.expect_error("with status 500")?;
        ensure!(error.contains("the previous release still serves"), "{error}");
        cli.output(&format!("deploy {app} --secret KEY=wrong --no-wait"))?;
        wait_for_outcomes(cli, &["Worked", "Failed", "Failed"])?;
        until("the return", WAIT_TIMEOUT, || Ok(cli.output("app list")?.contains("1/1 ready, release 3 failed")))?;
        cli.output(&format!("deploy {app}")).map(drop)
    })?;
    assert_eq!(column(cli, "changes")?, json!([["secret KEY"], ["command", "variable V"], ["secret KEY"], []]));
    assert_eq!(column(cli, "author")?[2], "first.test");
    assert_eq!(column(cli, "current")?, json!([false, false, false, true]));
    cli.output("cluster delete shop")?;
    fixture.gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_rollback_names_the_secrets_that_differ_and_an_edit_of_the_secret_is_a_release() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
        let cli = &fixture.cli;
        let app = format!("{IMAGE} --name shop");
        let site = site(&deploy_script(cli, &format!("{app} --port 80 --env V=1 --secret KEY=old"), SITE)?.ok()?)?;
        let run = cli.run(&format!("deploy {app} --env V=2 --secret KEY= --volume /data:32Mi"))?;
        ensure!(run.status.success() && run.errors.contains("the secret KEY is empty"), "{run:?}");
        let run = cli.run("app rollback shop")?;
        ensure!(run.status.success() && run.errors.contains("KEY has another value than in release 1"), "{run:?}");
        site.expect("/", 200, "V=1 KEY=.")?;
        assert_eq!(cli.json("app get shop")?["volumes"].as_object().map(|volumes| volumes.len()), Some(1));
        cli.output("app rollback shop --to 1 --with-secrets")?;
        site.expect("/", 200, "V=1 KEY=old.")?;

        let kubectl = cli.kubectl("kubeconfig", "shop")?;
        let edit = |value: &str| {
            kubectl.run_ok(&["patch", "secret/shop-env", "-p", &json!({"stringData": {"KEY": value}}).to_string()])
        };
        edit("edited")?;
        wait_for_outcomes(cli, &["Worked"; 5])?;
        site.expect("/", 200, "KEY=edited.")?;
        edit("wrong")?;
        wait_for_outcomes(cli, &[&["Worked"; 5][..], &["Failed"]].concat())?;
        site.wait_for("/", 200, "KEY=edited.")?;
        cli.output(&format!("deploy {app} --env V=3"))?;
        site.expect("/", 200, "V=3 KEY=edited.")?;
        kubectl.run_ok(&["delete", "secret/shop-env"])?;
        kubectl.run_ok(&["create", "secret", "generic", "shop-env", "--from-literal=KEY=created"])?;
        wait_for_outcomes(cli, &[&["Worked"; 5][..], &["Failed", "Worked", "Worked"]].concat())?;
        cli.output(&format!("deploy {app} --domain shop.test"))?;
        site.expect("/", 200, "V=3 KEY=created.")?;

        let other = format!("deploy {IMAGE} --name other --cluster shop --port 80 --domain shop.test");
        cli.run(&other)?.expect_error("the app shop of this cluster has shop.test")?;
        cli.output("app delete shop --delete-volumes")?;
        until("the deletion of the records and their Secrets", WAIT_TIMEOUT, || {
            Ok(kubectl.list(&["controllerrevisions,secrets", "--selector=app.kubernetes.io/name=shop"])?.is_empty())
        })?;
        cli.output("cluster delete shop")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn fewer_replicas_wait_for_their_release_and_a_quota_on_records_leaves_none_pending() -> Result<()> {
        const RECORDS: &str = "count/controllerrevisions.apps";
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
        let cli = &fixture.cli;
        let app = format!("{IMAGE} --name shop");
        let site = site(&deploy_script(cli, &format!("{app} --port 80 --replicas 2 --secret KEY=old"), SITE)?.ok()?)?;
        let kubectl = cli.kubectl("kubeconfig", "shop")?;
        deploy_script(cli, &format!("{app} --replicas 1 --no-wait"), "sleep infinity")?.ok()?;
        assert_eq!(kubectl.get("deployment/shop")?["spec"]["replicas"], 2);
        let list = cli.output("app list")?;
        ensure!(list.contains("2/2 ready, release 2 pending"), "{list}");

        until("the second record", WAIT_TIMEOUT, || Ok(kubectl.list(&["controllerrevisions"])?.len() == 2))?;
        kubectl.run_ok(&["create", "quota", "records", &format!("--hard={RECORDS}=2")])?;
        until("the quota's usage", WAIT_TIMEOUT, || {
            Ok(kubectl.get("resourcequota/records")?["status"]["used"][RECORDS] == "2")
        })?;
        cli.output(&format!("deploy {app} --replicas 1 --env V=2 --secret KEY=new"))?;
        assert_eq!(column(cli, "outcome")?, json!(["Worked", "Replaced", "Worked"]));
        assert_eq!(kubectl.list(&["controllerrevisions"])?.len(), 2);
        assert_eq!(kubectl.get("deployment/shop")?["spec"]["replicas"], 1);

        kubectl.run_ok(&["delete", "resourcequota/records"])?;
        cli.output(&format!("deploy {app}"))?;
        site.expect("/", 200, "V=2 KEY=new.")?;
        assert_eq!(kubectl.list(&["controllerrevisions"])?.len(), 4);
        cli.output("cluster delete shop")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn failures_do_not_count_while_the_database_starts_after_a_wake_or_a_fork() -> Result<()> {
        // A simulated Pod makes no connections, so the first two attempts of each version exit.
        const THIRD_ATTEMPT: &str = "echo V=$V > /data/index.html; [ -e /data/$V-2 ] && exec httpd -f -p $PORT -h /data; \
            [ -e /data/$V-1 ] && touch /data/$V-2; touch /data/$V-1; exit 1";
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
        let cli = &fixture.cli;
        deploy_script(cli, &format!("{IMAGE} --name db --cluster shop --port 80"), "sleep 20; httpd -f")?.ok()?;
        let app = format!("{IMAGE} --name shop");
        let production = site(&deploy_script(cli, &format!("{app} --port 80 --volume /data:32Mi"), SITE)?.ok()?)?;
        deploy_script(cli, &format!("{app} --env V=awake"), THIRD_ATTEMPT)?.expect_error("exited with code 1")?;

        cli.output("cluster sleep shop")?;
        deploy_script(cli, &format!("{app} --env V=asleep"), THIRD_ATTEMPT)?.ok()?;
        production.expect("/", 200, "V=asleep")?;
        let preview =
            site(&cli.output(&format!("deploy {app} --cluster pr-1 --fork-of shop --env V=preview --access public"))?)?;
        preview.expect("/", 200, "V=preview")?;

        // A reviewer would take the source's release for that of the pull request.
        deploy_script(cli, &format!("{app} --cluster pr-2 --fork-of shop"), "exit 3")?.expect_error("keeps trying")?;
        ensure!(cli.output("app list --cluster pr-2")?.contains("failed"));
        let kubectl = cli.kubectl("kubeconfig", "pr-2")?;
        assert_eq!(kubectl.get("deployment/shop")?["status"]["readyReplicas"].as_u64().unwrap_or(0), 0);
        for cluster in ["shop", "pr-1", "pr-2"] {
            cli.output(&format!("cluster delete {cluster}"))?;
        }
        fixture.gateway.env.teardown()
    }

    #[test]
    fn the_last_log_lines_outlast_a_burst_and_a_sleep_and_a_deleted_cluster_ends_the_wait() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
        let cli = &fixture.cli;
        let script = "echo start; httpd -p $PORT; until [ -e /burst ]; do sleep 0.1; done; \
            cat /burst; echo cause; until [ -e /later ]; do sleep 0.1; done; echo later; sleep infinity";
        deploy_script(cli, &format!("{IMAGE} --name shop --port 80"), script)?.ok()?;
        let follower = cli.stream("app logs shop --follow")?;
        follower.wait_for_output("start", WAIT_TIMEOUT)?;
        let kubectl = cli.kubectl("kubeconfig", "shop")?;
        let write = ["exec", "-i", "deployment/shop", "--", "sh", "-c", "cat > /lines; mv /lines /burst"];
        kubectl.run_with(&write, format!("{}\n", "0".repeat(2000)).repeat(100))?.ok()?;
        follower.wait_for_output(" cause\n", WAIT_TIMEOUT)?;
        ensure!(cli.output("app logs shop")?.ends_with(" cause\n"));
        cli.output("app exec shop -- touch /later")?;
        follower.wait_for_output(" later\n", WAIT_TIMEOUT)?;
        drop(follower);
        for mode in ["suspend", "stop"] {
            cli.output(&format!("cluster update shop --sleep-mode {mode}"))?;
            cli.output("cluster sleep shop")?;
            ensure!(cli.output("app logs shop")?.ends_with(" later\n"));
            assert_eq!(cli.json("app get shop")?["asleep"], true);
            cli.output("cluster wake shop")?;
        }

        let deployment = cli.stream(&format!("deploy {IMAGE} --name shop -- sleep infinity"))?;
        deployment.wait_for_output("listens on port 80", WAIT_TIMEOUT)?;
        cli.output("cluster delete shop")?;
        let (status, output) = deployment.wait(WAIT_TIMEOUT)?;
        ensure!(!status.success() && output.contains("the cluster shop was deleted"), "{output}");
        fixture.gateway.env.teardown()
    }
}
