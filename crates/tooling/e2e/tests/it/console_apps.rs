//! The console's pages of an app, and the gateway's reading of its forms. The nodes are simulated.

use crate::console::run_on;
use crate::remote_cli::Fixture;
use anyhow::{Result, ensure};
use e2e::gateway::string;
use e2e::ingress::LISTEN_FLAG;
use e2e::{IMAGE, Mode};
use serde_json::{Value, json};

#[test]
fn the_gateway_parses_a_form_and_refuses_what_its_user_has_not_named() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let gateway = &fixture.gateway;
    let session = gateway.sign_in("first.test")?;
    let target = json!({"cluster": "busybox", "name": "busybox"});
    let form = json!({"port": "80", "secrets": "export TOKEN='a$b'", "volumes": "/data 16Mi, /logs:16Mi"});
    gateway.call(&session, "deployImage", &json!({"image": IMAGE, "form": form}))?;
    let app = gateway.call(&session, "getApp", &target)?;
    ensure!(app["volumes"]["/data"].is_string() && app["volumes"]["/logs"].is_string(), "{app}");
    assert_eq!(app["secrets"], json!(["TOKEN"]));

    for (name, form, expected) in [
        ("", json!({}), "the app busybox exists"),
        ("busybox", json!({"env": "TOKEN=visible"}), "TOKEN is a secret"),
        ("busybox", json!({"secrets": "TOKEN="}), "would be emptied"),
        ("busybox", json!({"memory": "99999999999"}), "check the memory: the size must be less than"),
        ("busybox", json!({"replicas": "99999999999"}), "replicas must be from 1 to 100"),
        ("busybox", json!({"command": "migrate && serve"}), "no shell runs the command"),
        ("other", json!({}), "needs the port"),
    ] {
        let input = json!({"image": IMAGE, "name": name, "form": form});
        let error: Value = gateway.try_call(&session, "deployImage", &input)?.json().unwrap_or_default();
        let message = string(error.get("consoleMessage").unwrap_or(&error["message"]))?;
        ensure!(message.contains(expected) && !message.contains("--"), "{input}: {error}");
    }
    fixture.cli.run(&format!("deploy {IMAGE} --no-url"))?.expect_error("pass --name busybox")?;
    fixture.cli.run(&format!("deploy {IMAGE} --volume /a,/b"))?.expect_error("give each volume separately")?;

    let text = ["/hooks, /robots.txt"];
    let paths = json!(["/hooks", "/robots.txt"]);
    let access = gateway.call(&session, "updateClusterAccess", &json!({"cluster": "busybox", "exemptPaths": text}))?;
    assert_eq!(access["exemptPaths"], paths);
    let update = json!({"name": "busybox", "spec": {"sleep": {"exemptPaths": text}}});
    assert_eq!(gateway.call(&session, "updateCluster", &update)?["cluster"]["spec"]["sleep"]["exemptPaths"], paths);
    fixture.cli.output("cluster delete busybox")?;
    fixture.gateway.env.teardown()
}

mod long {
    use super::*;

    fn run(scenario: &str, cluster: &str) -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG, "--account-max-volume-size=4Gi"])?;
        run_on(scenario, &fixture.gateway, json!({"handle": "first.test"}))?;
        fixture.cli.output(&format!("cluster delete {cluster}"))?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn edits_collect_and_build_on_a_pending_release() -> Result<()> {
        run("app-edits", "busybox")
    }

    #[test]
    fn a_rollback_restores_a_secret_a_volume_and_the_url() -> Result<()> {
        run("app-rollback", "busybox")
    }

    #[test]
    fn volumes_are_expanded_and_outlast_their_app() -> Result<()> {
        run("app-volumes", "db")
    }

    #[test]
    fn the_page_shows_a_crash_a_failure_a_sleep_and_a_stop() -> Result<()> {
        run("app-states", "busybox")
    }
}
