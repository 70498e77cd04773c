//! A later run or a rollback loses nothing, although its variables, its claims or its URL have changed.

use super::projects::write_project;
use super::{SHOP_SCRIPT, deploy_script, site};
use crate::remote_cli::Fixture;
use anyhow::{Result, ensure};
use e2e::ingress::LISTEN_FLAG;
use e2e::{IMAGE, Mode, WAIT_TIMEOUT, until};
use serde_json::json;

#[test]
fn an_unset_variable_does_not_replace_a_deployed_value_with_its_default() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    let worker = json!({
        "image": IMAGE,
        "command": ["sleep", "infinity"],
        "environment": {"MAIL": "${MAIL_:-}", "DATABASE": "user:${PASSWORD_:-dev}@db", "LOG": "${LOG_:-info}"},
        "x-socialweb": {"image_volumes": []},
    });
    write_project(&cli.home().join("shop"), &json!({"services": {"worker": worker}}), "")?;
    let deploy = |variables: &[(&str, &str)]| cli.run_with_env("deploy ./shop --no-wait", variables);
    deploy(&[("MAIL_", "a"), ("PASSWORD_", "b"), ("LOG_", "info")])?.ok()?;
    // The default of `LOG_` equals its deployed value.
    deploy(&[("MAIL_", "a"), ("PASSWORD_", "b")])?.ok()?;
    deploy(&[])?.expect_error("worker would lose a deployed value, because this run lacks MAIL_, PASSWORD_;")?;
    deploy(&[("MAIL_", ""), ("PASSWORD_", "b")])?.ok()?;
    deploy(&[("PASSWORD_", "b")])?.ok()?;
    cli.output("cluster delete shop")?;
    fixture.gateway.env.teardown()
}

#[test]
fn a_run_after_the_deletion_of_its_volumes_mounts_no_terminating_claim() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    fixture.gateway.env.simulator()?.declare_volume("registry.test/db:1", "/data");
    let deploy = |row: &str| {
        deploy_script(cli, &format!("registry.test/db:1 --from registry --port 80 --env ROW={row}"), SHOP_SCRIPT)
    };
    deploy("first")?.ok()?;
    let kubectl = cli.kubectl("kubeconfig", "db")?;
    let claim = kubectl.output(&["get", "persistentvolumeclaims", "--output=name"])?;
    let set_finalizers = |names: &[&str]| {
        let patch = json!({"metadata": {"finalizers": names}}).to_string();
        kubectl.output(&["patch", claim.trim(), "--type=merge", "--patch", &patch])
    };
    set_finalizers(&["example.test/hold"])?;
    cli.output("app delete db --delete-volumes")?;
    let run = deploy("second")?;
    ensure!(!run.status.success() && run.errors.contains("is being deleted; deploy again"), "{run:?}");

    set_finalizers(&[])?;
    cli.output("app delete db --delete-volumes")?;
    site(&deploy("third")?.ok()?)?.expect("/", 200, "third\n")?;
    cli.output("cluster delete db")?;
    fixture.gateway.env.teardown()
}

#[test]
fn a_rollback_after_a_change_of_the_url_returns_to_the_earlier_run_with_the_new_url() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    let script = "mkdir /www; echo V=$V $URL > /www/index.html; httpd -f -p $PORT -h /www";
    for version in [1, 2] {
        deploy_script(cli, &format!("{IMAGE} --name shop --port 80 --url-env URL --env V={version}"), script)?.ok()?;
    }
    cli.output("cluster fork shop moved --access public")?;
    until("the release with the new URL", WAIT_TIMEOUT, || {
        let releases = cli.json("app get shop --cluster moved")?["releases"].take();
        Ok(releases.as_array().is_some_and(|releases| releases.len() == 3) && releases[0]["outcome"] == "Worked")
    })?;
    cli.output("app rollback shop --cluster moved")?;
    let url = e2e::gateway::string(&cli.json("app get shop --cluster moved")?["url"])?;
    site(&url)?.expect("/", 200, &format!("V=1 {url}"))?;
    for cluster in ["moved", "shop"] {
        cli.output(&format!("cluster delete {cluster}"))?;
    }
    fixture.gateway.env.teardown()
}
