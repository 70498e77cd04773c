//! The operator finds the owner of a reported address, reads its access log, and takes it offline or suspends it.

use super::*;
use crate::ingress::{SITE_MANIFEST, expose_load_balancer};
use crate::remote_cli::Fixture;
use anyhow::ensure;
use e2e::gateway::string;
use e2e::ingress::{LISTEN_FLAG, Site, single_port_flag};
use e2e::until;
use serde_json::json;
use std::io::Read as _;
use std::process::Command;

const OPERATOR: &str = "operator.test";
const DOMAIN: &str = "shop.example.com";
const OFFLINE_PAGE: &str = "has taken this site offline";
const CURL_HANDSHAKE_FAILED: i32 = 35;

/// A gateway on which [`HANDLE`] serves a site from the cluster `shop`.
struct Tenant {
    fixture: Fixture,
    session: Credential,
    kubectl: Kubectl,
    site: Site,
    logical_cluster: String,
}

impl Tenant {
    fn start(flags: &[&str]) -> Result<Self> {
        let ports = single_port_flag()?;
        let fixture = Fixture::with_mode(Mode::InProcess, &[&[LISTEN_FLAG, &ports], flags].concat())?;
        let session = fixture.gateway.sign_in(HANDLE)?;
        let (kubectl, _) = fixture.gateway.cluster(&session, "shop")?;
        kubectl.apply(SITE_MANIFEST)?;
        let cluster = fixture.cli.json("cluster get shop")?;
        let site = Site::of_cluster(&cluster)?;
        site.wait_for("/", 200, "version 1")?;
        Ok(Self { fixture, session, kubectl, site, logical_cluster: string(&cluster["status"]["logicalCluster"])? })
    }

    fn abuse(&self, arguments: &[&str]) -> Result<String> {
        self.fixture.gateway.env.run(&[&["admin", "abuse"], arguments].concat())
    }

    fn expect_refusal(&self, arguments: &[&str], expected: &str) {
        let message = format!("{:#}", self.abuse(arguments).unwrap_err());
        assert!(message.contains(expected), "{message}");
    }

    fn grant_domain(&self, cluster: &str) -> Result<Site> {
        self.fixture.gateway.env.run(&["admin", "ingress", "grant", DOMAIN, "--cluster", cluster])?;
        Ok(Site { host: DOMAIN.to_owned(), port: self.site.port })
    }

    fn teardown(self) -> Result<()> {
        self.fixture.gateway.call(&self.session, "deleteCluster", &json!({"name": "shop"}))?;
        self.fixture.gateway.env.wait_for_no_machines()?;
        self.fixture.gateway.env.teardown()
    }
}

fn fetch(site: &Site) -> String {
    let mut response = String::new();
    // The proxy resets the connections that it refuses.
    let _ = site.send("/").map(|mut socket| socket.read_to_string(&mut response));
    response
}

#[test]
fn the_takedown_of_a_cluster_lists_each_reported_name_below_a_wildcard() -> Result<()> {
    let tenant = Tenant::start(&[])?;
    let env = &tenant.fixture.gateway.env;
    env.run(&["admin", "ingress", "grant", "*.example.com", "--cluster", &tenant.logical_cluster])?;
    for host in ["login.example.com", "bank.example.com"] {
        tenant.abuse(&["take-offline", host, "--cluster", "--reason=phishing"])?;
    }
    let takedowns = env.root_kubectl().list(&["takedowns"])?;
    assert_eq!(takedowns[0]["spec"]["hosts"], json!(["bank.example.com", "login.example.com"]));
    tenant.teardown()
}

