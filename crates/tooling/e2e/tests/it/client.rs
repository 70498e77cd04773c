//! The client, `socialweb`, uses a gateway from an empty home directory.

mod wine;

use crate::pipelines::{deploy_script, site};
use crate::remote_cli::Fixture;
use anyhow::{Context, Result, ensure};
use atproto::http::origin;
use e2e::gateway::{Credential, GatewayEnv, local_network, outcome, string};
use e2e::ingress::LISTEN_FLAG;
use e2e::{Artifacts, Cli, WAIT_TIMEOUT, archive_with_script, until};
use serde_json::{Value, json};
use std::fs;
use std::process::Command;

const SERVE_FLAGS: [&str; 3] = ["--allow-anyone", "--no-prepare", LISTEN_FLAG];
const WEB_SCRIPT: &str = "echo started; echo $GREETING > /data/index.html; httpd -f -p $PORT -h /data";
const WEB_FLAGS: &str = "--name web --port 8080 --volume /data:32Mi --env GREETING=hello";

fn new_client() -> Result<Cli> {
    Cli::client(Artifacts::from_environment()?)
}

fn sign_in() -> Result<Fixture> {
    let network = local_network()?;
    Fixture::logged_in(new_client()?, GatewayEnv::simulated(&network, &SERVE_FLAGS)?, network)
}

fn expect_output(client: &Cli, line: &str, expected: &str) -> Result<()> {
    let output = client.output(line)?;
    ensure!(output.contains(expected), "`{line}` did not print {expected:?}: {output}");
    Ok(())
}

#[test]
fn commands_without_a_login_say_how_to_log_in() -> Result<()> {
    let client = new_client()?;
    for line in [
        "whoami",
        "cluster list",
        "deploy web:1 --port 80",
        "app list",
        "secret list web",
        "token list",
        "member list",
        "registry list",
        "vm list",
    ] {
        client.run(line)?.expect_error("socialweb login")?;
    }
    ensure!(!client.state().exists(), "the client has created a server's state directory");
    Ok(())
}

#[test]
fn the_client_deploys_shares_and_exports_an_app() -> Result<()> {
    let fixture = sign_in()?;
    let client = &fixture.cli;
    expect_output(client, "whoami", "first.test")?;
    expect_output(client, "cluster create web", "is Ready")?;
    client.run_with_input("secret put web database --from-file password=-", b"hunter2")?.ok()?;

    archive_with_script(client.home(), "true")?;
    client.output("registry push web.tar web:1")?;
    expect_output(client, "registry list", "web")?;
    let url = deploy_script(client, &format!("web:1 --from registry {WEB_FLAGS}"), WEB_SCRIPT)?.ok()?;
    site(&url)?.expect("/", 200, "hello")?;
    until("the app's log", WAIT_TIMEOUT, || Ok(client.output("app logs web")?.contains("started")))?;

    let token = client.output("token create reader --cluster web")?;
    let gateway_url = origin(&fixture.gateway.url);
    let variables = [("SOCIALWEB_GATEWAY", gateway_url.as_str()), ("SOCIALWEB_TOKEN", token.trim())];
    let pipeline = new_client()?;
    let apps = pipeline.run_with_env("app list", &variables)?.ok()?;
    ensure!(apps.contains(url.trim()), "{apps}");
    pipeline
        .run_with_env("app list", &[variables[0], ("SOCIALWEB_TOKEN", "")])?
        .expect_error("SOCIALWEB_TOKEN is empty")?;
    client.output("token revoke reader")?;
    pipeline.run_with_env("app list", &variables)?.expect_error("does not accept SOCIALWEB_TOKEN")?;

    fixture.user("second.test")?;
    fixture.gateway.sign_in("second.test")?;
    client.output("member add second.test --role view")?;
    expect_output(client, "member list", "second.test")?;

    client.output("cluster export web web.export")?;
    client.output("cluster delete web")?;
    client.output("cluster import web.export copy")?;
    assert_eq!(client.output("secret get copy database --key password")?, "hunter2");
    client.output("cluster delete copy")?;
    assert_eq!(client.json("cluster list")?, json!([]));
    fixture.gateway.env.wait_for_no_machines()?;
    fixture.gateway.env.teardown()
}

#[test]
fn kubectl_and_docker_get_credentials_from_the_client_until_logout() -> Result<()> {
    let fixture = sign_in()?;
    let client = &fixture.cli;
    client.output("cluster create ci")?;
    let kubectl = client.kubectl("exec.kubeconfig", "ci --exec")?;
    ensure!(!fs::read_to_string(kubectl.kubeconfig())?.contains("client-key"));
    ensure!(kubectl.output(&["auth", "whoami"])?.contains(&string(&client.json("whoami")?["did"])?));

    let installed = client.json("registry install-helper")?;
    let mut helper = Command::new("sh");
    helper.args(["-c", r#"echo "$1" | "$0" get"#, &string(&installed["helper"])?, &string(&installed["registry"])?]);
    let answer = Cli::run_command(helper.env("HOME", client.home()))?.ok()?;
    let answer: Value = serde_json::from_str(&answer).context("the helper printed no JSON")?;
    let credential = Credential::Bearer(string(&answer["Secret"])?);
    assert_eq!(outcome(&fixture.gateway.get(&credential, "/v2/")?), "200");

    client.output("logout")?;
    kubectl.run(&["get", "namespaces"])?.expect_error("socialweb login")?;
    assert_eq!(outcome(&fixture.gateway.get(&credential, "/v2/")?), "401");
    fixture.gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn the_client_deploys_to_a_vm_of_an_installed_server() -> Result<()> {
        let network = local_network()?;
        let gateway = GatewayEnv::installed(&network, &["--allow-anyone", LISTEN_FLAG])?;
        let fixture = Fixture::logged_in(new_client()?, gateway, network)?;
        let client = &fixture.cli;
        archive_with_script(client.home(), WEB_SCRIPT)?;
        let url = client.output(&format!("deploy web.tar {WEB_FLAGS}"))?;
        site(&url)?.expect("/", 200, "hello")?;
        expect_output(client, "app exec web -- cat /data/index.html", "hello")?;
        client.output("cluster delete web")?;
        fixture.gateway.env.wait_for_no_machines()?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn an_app_whose_service_is_broken_is_not_ready() -> Result<()> {
        let fixture = sign_in()?;
        let client = &fixture.cli;
        archive_with_script(client.home(), "true")?;
        let deploy = || deploy_script(client, &format!("web.tar {WEB_FLAGS}"), WEB_SCRIPT)?.ok();
        deploy()?;
        let kubectl = client.kubectl("web.kubeconfig", "web")?;
        kubectl.run_ok(&["patch", "service", "web", "--patch", r#"{"spec": {"selector": {"tier": "none"}}}"#])?;
        expect_output(client, "app get web", "Failed (release 1): the Service's selector matches no Pod")?;
        kubectl.run_ok(&["label", "pods", "--all", "tier=none"])?;
        expect_output(client, "app get web", "the Ingress is served")?;
        kubectl.run_ok(&["delete", "service", "web"])?;
        expect_output(client, "app get web", "Failed (release 1): the Service was deleted")?;
        site(&deploy()?)?.expect("/", 200, "hello")?;
        client.output("cluster delete web --yes")?;
        fixture.gateway.env.wait_for_no_machines()?;
        fixture.gateway.env.teardown()
    }
}
