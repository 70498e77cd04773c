//! The operator's way into the console of a server without flags: `console`, its link, and the session on loopback.

use crate::console::run_on;
use anyhow::{Context, Result, ensure};
use atproto::Url;
use atproto::http::{Request, Response, origin};
use e2e::gateway::{
    Credential, GatewayEnv, block_on, cookie, http_client, outcome, output, send, string, xrpc_request,
};
use e2e::ingress::Site;
use e2e::{Artifacts, Cli, IMAGE, Mode, TestEnv};
use gateway_protocol::tokens::session_key_in;
use http::{HeaderMap, HeaderName, Uri, header};
use parking_lot::Mutex;
use serde_json::json;
use std::net::{Ipv6Addr, TcpListener};
use std::process::Command;
use std::sync::Arc;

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
    // A browser tries IPv6 first for the names of the console and the apps.
    for port in [console_port, apps_port.parse()?] {
        ensure!(TcpListener::bind((Ipv6Addr::LOCALHOST, port)).is_err(), "the port {port} is free on IPv6");
    }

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

    let unused_link = sign_in_link(&gateway.env)?;
    let page = Request::get(link.join("/")?);
    assert_eq!(outcome(&send(page.clone())?), "200");
    gateway.env.stop()?;
    gateway.env.start()?;
    let new_link = sign_in_link(&gateway.env)?;
    assert_ne!(new_link.origin(), link.origin());
    // A reload reaches the new name through the public URL. The earlier name gets nothing else, even for a valid link.
    let navigate = |request: Request| send(request.header(HeaderName::from_static("sec-fetch-mode"), "navigate"));
    assert_eq!(navigate(page.clone())?.header("location"), Some(gateway.url.as_str()));
    assert_eq!(navigate(Request::get(gateway.url.clone()))?.header("location"), Some(new_link.join("/")?.as_str()));
    let secret = new_link.fragment().and_then(|fragment| fragment.strip_prefix("sign-in="));
    let sign_in = Request::post(link.join("/oauth/login")?, "application/json", json!({"link": secret}).to_string());
    let (nsid, get_session) = xrpc_request(&link.join("/")?, "getSession", &json!({}))?;
    let get_session = gateway.authenticate(get_session, &laptop, &nsid);
    let new_name = new_link.host_str().context("the link has no host")?;
    for response in [send(page)?, send(sign_in)?, send(get_session.clone())?, navigate(get_session)?] {
        assert_eq!(outcome(&response), "421 InvalidHost");
        let text = format!("{:?} {}", response.headers, String::from_utf8_lossy(&response.body));
        ensure!(text.contains("the server has restarted") && !text.contains(new_name), "{text}");
    }
    assert_eq!(outcome(&redeem(&gateway, &unused_link)?), "404 LoginNotFound");
    assert_eq!(outcome(&send(call("getSession", key)?)?), "401 Unauthorized");
    assert_eq!(gateway.call(&laptop, "getSession", &json!({}))?["did"], session["did"]);
    gateway.env.teardown()
}

/// The listener has the server's former port, and relays every request to its present one.
#[test]
#[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
fn a_client_sends_its_token_only_to_the_gateway() -> Result<()> {
    let gateway = start(Mode::InProcess)?;
    let token = gateway.env.run(&["token", "create", "ci", "--cluster", "web"])?;
    let received = Arc::<Mutex<Vec<String>>>::default();
    let recorded = received.clone();
    let gateway_url = gateway.url.clone();
    let relay = axum::Router::new().fallback(move |uri: Uri, headers: HeaderMap| async move {
        recorded.lock().push(format!("{uri} {:?}", headers.get(header::AUTHORIZATION)));
        let request = Request::get(gateway_url.join(&uri.to_string()).expect("the path is valid"));
        let response = http_client().send(request).await.expect("the gateway responds");
        (response.status, response.headers, response.body)
    });
    let listener = block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
    let relay_url = format!("http://{}", listener.local_addr()?);
    block_on(async {
        runtime::spawn(axum::serve(listener, relay).into_future());
    });

    let cli = Cli::new(Artifacts::from_environment()?)?;
    let run = |line: &str, url: &str| {
        cli.run_with_env(line, &[("SOCIALWEB_GATEWAY", url), ("SOCIALWEB_TOKEN", token.trim())])
    };
    run("app list", &origin(&gateway.url).replace("127.0.0.1", "localhost"))?.ok()?;
    for line in ["app list", "cluster export web web.cluster"] {
        run(line, &relay_url)?.expect_error("another program listens")?;
    }
    let requests = received.lock().clone();
    ensure!(requests.iter().all(|line| line.starts_with("/token-proof?") && line.ends_with(" None")), "{requests:?}");
    gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn doctor_fails_while_the_console_and_the_apps_are_not_on_their_ports() -> Result<()> {
        let env = TestEnv::with_mode(Mode::InProcess, &[])?;
        let state = env.directory().join("state");
        let read_port = |file: &str| anyhow::Ok(std::fs::read_to_string(state.join(file))?.trim().parse::<u16>()?);
        let ports = [read_port("gateway-port")?, read_port("ingress-port")?];
        let last_url = deploy(&env, "web", &[], "")?;
        env.stop()?;
        let _taken = [TcpListener::bind(("127.0.0.1", ports[0]))?, TcpListener::bind(("127.0.0.1", ports[1]))?];
        env.start()?;
        let apps = env.run(&["app", "list"])?;
        ensure!(apps.contains("http://") && !apps.contains(&last_url), "{apps}");
        assert_ne!(sign_in_link(&env)?.port(), Some(ports[0]));
        assert_eq!([read_port("gateway-port")?, read_port("ingress-port")?], ports);
        let report = Cli::run_command(Command::new(env.program()).arg("doctor").arg("--state").arg(&state))?;
        assert_eq!(report.status.code(), Some(1), "{report:?}");
        for (port, flag) in ports.into_iter().zip(["--gateway-listen", "--ingress-listen"]) {
            ensure!(report.output.contains(&format!("port {port} of {flag} was not available")), "{report:?}");
        }
        env.discard()
    }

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