#[test]
fn a_takedown_keeps_the_account_and_the_access_log_and_lists_a_copy() -> Result<()> {
    let tenant = Tenant::start(&[])?;
    let Tenant { fixture: Fixture { gateway, cli, .. }, site, logical_cluster, .. } = &tenant;
    site.expect("/login", 404, "")?;
    tenant.abuse(&["take-offline", &site.host, "--cluster", "--reason=phishing"])?;
    cli.output("cluster fork shop copy")?;
    let copy = string(&cli.json("cluster get copy")?["status"]["logicalCluster"])?;
    cli.output("cluster delete shop")?;

    for address in [site.host.as_str(), logical_cluster.as_str()] {
        until("the recorded owner", WAIT_TIMEOUT, || Ok(tenant.abuse(&["find", address])?.contains("recorded")))?;
        assert!(tenant.abuse(&["find", address])?.contains(HANDLE));
        assert!(tenant.abuse(&["requests", address])?.contains("/login"));
    }
    let list = tenant.abuse(&["list"])?;
    assert!(list.contains(HANDLE) && list.contains(&copy), "{list}");
    cli.output("cluster delete copy")?;
    gateway.env.wait_for_no_machines()?;
    tenant.fixture.gateway.env.teardown()
}

#[test]
fn a_suspended_user_gets_the_reason_and_the_contact() -> Result<()> {
    let flags = ["--contact=abuse@example.net", "--privacy-url=https://example.net/privacy"];
    let fixture = Fixture::with_mode(Mode::InProcess, &[&flags[..], &["--tombstone-sweep-interval=1s"]].concat())?;
    let Fixture { gateway, cli, .. } = &fixture;
    let description = gateway.call(&Credential::Anonymous, "describeGateway", &json!({}))?;
    let expected =
        json!({"did": gateway.did, "contact": "abuse@example.net", "privacyPolicy": "https://example.net/privacy"});
    assert_eq!(description, expected);

    assert!(gateway.env.run(&["admin", "account", "suspend", HANDLE, "--reason=unpaid bills"])?.contains("unpaid"));
    // The sweep must keep the session. Each of these revocations shows that a further sweep has started.
    for handle in ["second.test", "third.test"] {
        let user = fixture.user(handle)?;
        gateway.env.run(&["admin", "account", "set-limits", user.did.as_str(), "--nodes=1"])?;
        block_on(fixture.network.tombstone(&user.did))?;
        until("a sweep", WAIT_TIMEOUT, || {
            Ok(gateway.env.run(&["admin", "account", "get", user.did.as_str()])?.contains("Tombstoned"))
        })?;
    }

    let message = "this account is suspended: unpaid bills; contact the gateway's operator at abuse@example.net";
    let errors = cli.run("cluster list")?.expect_error(message)?;
    assert!(!errors.contains("login"), "{errors}");
    let anonymous = gateway.request_sign_in(&json!({"handle": HANDLE}))?;
    let anonymous = String::from_utf8_lossy(&anonymous.body);
    assert!(anonymous.contains("suspended") && !anonymous.contains("unpaid"), "{anonymous}");

    assert!(!gateway.env.run(&["admin", "account", "resume", HANDLE])?.contains("unpaid"));
    cli.run("cluster list")?.expect_error("sign in again")?;
    fixture.gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn an_offline_cluster_has_no_nodes_and_traffic_does_not_wake_it() -> Result<()> {
        let tenant = Tenant::start(&["--hibernate-after=1s"])?;
        let Tenant { fixture: Fixture { gateway, cli, .. }, kubectl, site, logical_cluster, .. } = &tenant;
        expose_load_balancer(kubectl, "public")?;
        let load_balancer = Site::of_service(kubectl, "public")?;
        load_balancer.wait_for("/", 200, "version 1")?;
        tenant.abuse(&["take-offline", &load_balancer.port.to_string(), "--cluster", "--reason=port scans"])?;
        site.expect("/", 403, OFFLINE_PAGE)?;
        assert_eq!(fetch(&load_balancer), "");
        gateway.env.wait_for_no_machines()?;
        assert!(cli.output("cluster list")?.contains("Offline"));

        cli.output("cluster stop shop")?;
        for command in ["cluster start shop", "cluster wake shop"] {
            cli.run(command)?.expect_error("the operator has taken this cluster offline: port scans")?;
        }
        // The owner can still read and change the objects.
        gateway.cluster(&tenant.session, "shop")?.0.run_ok(&["set", "env", "deployment/site", "VERSION=2"])?;
        let hibernated = || {
            let cluster = cli.json("cluster get shop")?;
            let mut conditions = cluster["status"]["conditions"].as_array().into_iter().flatten();
            anyhow::Ok(conditions.find(|condition| condition["type"] == "Hibernated").cloned())
        };
        until("the hibernation", WAIT_TIMEOUT, || Ok(hibernated()?.is_some()))?;
        let version = cli.json("cluster get shop")?["metadata"]["resourceVersion"].clone();
        site.expect("/", 403, OFFLINE_PAGE)?;
        assert_eq!(fetch(&load_balancer), "");
        // The server has no certificate, so it ends this handshake after it has looked for one.
        let mut curl = Command::new("curl");
        curl.args(["--max-time", "60", "--noproxy", "*", "--connect-to", &format!("::127.0.0.1:{}", site.port)]);
        assert_eq!(curl.arg(format!("https://{}/", site.host)).output()?.status.code(), Some(CURL_HANDSHAKE_FAILED));
        tenant.expect_refusal(&["bring-online", &site.host], "is offline with its cluster");
        assert_eq!(cli.json("cluster get shop")?["metadata"]["resourceVersion"], version, "the cluster was loaded");
        assert!(gateway.env.machines()?.is_empty());

        tenant.abuse(&["bring-online", logical_cluster])?;
        site.wait_for("/", 200, "version 2")?;
        load_balancer.wait_for("/", 200, "version 2")?;
        tenant.teardown()
    }

    #[test]
    fn a_reported_site_is_found_and_stays_offline() -> Result<()> {
        let flags =
            ["--operator-account", OPERATOR, "--contact=abuse@example.net", "--terms-url=https://example.net/terms"];
        let tenant = Tenant::start(&flags)?;
        let Tenant { fixture: Fixture { gateway, cli, .. }, kubectl, site, logical_cluster, .. } = &tenant;
        let domain = tenant.grant_domain(logical_cluster)?;
        expose_load_balancer(kubectl, "public")?;
        let port = Site::of_service(kubectl, "public")?.port.to_string();
        tenant.fixture.user(OPERATOR)?;
        let operator = gateway.sign_in(OPERATOR)?;
        let url = format!("HTTP://{}:{}/login?next=/", site.host, site.port);
        for address in [url.as_str(), DOMAIN, &port, logical_cluster] {
            let found: Value = serde_json::from_str(&tenant.abuse(&["find", address, "-o=json"])?)?;
            assert_eq!((&found["handle"], &found["cluster"]), (&json!(HANDLE), &json!("shop")), "{address}");
            let listed = gateway.call(&operator, "listAccounts", &json!({"search": address}))?;
            assert_eq!((&listed["total"], &listed["accounts"][0]["handle"]), (&json!(1), &json!(HANDLE)), "{address}");
        }
        tenant.expect_refusal(&["find", "other.example.com"], "no cluster serves other.example.com");
        tenant.expect_refusal(&["take-offline", &port, "--reason=phishing"], "pass --cluster");
        tenant.expect_refusal(&["take-offline", DOMAIN, "--reason= "], "must be one line");
        tenant.expect_refusal(&["bring-online", DOMAIN], "is not offline");

        domain.wait_for("/", 200, "version 1")?;
        tenant.abuse(&["take-offline", "https://shop.example.com/login", "--reason=phishing"])?;
        domain.expect("/", 403, "offline.\nContact: abuse@example.net\nTerms of service: https://example.net/terms")?;
        ensure!(!fetch(&domain).contains("phishing"), "visitors see the reason");
        site.expect("/", 200, "version 1")?;
        assert!(cli.output("cluster get shop")?.contains("has taken shop.example.com offline: phishing"));
        assert!(tenant.abuse(&["list"])?.contains(DOMAIN));

        let workspace = gateway.call(&tenant.session, "getWorkspaceKubeconfig", &json!({}))?;
        let workspace = gateway.kubectl(&string(&workspace["kubeconfig"])?)?;
        let clear_status = ["patch", "cluster/shop", "--subresource=status", "--type=merge", r#"-p={"status":null}"#];
        workspace.run(&clear_status)?.expect_error("only the server's operator")?;
        assert!(workspace.names(&["takedowns"])?.is_empty());
        kubectl.run_ok(&["delete", "ingress/site"])?;
        kubectl.apply(SITE_MANIFEST)?;
        gateway.env.stop()?;
        gateway.env.start()?;
        domain.expect("/", 403, OFFLINE_PAGE)?;

        // The name stays offline without an owner, and in a copy.
        cli.output("cluster fork shop copy --access public")?;
        gateway.env.run(&["admin", "ingress", "revoke", DOMAIN])?;
        until("the end of the notice", WAIT_TIMEOUT, || Ok(!cli.output("cluster get shop")?.contains("phishing")))?;
        domain.expect("/", 403, OFFLINE_PAGE)?;
        tenant.grant_domain(&string(&cli.json("cluster get copy")?["status"]["logicalCluster"])?)?;
        until("the copy's notice", WAIT_TIMEOUT, || Ok(cli.output("cluster get copy")?.contains("phishing")))?;
        domain.expect("/", 403, OFFLINE_PAGE)?;

        tenant.abuse(&["bring-online", DOMAIN])?;
        assert!(!cli.output("cluster get copy")?.contains("phishing"));
        domain.wait_for("/", 200, "version 1")?;
        gateway.call(&tenant.session, "deleteCluster", &json!({"name": "copy"}))?;
        tenant.teardown()
    }

    #[test]
    fn the_owner_and_the_operator_read_the_access_log() -> Result<()> {
        let tenant = Tenant::start(&[])?;
        let Tenant { fixture: Fixture { gateway, cli, .. }, kubectl, site, .. } = &tenant;
        let totals = |report: &Value| {
            let hours = report["hours"].as_array().cloned().unwrap_or_default();
            let sum = |field: &str| hours.iter().filter_map(|hour| hour[field].as_u64()).sum::<u64>();
            ["requests", "clientErrors", "connections"].map(sum)
        };
        let [requests, client_errors, _] = totals(&cli.json("cluster requests shop")?);
        expose_load_balancer(kubectl, "public")?;
        Site::of_service(kubectl, "public")?.wait_for("/", 200, "version 1")?;
        site.expect("/index.html?token=secret", 200, "version 1")?;
        site.expect("/missing", 404, "")?;

        let report = cli.json("cluster requests shop --limit 2")?;
        let counted = totals(&report);
        assert_eq!(counted[..2], [requests + 2, client_errors + 1]);
        assert!(counted[2] >= 1, "{report}");
        let summarize = |entry: &Value| json!([entry["client"], entry["host"], entry["path"], entry["status"]]);
        let entries: Vec<_> = report["log"].as_array().into_iter().flatten().map(summarize).collect();
        let expected = [("/index.html", 200), ("/missing", 404)];
        assert_eq!(entries, expected.map(|(path, status)| json!(["127.0.0.1", site.host, path, status])));
        let outcome = |input: Value| gateway.outcome(&tenant.session, "getRequests", &input);
        assert_eq!(outcome(json!({"name": "shop", "limit": 1001}))?, "400 InvalidRequest");
        assert_eq!(outcome(json!({"name": "other"}))?, "404 ClusterNotFound");

        gateway.env.stop()?;
        gateway.env.start()?;
        assert_eq!(cli.json("cluster requests shop --limit 2")?, report);
        let text = tenant.abuse(&["requests", &site.host])?;
        assert!(text.contains(&format!("{}/missing", site.host)) && text.contains("default/public:80"), "{text}");
        tenant.teardown()
    }
}
