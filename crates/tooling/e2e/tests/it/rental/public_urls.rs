//! Tests the *ingress relay*, which gives public URLs to servers without an inbound port: a port of a rented VM, a
//! bidder's repository, and any local server. On loopback, the URLs are subdomains of `localhost`.

use anyhow::{Context, Result, ensure};
use atproto::Url;
use atproto::http::{Request, Response};
use e2e::gateway::{send, string};
use e2e::market::{Bidder, Market};
use e2e::rental::{RentalEnv, timeout};
use e2e::{Artifacts, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

const WEB_SERVER: &str = r"#cloud-config
write_files:
- {path: /srv/index.html, content: hello from the guest}
- {path: /srv/binary, encoding: b64, content: /wD+}
- path: /etc/systemd/system/web.service
  content: |
    [Service]
    ExecStart=/bin/busybox httpd -f -p 127.0.0.1:8000 -h /srv
runcmd:
- [systemctl, start, --no-block, web.service]
";

fn get(origin: &str, path: &str) -> Result<Response> {
    send(Request::get(Url::parse(origin)?.join(path)?))
}

fn wait_for_status(origin: &str, path: &str, status: u16) -> Result<()> {
    let has_status = || Ok(get(origin, path).is_ok_and(|response| response.status == status));
    until(&format!("status {status} from {origin}{path}"), timeout(), has_status)
}

fn tunnel_url(env: &RentalEnv, tag: &str) -> Result<String> {
    let mut report = None;
    until(&format!("the URL of the tunnel {tag}"), timeout(), || {
        let vm = env.vm("site")?;
        report = vm["addresses"].as_array().into_iter().flatten().find(|report| report["tag"] == tag).cloned();
        Ok(report.is_some())
    })?;
    let report = report.context("no report")?;
    assert_eq!(report["kind"], "https");
    string(&report["address"])
}

fn bound_exposure(bidder: &Bidder, name: &str) -> Result<Value> {
    let mut exposure = Value::Null;
    until("the Exposure's address", WAIT_TIMEOUT, || {
        exposure = bidder.kubectl().get(&format!("exposure/{name}")).unwrap_or_default();
        Ok(exposure["status"]["address"].is_string())
    })?;
    Ok(exposure)
}

/// `further_checks` gets the URL of the page, before the release of the VM.
fn check_page(further_checks: fn(&RentalEnv, &str) -> Result<()>) -> Result<()> {
    let env = RentalEnv::start(&[])?;
    let invalid = json!({"name": "site", "tunnels": [{"tag": "web", "port": 80, "server": "http://relay.test"}]});
    let error = env.call("requestVm", &json!({"request": invalid, "secrets": []})).unwrap_err();
    ensure!(format!("{error:#}").contains("must use https"), "{error:#}");

    let tunnels = json!([{"tag": "web", "port": 8000}, {"tag": "closed", "port": 8001}]);
    let seconds = timeout().as_secs();
    let mut request =
        json!({"name": "site", "userData": WEB_SERVER, "tunnels": tunnels, "readyTimeoutSeconds": seconds});
    request["webrtcTunnels"] = json!([{"tag": "ssh", "port": 22}]);
    env.call("requestVm", &json!({"request": request, "secrets": [{"path": "/run/token", "value": "secret"}]}))?;
    env.wait_for_phase("site", "Ready")?;
    let (web, closed) = (tunnel_url(&env, "web")?, tunnel_url(&env, "closed")?);
    let relay = string(&env.cli().json("dev status")?["ingressRelay"])?.replace("http://", ".");
    ensure!(web.starts_with("http://did-key-") && web.ends_with(&relay) && web != closed, "{web} {closed}");
    wait_for_status(&web, "/", 200)?;
    assert_eq!(get(&web, "/?a=1&a=2")?.body, "hello from the guest");
    assert_eq!(get(&web, "/binary")?.body, [0xff, 0, 0xfe][..]);
    wait_for_status(&closed, "/", 502)?;
    let list = env.cli().output("vm list")?;
    ensure!(list.contains(&format!("web={web}")), "{list}");

    // The URL goes away with the guest agent, and returns unchanged with it.
    env.ssh("site", "systemctl stop socialweb-guest-agent.service")?.ok()?;
    wait_for_status(&web, "/", 404)?;
    env.ssh("site", "systemctl start socialweb-guest-agent.service")?.ok()?;
    wait_for_status(&web, "/", 200)?;

    further_checks(&env, &web)?;
    env.release("site")?;
    wait_for_status(&web, "/", 404)?;
    env.teardown()
}

#[test]
fn a_bidders_repository_and_a_local_port_get_public_urls() -> Result<()> {
    let market = Market::start(0)?;
    let relay = market.cli.stream("relay ingress --listen 127.0.0.1:0 --log error")?;
    let line = relay.wait_for_rest_of_line("The ingress relay ", WAIT_TIMEOUT)?;
    let relay_url = line.split_whitespace().next().context("the relay printed no URL")?;

    let flags = [
        "--no-prepare",
        "--local-repository=127.0.0.1:0",
        "--local-repository-relay",
        relay_url,
        "--ingress-relay",
        relay_url,
    ];
    let bidder = Bidder::new(&Artifacts::from_environment()?, market.tenant.clone(), &market.bidder_launch(&flags))?;
    bidder.start()?;
    let exposure = bound_exposure(&bidder, "repository-public")?;
    assert_eq!(exposure["spec"], json!({"service": "repository", "transport": "IngressRelay", "relay": relay_url}));
    let url = string(&exposure["status"]["address"])?;
    // The AT Protocol relay can list the offering only if it reads the repository at the URL in the DID document.
    let did = string(&bidder.status()?["did"])?;
    market.network.wait_for_offering(&did.parse()?)?;
    let describe = format!("/xrpc/com.atproto.repo.describeRepo?repo={did}");
    let description: Value = get(&url, &describe)?.json().context("the description is not JSON")?;
    assert_eq!(description["didDoc"]["service"][0]["serviceEndpoint"], url);

    // The bidder's own public URL serves its token issuer, and not the guest control plane.
    let public_url = string(&bound_exposure(&bidder, "bidder-public")?["status"]["address"])?;
    wait_for_status(&public_url, "/v1/identity/oidc/.well-known/keys", 200)?;
    let discovery = get(&public_url, "/v1/identity/oidc/.well-known/openid-configuration")?;
    let discovery: Value = discovery.json().context("the issuer's configuration is not JSON")?;
    assert_eq!(discovery["issuer"], format!("{public_url}/v1/identity/oidc"));
    assert_eq!(get(&public_url, "/v1/auth/sshsig/login")?.status, 404);

    // `expose` publishes the repository's local port under a second URL, which its key file keeps stable.
    let address = string(&bound_exposure(&bidder, "repository")?["status"]["address"])?;
    let expose = format!("expose {address} --ingress-relay {relay_url} --key-file expose.key");
    let mut urls = Vec::new();
    for _ in 0..2 {
        let client = market.cli.stream(&expose)?;
        let url = client.wait_for_rest_of_line(&format!("{address} at "), WAIT_TIMEOUT)?.trim().to_owned();
        wait_for_status(&url, &describe, 200)?;
        urls.push(url);
    }
    ensure!(urls[0] == urls[1] && urls[0] != url, "{urls:?}");

    // The key in the vault keeps the repository's URL.
    bidder.stop()?;
    wait_for_status(&url, &describe, 404)?;
    bidder.start()?;
    wait_for_status(&url, &describe, 200)?;
    wait_for_status(&public_url, "/v1/identity/oidc/.well-known/keys", 200)?;

    bidder.teardown()?;
    std::fs::write(market.cli.home().join("expose.key"), "notes")?;
    market.cli.run(&expose)?.expect_error("is not a key")?;
    market.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_reboot_keeps_the_disk_the_host_key_and_the_url_and_fetches_the_secret_again() -> Result<()> {
        check_page(check_reboot)
    }

    fn check_reboot(env: &RentalEnv, web: &str) -> Result<()> {
        let boot_id = "/proc/sys/kernel/random/boot_id";
        env.ssh("site", &format!("cp {boot_id} /srv/first-boot"))?.ok()?;
        // The connection may end before the command does.
        drop(env.ssh("site", "systemctl reboot"));
        let after_reboot =
            format!("! cmp -s {boot_id} /srv/first-boot && cat /run/token && systemctl start web.service");
        until("the reboot", timeout(), || {
            ensure!(env.vm("site")?["phase"] == "Ready", "the reboot has ended the rental");
            Ok(env.ssh("site", &after_reboot).and_then(|result| result.ok()).is_ok_and(|output| output == "secret"))
        })?;
        wait_for_status(web, "/first-boot", 200)?;
        env.run(&["vm", "ssh", "--transport=webrtc", "site", "--", "test -e /srv/first-boot"], b"")?.ok()?;
        Ok(())
    }

    #[test]
    fn a_page_in_a_rented_vm_is_served_at_its_tunnel_url() -> Result<()> {
        check_page(|_, _| Ok(()))
    }
}
