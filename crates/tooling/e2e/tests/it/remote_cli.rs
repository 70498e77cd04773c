//! `login`, `logout`, `whoami`, the `cluster` commands, and the choice of their server.
//!
//! A *gateway* is a server's user-facing HTTP API. The CLI is either logged in to one, or uses it *locally*, as the
//! operator, through the socket in its state directory. `login` prints a code that the user approves in a browser.
//! Names such as `first.test` are AT Protocol user names (*handles*), and a *DID* is a user's permanent ID. An *exec
//! kubeconfig* runs the CLI as a kubectl credential plugin.

use anyhow::{Context, Result, ensure};
use atproto::http::origin;
use atproto::xrpc::{self, Call};
use atproto::{HttpClient, HttpOptions};
use atproto_server::LocalNetwork;
use e2e::gateway::{GatewayEnv, User, block_on, local_network, string};
use e2e::{Artifacts, Cli, Kubectl, Mode, Streaming, TestEnv, WAIT_TIMEOUT};
use serde_json::json;
use std::fs;

/// A gateway, and a CLI that is logged in to it as `first.test`.
pub(crate) struct Fixture {
    pub(crate) cli: Cli,
    pub(crate) gateway: GatewayEnv,
    url: String,
    pub(crate) network: LocalNetwork,
}

impl Fixture {
    fn new() -> Result<Self> {
        Self::with_flags(&[])
    }

    pub(crate) fn with_flags(flags: &[&str]) -> Result<Self> {
        Self::with_mode(Mode::ChildProcess, flags)
    }

    pub(crate) fn with_mode(mode: Mode, flags: &[&str]) -> Result<Self> {
        let network = local_network()?;
        let flags = [&["--allow-account=first.test,second.test", "--no-prepare"], flags].concat();
        let gateway = GatewayEnv::with_mode(mode, &network, &flags)?;
        Self::logged_in(Cli::new(Artifacts::from_environment()?)?, gateway, network)
    }

    pub(crate) fn logged_in(cli: Cli, gateway: GatewayEnv, network: LocalNetwork) -> Result<Self> {
        let fixture = Self { cli, url: origin(&gateway.url), gateway, network };
        let output = fixture.login("first.test", true)?;
        ensure!(output.contains("logged in to"), "{output}");
        Ok(fixture)
    }

    /// Returns a user of the network, and creates it if it is missing.
    pub(crate) fn user(&self, handle: &str) -> Result<User> {
        User::create(&self.network, handle)
    }

    /// Runs `login`, answers it from a browser session, and returns its output.
    pub(crate) fn login(&self, handle: &str, approve: bool) -> Result<String> {
        User::create(&self.network, handle)?;
        let login = self.cli.stream(&format!("login @{} --gateway {}/", handle.to_uppercase(), self.url))?;
        let input = json!({"userCode": user_code(&login)?, "approve": approve});
        self.gateway.call(&self.gateway.sign_in(handle)?, "approveDeviceLogin", &input)?;
        let (status, output) = login.wait(WAIT_TIMEOUT)?;
        ensure!(status.success() == approve, "{output}");
        Ok(output)
    }
}

fn user_code(login: &Streaming) -> Result<String> {
    let prompt = login.wait_for_output("Waiting for approval", WAIT_TIMEOUT)?;
    Ok(prompt.lines().find_map(|line| line.split_once("the code ")).context("the prompt has no code")?.1.to_owned())
}

/// Sends one request to find out whether the kubeconfig is accepted.
fn probe(kubectl: &Kubectl) -> Result<e2e::CommandOutput> {
    kubectl.run(&["get", "namespaces"])
}

