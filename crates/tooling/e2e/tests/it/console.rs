//! The web console in headless Chromium. The scenarios and their assertions are in `tests/interop/console`.
//!
//! The *gateway* is the HTTP server that serves the console. Users sign in with OAuth at a *PDS*, an AT Protocol
//! account server. The *local* PDS is this project's implementation, and the *reference* PDS is the official one.

use crate::copies::restores::{BackupDirectory, backup_command};
use crate::remote_cli::Fixture;
use anyhow::Result;
use e2e::Mode;
use e2e::gateway::{GatewayEnv, PASSWORD, User, local_network};
use e2e::interop::{ReferenceNetwork, run_script};
use serde_json::{Value, json};

const HANDLE: &str = "account1.test";
const FLAGS: &[&str] = &["--allow-anyone", "--account-max-clusters=1", e2e::ingress::LISTEN_FLAG];

/// Runs a scenario, which saves its screenshots in `target/tmp/console`. `fields` extend and override its input.
pub(crate) fn run_on(scenario: &str, gateway: &GatewayEnv, fields: Value) -> Result<()> {
    let pds = fields["pds"].as_str().unwrap_or("local");
    let mut input = json!({
        "origin": atproto::http::origin(&gateway.url),
        "pds": pds,
        "handle": HANDLE,
        "password": PASSWORD,
        "kubectl": gateway.env.root_kubectl().program(),
        "directory": gateway.env.directory(),
        "backupCommand": backup_command(&gateway.env)?,
        "screenshots": format!("{}/console/{pds}-{scenario}", env!("CARGO_TARGET_TMPDIR")),
    });
    for (name, value) in fields.as_object().into_iter().flatten() {
        input[name] = value.clone();
    }
    run_script(&format!("console/{scenario}.ts"), &input).map(drop)
}

fn run_scenario(scenario: &str, gateway: GatewayEnv, pds: &str, password: &str) -> Result<()> {
    run_on(scenario, &gateway, json!({"pds": pds, "password": password}))?;
    gateway.env.wait_for_no_machines()?;
    gateway.env.teardown()
}

/// The owner deploys `shop:1`, and the scenario runs as a member. A simulated node runs only a Pod's own command, so its
/// site cannot show the image's version.
fn run_team_scenario(mode: Mode) -> Result<()> {
    let fixture = Fixture::with_mode(mode, &[e2e::ingress::LISTEN_FLAG])?;
    let cli = &fixture.cli;
    let script = |version: &str| {
        format!(
            "mkdir -p /www; echo {version} $GREETING > /www/index.html; echo started $GREETING; httpd -f -p 80 -h /www"
        )
    };
    for tag in [1, 2] {
        let config = json!({"Cmd": ["sh", "-c", script(&format!("v{tag}"))], "StopSignal": "SIGKILL"});
        e2e::archive_with_config(cli.home(), &config)?;
        cli.output(&format!("registry push web.tar shop:{tag}"))?;
    }
    let mut deploy = cli.command("deploy shop:1 --from registry --port 80 --short-name shop --env GREETING=hello");
    if mode != Mode::Vms {
        deploy.args(["--", "sh", "-c", &script("")]);
    }
    e2e::Cli::run_command(&mut deploy)?.ok()?;
    fixture.user("second.test")?;
    let input = json!({"owner": "first.test", "handle": "second.test", "showsVersion": mode == Mode::Vms});
    run_on("team", &fixture.gateway, input)?;
    cli.output("cluster delete shop")?;
    fixture.gateway.env.teardown()
}

fn run_on_local_network(mode: Mode, scenario: &str) -> Result<()> {
    let network = local_network()?;
    User::create(&network, HANDLE)?;
    run_scenario(scenario, GatewayEnv::with_mode(mode, &network, FLAGS)?, "local", PASSWORD)
}

#[test]
fn a_user_manages_the_versions_of_a_secret() -> Result<()> {
    let network = local_network()?;
    User::create(&network, HANDLE)?;
    run_scenario("secrets", GatewayEnv::simulated(&network, &["--allow-anyone"])?, "local", PASSWORD)
}

mod extended {
    use super::*;

    #[test]
    fn a_member_sees_the_version_of_a_new_tag_served() -> Result<()> {
        run_team_scenario(Mode::Vms)
    }

    #[test]
    fn the_console_stays_responsive_with_5000_pods() -> Result<()> {
        run_on_local_network(Mode::Vms, "many-pods")
    }

