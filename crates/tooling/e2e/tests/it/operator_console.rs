//! The operator's way into the console of a server without flags: `console`, its link, and the session on loopback.

use crate::console::run_on;
use anyhow::{Context, Result, ensure};
use atproto::Url;
use atproto::http::{Request, Response};
use e2e::gateway::{Credential, GatewayEnv, cookie, outcome, output, send, string, xrpc_request};
use e2e::ingress::Site;
use e2e::{Cli, IMAGE, Mode, TestEnv};
use gateway_protocol::tokens::session_key_in;
use http::{HeaderName, header};
use serde_json::json;
use std::process::Command;

const KEY_HEADER: HeaderName = HeaderName::from_static("socialweb-session-key");

fn start(mode: Mode) -> Result<GatewayEnv> {
    GatewayEnv::connect(TestEnv::with_mode(mode, &[])?)
}

/// Runs `console`, and returns the link.
pub(crate) fn sign_in_link(env: &TestEnv) -> Result<Url> {
    Ok(env.run(&["console"])?.trim().parse()?)
}

/// Posts the secret of a link, as the console does after the click.
pub(crate) fn redeem(gateway: &GatewayEnv, link: &Url) -> Result<Response> {
    let secret = link.fragment().and_then(|fragment| fragment.strip_prefix("sign-in="));
    gateway.request_sign_in(&json!({"link": secret.context("the link has no secret")?}))
}

/// Deploys a web server into the cluster `name`, and returns its URL.
fn deploy(env: &TestEnv, name: &str, flags: &[&str], prelude: &str) -> Result<String> {
    let script =
        format!("{prelude} mkdir -p /www; echo the page of {name} > /www/index.html; echo up; httpd -f -p 80 -h /www");
    let mut command = Command::new(env.program());
    command.args(["deploy", IMAGE, "--from=registry", "--port=80", "--name", name]).args(flags);
    command.arg("--state").arg(env.directory().join("state")).args(["--", "sh", "-c", &script]);
    Ok(Cli::run_command(&mut command)?.ok()?.trim().to_owned())
}

fn run_first_scenario(mode: Mode) -> Result<()> {
    let gateway = start(mode)?;
    run_on("first-run", &gateway, json!({"signInLink": sign_in_link(&gateway.env)?}))?;
    gateway.env.run(&["cluster", "delete", "web"])?;
    gateway.env.teardown()
}

#[test]
fn the_operator_signs_in_deploys_an_image_opens_its_url_and_reads_its_log() -> Result<()> {
    run_first_scenario(Mode::InProcess)
}

#[test]
fn a_link_works_once_and_its_session_only_at_the_origin_until_a_restart() -> Result<()> {
    let gateway = start(Mode::InProcess)?;
    let state = gateway.env.directory().join("state");
    let printed = Cli::run_command(Command::new(gateway.env.program()).arg("console").arg("--state").arg(&state))?;
    let console_port = gateway.url.port().context("the gateway has no port")?;
    let apps_port = std::fs::read_to_string(state.join("ingress-port"))?.trim().to_owned();
    let forwards = format!("ssh -N -L {console_port}:127.0.0.1:{console_port} -L {apps_port}:127.0.0.1:{apps_port} ");
    ensure!(printed.errors.contains(&forwards) && printed.errors.contains("10 minutes"), "{printed:?}");
    let link: Url = printed.ok()?.strip_suffix('\n').context("the link is not a line")?.parse()?;

    let signed_in = redeem(&gateway, &link)?;
    assert_eq!(outcome(&redeem(&gateway, &link)?), "404 LoginNotFound");
    let cookie_alone = cookie(&signed_in)?;
    let next_url = string(&output(&signed_in)?["url"])?;
    let key = session_key_in(&next_url).context("the sign-in has returned no session key")?;
    let call = |method: &str, key: &str| {
        let (nsid, request) = xrpc_request(&gateway.url, method, &json!({}))?;
        anyhow::Ok(gateway.authenticate(request, &cookie_alone, &nsid).header(KEY_HEADER, key))
    };
    let session = output(&send(call("getSession", key)?)?)?;
    assert_eq!(session["name"], "operator");
    assert_eq!(outcome(&send(call("createConsoleLink", key)?)?), "403 Forbidden");

    // Another user of the host reaches the port, and can have the cookie.
    for credential in [&Credential::Anonymous, &cookie_alone] {
        for method in ["getSession", "createConsoleLink"] {
            assert_eq!(gateway.outcome(credential, method, &json!({}))?, "401 Unauthorized", "{method}");
        }
    }
    assert_eq!(outcome(&send(call("getSession", &key[1..])?)?), "401 Unauthorized");
    let rebound_host = format!("rebound.test:{console_port}");
    for request in [call("getSession", key)?, Request::get(gateway.url.clone())] {
        assert_eq!(outcome(&send(request.header(header::HOST, &rebound_host))?), "421 InvalidHost");
    }

    let login = gateway.call(&Credential::Anonymous, "startDeviceLogin", &json!({}))?;
    let (nsid, approval) = xrpc_request(&gateway.url, "approveDeviceLogin", &login)?;
    let approval = gateway.authenticate(approval, &cookie_alone, &nsid);
    output(&send(approval.header(KEY_HEADER, key))?)?;
    let laptop =
        Credential::Bearer(string(&gateway.call(&Credential::Anonymous, "pollDeviceLogin", &login)?["token"])?);
    assert_eq!(gateway.outcome(&laptop, "createConsoleLink", &json!({}))?, "403 Forbidden");

    gateway.env.stop()?;
    gateway.env.start()?;
    assert_eq!(outcome(&send(call("getSession", key)?)?), "401 Unauthorized");
    assert_eq!(gateway.call(&laptop, "getSession", &json!({}))?["did"], session["did"]);
    gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn the_operator_deploys_an_image_to_a_vm_opens_its_url_and_reads_its_log() -> Result<()> {
        run_first_scenario(Mode::Vms)
    }

    #[test]
    fn other_ports_pages_and_names_get_nothing_and_the_operator_opens_a_private_site() -> Result<()> {
        let gateway = start(Mode::InProcess)?;
        let input = json!({
            "publicSite": deploy(&gateway.env, "blog", &[], "")?,
            "privateSite": deploy(&gateway.env, "notes", &["--access=private"], "")?,
            "signInLink": sign_in_link(&gateway.env)?,
        });
        run_on("loopback", &gateway, input)?;
        gateway.env.discard()
    }

    #[test]
    fn a_visitor_does_not_wait_for_an_app_that_crashes_at_its_wake() -> Result<()> {
        let env = TestEnv::simulated(&["--wake-timeout=1h"])?;
        deploy(&env, "shop", &["--volume=/data"], "cat /data/used && exit 3; touch /data/used;")?;
        env.run(&["cluster", "sleep", "shop"])?;
        let site = Site::of_cluster(&env.root_kubectl().get("cluster/shop")?)?;
        site.expect("/", 503, &format!("{}: This site failed to start.", site.host))?;
        let description = env.run(&["cluster", "get", "shop"])?;
        ensure!(description.contains("a container keeps crashing"), "{description}");
        env.discard()
    }
}