#[test]
fn a_remote_cluster_reports_its_blockers_and_sleeps_on_request() -> Result<()> {
    let Fixture { cli, gateway, network: _network, .. } = Fixture::new()?;
    cli.run("cluster create app --sleep-exempt-path healthz")?.expect_error("must begin with a slash")?;
    cli.output("cluster create app --sleep-exempt-path /healthz --sleep-exempt-user-agent monitor")?;
    let kubectl = cli.kubectl("app.kubeconfig", "app")?;
    kubectl.apply(&crate::sleep::unschedulable_site())?;
    e2e::until("the Pod", WAIT_TIMEOUT, || Ok(kubectl.names(&["pods"])?.len() == 1))?;
    cli.run("cluster sleep app")?.expect_error("would lose the data in volume tmp")?;
    let warning = cli.run("cluster update app --sleep-after 1h")?.errors;
    ensure!(warning.contains("Pod default/site-") && warning.contains("--sleep-discard-empty-dirs"), "{warning}");

    let updated = cli.output("cluster update app --sleep-discard-empty-dirs --reset sleep-after,sleep-exempt-path")?;
    ensure!(
        updated.ends_with(": --sleep-discard-empty-dirs=true --sleep-exempt-user-agent \"monitor\"\n"),
        "{updated}"
    );
    ensure!(cli.output("cluster sleep app")?.contains("is asleep"), "the cluster did not sleep");
    let description = cli.output("cluster get app")?;
    ensure!(description.contains("Asleep=True (Requested)") && !description.contains("SleepRefused"), "{description}");
    gateway.env.teardown()
}

#[test]
fn the_operator_needs_no_login_even_with_a_long_state_path() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    let cli = Cli::new(Artifacts::from_environment()?)?;
    // This path does not fit into the address of a socket.
    let state = cli.home().join("s".repeat(120));
    std::os::unix::fs::symlink(env.directory().join("state"), &state)?;
    let local = [("SOCIALWEB_STATE", &*state.to_string_lossy())];
    for (command, expected) in [
        ("cluster list", "no clusters"),
        ("cluster create ci --memory 1Gi --hold 5m", "is Ready"),
        ("cluster create ci", "already exists"),
        ("cluster create bad --sleep-exempt-path healthz", "must begin with a slash"),
        ("cluster get bad", "there is no cluster"),
        ("cluster update ci --cpus 2 --reset memory", "--hold 300s --cpus 2\n"),
        ("cluster stop ci", "is stopped"),
        ("cluster list", "Stopped"),
        ("cluster start ci", "is Ready"),
        ("cluster kubeconfig ci --lifetime 7d", "admin@ci"),
        ("cluster list-kubeconfigs ci", "Valid"),
        ("whoami", "name:         operator"),
        ("whoami", "clusters:     1\n"),
        ("member list", "no members"),
        ("token create ci --cluster ci", "shown only once"),
        ("token list", "operator"),
        ("webhook get", "no webhook"),
        ("cluster delete ci", "is deleted"),
        ("cluster start ci", "there is no cluster"),
    ] {
        let result = cli.run_with_env(command, &local)?;
        ensure!(result.output.contains(expected) || result.errors.contains(expected), "{command}: {result:?}");
    }
    ensure!(!cli.home().join("config").exists(), "a login was saved");
    fs::remove_file(env.directory().join("state/gateway.sock"))?;
    cli.run_with_env("cluster list", &local)?.expect_error("If it is of an older release, restart it")?;
    env.teardown()
}

#[test]
fn a_login_does_not_redirect_local_commands_and_an_ambiguous_delete_fails() -> Result<()> {
    let fixture = Fixture::new()?;
    let Fixture { cli, gateway, url, .. } = &fixture;
    cli.output("cluster create ci")?;
    // From here on, the user also has a local server.
    fs::create_dir(cli.home().join("state"))?;
    std::os::unix::fs::symlink(gateway.env.directory().join("state"), cli.state())?;
    cli.output("cluster create ci")?;
    cli.output("cluster create only-local")?;
    let kubectl = cli.kubectl("exec", "only-local --exec")?;
    probe(&kubectl)?.ok()?;
    let records = cli.json("cluster list-kubeconfigs only-local --local")?;
    ensure!(records[1].is_null(), "the certificate was not cached: {records}");
    cli.output(&format!("cluster revoke-kubeconfig only-local {} --local", string(&records[0]["serial"])?))?;
    probe(&kubectl)?.ok()?;
    cli.run("token create ci --cluster ci")?.expect_error("pass --local or --gateway")?;

    let variables = [("SOCIALWEB_GATEWAY", url.as_str()), ("SOCIALWEB_STATE", "state/socialweb-computer")];
    for (flag, is_local) in [("", false), ("--local", true), ("--state state/socialweb-computer", true)] {
        let list = cli.run_with_env(&format!("cluster list {flag}"), &variables[..1])?.ok()?;
        ensure!(list.contains("only-local") == is_local, "{flag}: {list}");
    }
    cli.run_with_env("cluster delete ci", &variables)?.expect_error("are both set")?;
    cli.run(&format!("cluster --local delete ci --gateway {url}"))?.expect_error("cannot be used with")?;
    cli.run(&format!("cluster delete ci --state . --gateway {url}"))?.expect_error("cannot be used with")?;
    cli.run("cluster delete ci")?.expect_error("pass --local or --gateway")?;
    cli.run("cluster stop ci")?.expect_error("pass --local or --gateway")?;
    cli.output("cluster delete only-local")?;
    cli.output("cluster delete ci --local")?;
    ensure!(cli.json("cluster list")? == json!([]));
    cli.output(&format!("cluster get ci --gateway {url}"))?;

    cli.output("cluster create only-local")?;
    gateway.env.run(&["admin", "account", "suspend", "first.test"])?;
    cli.run("cluster delete only-local")?.expect_error("cannot check whether")?;
    fixture.gateway.env.teardown()
}