    /// `cargo xtask screenshots` copies this test's screenshots into the manual.
    #[test]
    fn a_shop_runs_on_local_and_rented_nodes() -> Result<()> {
        let artifacts = e2e::Artifacts::from_environment()?;
        let cli = e2e::Cli::new(artifacts.clone())?;
        let environment = cli.json("dev up -- --max-local-nodes=1")?;
        cli.output("dev login")?;
        let input = json!({
            "origin": environment["gateway"],
            "pds": "local",
            "handle": "first.test",
            "password": environment["password"],
            "program": artifacts.program,
            "image": artifacts.image,
            "directory": cli.home(),
            "screenshots": format!("{}/console/shop", env!("CARGO_TARGET_TMPDIR")),
            "scale": 2,
        });
        run_script("console/shop.ts", &input)?;
        cli.teardown()
    }
}

mod long {
    use super::*;

    #[test]
    fn a_user_of_the_reference_pds_runs_a_pod_and_revokes_the_kubeconfig() -> Result<()> {
        let network = ReferenceNetwork::start(&[HANDLE])?;
        let gateway = GatewayEnv::start(Mode::InProcess, &network.plc_url, &network.pds_url, FLAGS)?;
        run_scenario("run-pod", gateway, "reference", ReferenceNetwork::PASSWORD)
    }

    #[test]
    fn a_user_applies_manifests_and_manages_a_cluster() -> Result<()> {
        run_on_local_network(Mode::InProcess, "manage-cluster")
    }

    #[test]
    fn a_user_forks_exports_imports_and_restores_a_cluster() -> Result<()> {
        let (network, backups) = (local_network()?, BackupDirectory::new()?);
        User::create(&network, HANDLE)?;
        let flags = ["--allow-anyone", e2e::ingress::LISTEN_FLAG, &backups.flag(), "--backup-continuous"];
        let gateway = GatewayEnv::simulated(&network, &flags)?;
        run_scenario("copy-cluster", gateway, "local", PASSWORD)
    }

    #[test]
    fn a_user_sees_the_address_of_an_ingress_and_wakes_the_cluster() -> Result<()> {
        run_on_local_network(Mode::InProcess, "sleep")
    }

    #[test]
    fn sessions_reject_cross_site_requests_and_end_at_sign_out() -> Result<()> {
        run_on_local_network(Mode::InProcess, "sessions")
    }

    #[test]
    fn pages_work_with_the_keyboard_in_dark_mode_and_at_phone_width() -> Result<()> {
        run_on_local_network(Mode::InProcess, "accessibility")
    }

    #[test]
    fn a_new_account_deploys_an_image_operates_it_and_rolls_back() -> Result<()> {
        run_on_local_network(Mode::Vms, "deploy-app")
    }

    #[test]
    fn a_user_opens_a_project_and_deploys_an_app_without_a_url() -> Result<()> {
        run_on_local_network(Mode::InProcess, "project")
    }

    #[test]
    fn objects_of_any_kind_open_and_edits_merge_or_conflict() -> Result<()> {
        run_on_local_network(Mode::InProcess, "objects")
    }

    #[test]
    fn an_operator_manages_a_registry_token_and_another_account() -> Result<()> {
        let network = local_network()?;
        User::create(&network, HANDLE)?;
        User::create(&network, "tenant.test")?;
        let flags = ["--allow-anyone", "--operator-account", HANDLE];
        run_scenario("operator", GatewayEnv::simulated(&network, &flags)?, "local", PASSWORD)
    }

    #[test]
    fn a_rollout_fails_until_its_url_answers() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[e2e::ingress::LISTEN_FLAG])?;
        fixture.cli.output(&format!("deploy {} --name shop --port 80 -- httpd -f", e2e::IMAGE))?;
        let kubectl = fixture.cli.kubectl("kubeconfig", "shop")?;
        let patch = |target: &str| json!({"spec": {"ports": [{"port": 80, "targetPort": target}]}}).to_string();
        kubectl.run_ok(&["patch", "service/shop", "-p", &patch("unmatched")])?;
        let repair = json!(["--kubeconfig", kubectl.kubeconfig(), "patch", "service/shop", "-p", patch("http")]);
        run_on("failing-url", &fixture.gateway, json!({"handle": "first.test", "repair": repair}))?;
        fixture.cli.output("cluster delete shop")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn a_member_changes_a_variable_and_a_tag_and_rolls_back() -> Result<()> {
        run_team_scenario(Mode::InProcess)
    }
}
