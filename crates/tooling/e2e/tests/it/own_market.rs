//! `relay atproto`, and a gateway that runs all relays of its market.

use anyhow::{Context, Result, ensure};
use atproto::http::Request;
use atproto::xrpc::{self, Call};
use atproto::{Did, HttpClient, Url};
use e2e::gateway::{block_on, string};
use e2e::interop::ReferenceNetwork;
use e2e::market::{Bidder, Launch, LinkRelay, Network};
use e2e::{Artifacts, Cli, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::net::Ipv4Addr;

const DOMAIN: &str = "market.localhost";
const BIDDER: &str = "bidder1.test";
const OFFERINGS: &str = "com.publicdomainrelay.temp.market.offering";

fn wait_for_bidders(http: &HttpClient, relay: &Url, bidders: &[&Did]) -> Result<()> {
    let relay = xrpc::Client::new(http.clone(), relay.clone());
    let list = Call::query("com.atproto.sync.listReposByCollection").param("collection", OFFERINGS);
    let expected: Value = bidders.iter().map(|did| json!({"did": did})).collect();
    until("the list of bidders", WAIT_TIMEOUT, || {
        Ok(block_on(relay.call::<Value>(&list)).is_ok_and(|listing| listing["repos"] == expected))
    })
}

#[test]
fn only_an_admitted_bidder_has_a_public_url_and_it_stays_signed_in() -> Result<()> {
    let artifacts = Artifacts::from_environment()?;
    let directory = tempfile::tempdir()?;
    let issued = rcgen::generate_simple_self_signed(["", "*.", "*.vms."].map(|prefix| format!("{prefix}{DOMAIN}")))?;
    let [certificate, key] = ["cert.pem", "key.pem"].map(|name| directory.path().join(name).display().to_string());
    std::fs::write(&certificate, issued.cert.pem())?;
    std::fs::write(&key, issued.signing_key.serialize_pem())?;
    let root = issued.cert.der().clone();
    // The gateway allows only this address, so it reaches its own relay without an allowed network.
    let network = Network::local_with(Ipv4Addr::new(127, 0, 0, 2), |options| options.http.extra_roots.push(root))?;
    let mut common_flags = network.flags();
    common_flags.retain(|flag| !flag.starts_with("--market-relay"));
    common_flags.push("--no-prepare".to_owned());
    // A bidder would look up the name of the gateway's own link relay in DNS.
    let link_relay = LinkRelay::start(&artifacts, Ipv4Addr::LOCALHOST.into(), &Launch::default())?;
    let port = test_support::reserve_ports(1);
    let own_flags = format!(
        "--domain={DOMAIN} --atproto-relay --no-acme --link-relay={} --gateway-listen=127.0.0.1:{port} \
         --ingress-listen=127.0.0.1:{port} --gateway-tls-cert={certificate} --gateway-tls-key={key}",
        link_relay.url
    );
    let backups = directory.path().join("backups").display().to_string();
    let own_flags = format!("{own_flags} --backup-to={backups} --backup-interval=0");
    let flags: Vec<_> = own_flags.split(' ').chain(common_flags.iter().map(String::as_str)).collect();
    let launcher = ["env", &format!("SSL_CERT_FILE={certificate}")];
    let env = TestEnv::launched_by(artifacts.clone(), &launcher, &flags)?;
    let relay_url: Url = format!("https://{DOMAIN}:{port}").parse()?;

    let admit = |name| env.run(&["admin", "bidder", "admit", name, "--output=json"]);
    let admission: Value = serde_json::from_str(&admit("home")?)?;
    for (name, expected) in [("home", "already admitted"), ("a/b", "letters, digits")] {
        assert!(format!("{:#}", admit(name).unwrap_err()).contains(expected));
    }
    let public_url = string(&admission["url"])?.to_string();
    assert!(public_url.ends_with(&format!(".vms.{DOMAIN}:{port}")));
    assert!(env.run(&["admin", "bidder", "list"])?.contains(&public_url));

    common_flags.extend([format!("--account={BIDDER}"), format!("--join={}", string(&admission["token"])?)]);
    common_flags.push("--atproto-allow-network=127.0.0.1/32".to_owned());
    let launch = Launch { launcher: launcher.map(str::to_owned).into(), flags: common_flags };
    let bidder = Bidder::new(&artifacts, network.account(BIDDER)?, &launch)?;
    bidder.start_until("run `bidder sign-in`")?;
    let link: Url = string(&bidder.status()?["signInUrl"])?.parse()?;
    assert!(link.as_str().starts_with(&public_url));
    let get = |url: Url| block_on(network.http.send(Request::get(url)));
    let metadata_url = link.join("/oauth/client-metadata.json")?;
    let is_served = || get(metadata_url.clone()).is_ok_and(|response| response.status == 200);
    until("the public URL", WAIT_TIMEOUT, || Ok(is_served()))?;
    let authorization_url = get(link)?.header("location").context("the page does not redirect")?.parse()?;
    ensure!(get(block_on(network.approve(BIDDER, &authorization_url))?)?.status == 200);
    wait_for_bidders(&network.http, &relay_url, &[&bidder.account.did])?;
    let findings = env.root_kubectl().output(&["get", "--raw", "/doctor"])?;
    assert!(findings.contains("own AT Protocol relay responds") && !findings.contains("market-relay"), "{findings}");

    // A restored server and a new leader both start without the relay's own store.
    bidder.stop()?;
    env.stop()?;
    std::fs::remove_dir_all(env.directory().join("state/atproto-relay"))?;
    env.start()?;
    wait_for_bidders(&network.http, &relay_url, &[&bidder.account.did])?;
    bidder.start()?;
    until("the same public URL", WAIT_TIMEOUT, || Ok(is_served()))?;

    admit("kept")?;
    admit("renewed")?;
    env.run(&["admin", "backup", "create"])?;
    let listing: Value = serde_json::from_str(&env.run(&["admin", "backup", "list", "--output=json"])?)?;
    let earlier = string(&listing["backups"][0]["id"])?;
    env.run(&["admin", "bidder", "remove", "home"])?;
    until("the end of the public URL", WAIT_TIMEOUT, || Ok(!is_served()))?;

    // A restore of the earlier backup admits neither a removed bidder nor a replaced token.
    env.run(&["admin", "bidder", "remove", "renewed"])?;
    admit("renewed")?;
    env.run(&["admin", "backup", "create"])?;
    let key_file = env.directory().join("state/encryption.key").display().to_string();
    let restore =
        format!("admin restore --replace --from={backups} --backup={earlier} --encryption-key-file={key_file}");
    let warnings = Cli::new(artifacts.clone())?.run(&restore)?.errors;
    for expected in ["home stays removed", "renewed stays removed", "these bidders are admitted: kept;"] {
        assert!(warnings.contains(expected), "{warnings}");
    }
    bidder.teardown()?;
    link_relay.teardown()?;
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn the_relay_follows_the_reference_pds_across_a_kill() -> Result<()> {
        let cli = Cli::new(Artifacts::from_environment()?)?;
        let reference = ReferenceNetwork::start(&[BIDDER])?;
        let http = reference.resolver().http().clone();
        let did = &reference.accounts[0].did;
        let call = |client: &xrpc::Client, method: &str, input: &Value| {
            block_on(client.call_bytes(&Call::procedure(&format!("com.atproto.{method}")).json(input)))
        };
        let start = || {
            let networks = "--atproto-allow-network=127.0.0.1/32";
            let relay =
                cli.stream(&format!("relay atproto --listen=127.0.0.1:0 --plc-url={} {networks}", reference.plc_url))?;
            let url: Url = relay.wait_for_rest_of_line("is listening on ", WAIT_TIMEOUT)?.parse()?;
            anyhow::Ok((relay, url))
        };
        let pds = reference.client(&reference.accounts[0]);
        let offering = json!({"repo": did, "collection": OFFERINGS, "rkey": "self", "record": {}});
        call(&pds, "repo.putRecord", &offering)?;

        let (relay, url) = start()?;
        let host = json!({"hostname": reference.pds_url.authority()});
        call(&xrpc::Client::new(http.clone(), url.clone()), "sync.requestCrawl", &host)?;
        wait_for_bidders(&http, &url, &[did])?;
        call(&pds, "repo.deleteRecord", &offering)?;
        wait_for_bidders(&http, &url, &[])?;

        drop(relay);
        call(&pds, "repo.putRecord", &offering)?;
        let (_relay, url) = start()?;
        wait_for_bidders(&http, &url, &[did])?;
        call(&pds, "server.deactivateAccount", &json!({}))?;
        wait_for_bidders(&http, &url, &[])
    }
}