#[test]
fn errors_name_the_cause_and_change_nothing() -> Result<()> {
    let fixture = Fixture::new()?;
    let Fixture { cli, gateway, url, network } = &fixture;
    User::create(network, "unlisted.test")?;
    fs::write(cli.home().join("notes"), "not a certificate")?;
    for (command, expected) in [
        ("login first.test", "pass --gateway"),
        (&format!("login first.test --gateway {}", url.replace("http://", "")), "start the URL with http://"),
        ("login first --gateway URL", "handle"),
        ("login first.test --gateway URL/console", "without a path"),
        ("login first.test --gateway URL --certificate-authority notes", "must contain PEM"),
        ("login second.test --gateway URL", "already logged in"),
        ("login unlisted.test --gateway URL --config other", "is not allowed"),
        (&format!("cluster list --gateway {}", network.pds_url()), "not logged in to"),
        ("cluster create a&name=b", "a cluster name must have"),
        ("cluster kubeconfig typo", "there is no cluster"),
        ("cluster kubeconfig typo --lifetime 0", "from 1m to 24h"),
    ] {
        cli.run(&command.replace("URL", url))?.expect_error(expected)?;
    }
    cli.output(&format!("login first.test --gateway {url}"))?;
    ensure!(cli.json("cluster list")? == json!([]));

    gateway.call(&gateway.sign_in("first.test")?, "revokeIdentity", &json!({}))?;
    cli.run("whoami")?.expect_error("socialweb-computer login first.test")?;
    ensure!(fixture.login("first.test", false)?.contains("declined"));
    cli.output("logout")?;
    fixture.gateway.env.teardown()
}

