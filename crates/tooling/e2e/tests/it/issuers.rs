//! Sign-in through OpenID Connect issuers and GitHub, and invitation links.

mod access;
mod browser;
mod invitations;
pub(crate) mod mock;
mod protocol;

use anyhow::{Context, Result, ensure};
use atproto::Url;
use atproto::http::{Request, Response, origin};
use atproto_server::LocalNetwork;
use e2e::gateway::{Credential, GatewayEnv, cookie, local_network, output, send, string, xrpc_request};
use e2e::{Artifacts, Cli, WAIT_TIMEOUT};
use mock::{Issuer, OUTSIDER, Product};
use serde_json::{Value, json};
use tempfile::TempDir;

/// The file of `--issuers-file`, beside the client's secret.
pub(crate) struct IssuersFile(TempDir);

impl IssuersFile {
    pub(crate) fn new(text: &str) -> Result<Self> {
        let file = Self(tempfile::tempdir()?);
        std::fs::write(file.0.path().join("secret"), format!("{}\n", mock::CLIENT_SECRET))?;
        std::fs::write(file.0.path().join("wrong-secret"), "wrong")?;
        file.write(text)?;
        Ok(file)
    }

    fn write(&self, text: &str) -> Result<()> {
        Ok(std::fs::write(self.0.path().join("issuers.toml"), text)?)
    }

    pub(crate) fn flag(&self) -> String {
        format!("--issuers-file={}", self.0.path().join("issuers.toml").display())
    }
}

struct Fixture {
    gateway: GatewayEnv,
    network: LocalNetwork,
    file: IssuersFile,
}

impl Fixture {
    fn start(issuers: &str, flags: &[&str]) -> Result<Self> {
        let network = local_network()?;
        let file = IssuersFile::new(issuers)?;
        let file_flag = file.flag();
        let gateway =
            GatewayEnv::simulated(&network, &[&[file_flag.as_str(), "--gateway-rate-limit=10000"], flags].concat())?;
        Ok(Self { gateway, network, file })
    }

    fn restart_with(&self, issuers: &str) -> Result<()> {
        self.gateway.env.stop()?;
        self.file.write(issuers)?;
        self.gateway.env.start()
    }
}

pub(crate) fn location(response: &Response) -> Result<String> {
    Ok(response.header("location").with_context(|| format!("{} is not a redirect", response.status))?.to_owned())
}

/// Starts a sign-in and approves it at the issuer. Returns the browser's cookie and the unvisited callback URL.
pub(crate) fn authorize(gateway: &GatewayEnv, input: &Value, login: &str) -> Result<(Credential, Url)> {
    let response = gateway.request_sign_in(input)?;
    let mut url: Url = string(&output(&response)?["url"])?.parse()?;
    url.query_pairs_mut().append_pair("login", login);
    Ok((cookie(&response)?, location(&send(Request::get(url))?)?.parse()?))
}

/// Visits a callback, and returns the response that leads away from it.
fn follow(gateway: &GatewayEnv, browser: &Credential, callback: &Url) -> Result<Response> {
    let response = gateway.get(browser, callback.as_str())?;
    let next = location(&response)?;
    if next.contains("/oauth/callback/") { gateway.get(browser, &next) } else { Ok(response) }
}

fn try_sign_in(gateway: &GatewayEnv, issuer: &str, login: &str) -> Result<Response> {
    let (browser, callback) = authorize(gateway, &json!({"issuer": issuer}), login)?;
    follow(gateway, &browser, &callback)
}

pub(crate) fn sign_in(gateway: &GatewayEnv, issuer: &str, login: &str) -> Result<Credential> {
    cookie(&try_sign_in(gateway, issuer, login)?).with_context(|| format!("{login} cannot sign in at {issuer}"))
}

/// Checks that a sign-in has failed, and that the console's message or else the error code contains `expected`.
fn expect_refusal(gateway: &GatewayEnv, response: &Response, expected: &str) -> Result<()> {
    let location = location(response)?;
    ensure!(response.header("set-cookie").is_none(), "expected {expected:?}, but the sign-in succeeded");
    let code = location.strip_prefix("/?error=").with_context(|| format!("no error in {location}"))?;
    let description = gateway.call(&Credential::Anonymous, "describeSignIn", &json!({"error": code}))?;
    let message = description["errorMessage"].as_str().unwrap_or(code);
    ensure!(message.contains(expected), "expected {expected:?} in: {message}");
    Ok(())
}

pub(crate) fn did_of(gateway: &GatewayEnv, session: &Credential) -> Result<String> {
    string(&gateway.call(session, "getSession", &json!({}))?["did"])
}

/// Accepts the invitation with the link `url`, as the console does.
pub(crate) fn accept(gateway: &GatewayEnv, session: &Credential, owner: &str, url: &Value) -> Result<Response> {
    let link = string(url)?;
    let (_, secret) = link.split_once("/#/invitations/").context("the link has no secret")?;
    let (nsid, _) = xrpc_request(&gateway.url, "acceptInvitation", &json!({}))?;
    let target = gateway.url.join(&format!("/xrpc/{nsid}?account={owner}"))?;
    let request = Request::post(target, "application/json", json!({"invitation": secret}).to_string());
    send(gateway.authenticate(request, session, &nsid))
}

/// Runs `login` without a handle, and approves it in a browser's session.
fn log_in(gateway: &GatewayEnv, session: &Credential) -> Result<(Cli, String)> {
    let cli = Cli::client(Artifacts::from_environment()?)?;
    let login = cli.stream(&format!("login --gateway {}", origin(&gateway.url)))?;
    let code = login.wait_for_rest_of_line("approve the code ", WAIT_TIMEOUT)?;
    gateway.call(session, "approveDeviceLogin", &json!({"userCode": code}))?;
    let (status, printed) = login.wait(WAIT_TIMEOUT)?;
    ensure!(status.success(), "{printed}");
    Ok((cli, printed))
}

#[test]
fn a_person_signs_in_through_an_issuer_and_invites_a_colleague() -> Result<()> {
    let issuer = Issuer::start(Product::Keycloak)?;
    let fixture = Fixture::start(&issuer.table("corp"), &["--allow-anyone"])?;
    let gateway = &fixture.gateway;
    expect_refusal(gateway, &try_sign_in(gateway, "corp", OUTSIDER)?, "`allow-groups`")?;
    let ann = sign_in(gateway, "corp", "ann")?;
    let ann_did = did_of(gateway, &ann)?;
    let (cli, printed) = log_in(gateway, &ann)?;
    assert!(printed.contains("as corp:ann\n"), "{printed}");
    cli.output("cluster create shop")?;
    cli.run("cluster update shop --node-provider market")?.expect_error("need an atproto account")?;

    let invitation = cli.json("member invitation create --role edit --cluster shop --return-to /#/clusters/shop")?;
    let bob = sign_in(gateway, "corp", "bob")?;
    assert_eq!(output(&accept(gateway, &bob, &ann_did, &invitation["url"])?)?["returnTo"], "/#/clusters/shop");
    assert_eq!(accept(gateway, &bob, &ann_did, &invitation["url"])?.status, 404);
    gateway.call(&bob, "getCluster", &json!({"name": "shop", "account": ann_did}))?;
    let members = cli.output("member list")?;
    assert!(members.contains("corp:bob") && members.contains(&did_of(gateway, &bob)?), "{members}");

    let accounts = gateway.env.run(&["admin", "account", "list"])?;
    assert!(accounts.contains("corp:ann") && !accounts.contains("corp:eve"), "{accounts}");
    fixture.gateway.env.teardown()
}