#[test]
fn a_private_ca_is_required_and_saved_with_the_login() -> Result<()> {
    let (network, cli) = (local_network()?, Cli::new(Artifacts::from_environment()?)?);
    let user = User::create(&network, "first.test")?;
    let tls = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    fs::write(cli.home().join("cert.pem"), tls.cert.pem())?;
    fs::write(cli.home().join("key.pem"), tls.signing_key.serialize_pem())?;
    // The public URL must contain the port before the server starts.
    let port = test_support::reserve_ports(1);
    let (url, audience) = (format!("https://localhost:{port}"), "did:web:gateway.test");
    let flags = [
        "--no-prepare",
        "--allow-anyone",
        "--atproto-allow-network=127.0.0.1/32",
        &format!("--gateway-listen=127.0.0.1:{port}"),
        &format!("--gateway-audience={audience}"),
        &format!("--public-url={url}"),
        &format!("--public-api-url={url}"),
        &format!("--gateway-tls-cert={}/cert.pem", cli.home().display()),
        &format!("--gateway-tls-key={}/key.pem", cli.home().display()),
        &format!("--plc-url={}", network.plc_url()),
        &format!("--handle-resolver={}", network.pds_url()),
    ];
    let env = TestEnv::new(Artifacts::from_environment()?, &flags)?;

    let command = format!("login first.test --gateway localhost:{port}");
    cli.run(&command)?.expect_error("--certificate-authority")?;
    let login = cli.stream(&format!("{command} --certificate-authority cert.pem"))?;
    let method = "computer.socialweb.gateway.approveDeviceLogin";
    let http = HttpClient::new(HttpOptions { extra_roots: vec![tls.cert.der().clone()], ..HttpOptions::loopback() });
    let approver = xrpc::Client::new(http, url.parse()?)
        .with_bearer(block_on(network.service_token(&user.did, audience, method))?);
    block_on(approver.call_bytes(&Call::procedure(method).json(&json!({"userCode": user_code(&login)?}))))?;
    ensure!(login.wait(WAIT_TIMEOUT)?.0.success());
    fs::remove_file(cli.home().join("cert.pem"))?;
    ensure!(cli.json("whoami")?["gateway"] == url);
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_remote_cluster_sleeps_and_wakes() -> Result<()> {
        let Fixture { cli, gateway, network: _network, .. } = Fixture::new()?;
        cli.run("cluster create app --sleep-after 0")?.expect_error("must be from 1 to")?;
        cli.output("cluster create app --sleep-after 1s")?;
        // No node is large enough for this Pod, so the test needs no VM.
        let manifest =
            crate::ingress::SITE_MANIFEST.replace("env:", "resources: {requests: {cpu: 99}}\n          env:");
        cli.kubectl("app.kubeconfig", "app")?.apply(&manifest)?;
        e2e::until("sleep", WAIT_TIMEOUT, || Ok(cli.output("cluster list")?.contains("Asleep")))?;
        cli.output("cluster update app --sleep-after 1h")?;
        cli.run("cluster wake app")?.expect_error("could not wake: waiting for Deployment default/site")?;
        cli.output("cluster update app --reset sleep-after")?;
        ensure!(cli.output("cluster wake app")?.contains("is awake"), "disabling sleep did not end it");
        gateway.env.teardown()
    }

    #[test]
    fn an_exec_kubeconfig_caches_and_renews_its_certificate_until_logout() -> Result<()> {
        let fixture = Fixture::new()?;
        let cli = &fixture.cli;
        cli.output("cluster create ci")?;
        let kubectl = cli.kubectl("exec", "ci --exec")?;
        ensure!(!fs::read_to_string(kubectl.kubeconfig())?.contains("client-key"));
        ensure!(kubectl.output(&["auth", "whoami"])?.contains(&string(&cli.json("whoami")?["did"])?));
        probe(&kubectl)?.ok()?;
        let records = cli.json("cluster list-kubeconfigs ci")?;
        ensure!(records[1].is_null(), "the certificate was not cached: {records}");

        cli.output(&format!("cluster revoke-kubeconfig ci {}", string(&records[0]["serial"])?.to_uppercase()))?;
        probe(&kubectl)?.ok()?;
        let table = cli.output("cluster list-kubeconfigs ci")?;
        ensure!(table.contains("Revoked") && table.contains("Valid") && table.lines().count() == 3, "{table}");
        cli.output("cluster delete ci")?;
        probe(&kubectl)?.expect_error("there is no cluster")?;
        cli.output("cluster create ci")?;
        probe(&kubectl)?.ok()?;

        let permanent = cli.kubectl("permanent", "ci --no-expiry")?;
        probe(&permanent)?.ok()?;
        ensure!(cli.json("logout")?["revokedKubeconfigs"] == 2);
        ensure!(fs::read_dir(cli.home().join("config/socialweb-computer/logins"))?.count() == 0);
        probe(&permanent)?.expect_error("You must be logged in")?;
        probe(&kubectl)?.expect_error("not logged in to")?;
        fixture.login("second.test", true)?;
        probe(&kubectl)?.expect_error("logged in as second.test")?;
        cli.output("logout")?;
        fixture.login("first.test", true)?;
        probe(&kubectl)?.ok()?;

        // The owner of a lost device ends its session from a browser, which keeps its own access.
        let browser = fixture.gateway.sign_in("first.test")?;
        let (downloaded, _) = fixture.gateway.cluster(&browser, "ci")?;
        ensure!(fixture.gateway.call(&browser, "deleteOtherSessions", &json!({}))?["revokedKubeconfigs"] == 1);
        probe(&kubectl)?.expect_error("the session has ended")?;
        probe(&downloaded)?.ok()?;
        fixture.gateway.call(&browser, "getSession", &json!({}))?;
        fixture.gateway.env.teardown()
    }
}
