//! Tenants' own domains: the proof with a TXT record in `named`, and certificates from Pebble.
//!
//! The tests start no VM. Each Ingress names a missing Service, and the 503 response shows which cluster it reached.

use crate::ingress::wait_for_event;
use anyhow::{Context, Result, ensure};
use e2e::gateway::{GatewayEnv, User, local_network};
use e2e::ingress::{LISTEN_FLAG, Site, free_port};
use e2e::{Kubectl, Mode, Named, Pebble, PebbleOptions, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::process::Command;

const SHOP: &str = "shop.example.test";

/// An account's cluster.
struct Tenant {
    name: &'static str,
    kubectl: Kubectl,
    port: u16,
    /// The value of its TXT records.
    proof: String,
}

impl Tenant {
    fn new(name: &'static str, kubectl: Kubectl, cluster: &Value) -> Result<Self> {
        let logical_cluster = cluster["status"]["logicalCluster"].as_str().context("no logical cluster")?;
        let proof = format!("{logical_cluster}:{}", cluster["metadata"]["uid"].as_str().context("no UID")?);
        Ok(Self { name, kubectl, port: Site::of_cluster(cluster)?.port, proof })
    }

    fn claim(&self, host: &str) -> Result<()> {
        let rule = format!("--rule={host}/*={}:80", self.name);
        self.kubectl.run_ok(&["create", "ingress", host.trim_start_matches("*."), &rule])
    }

    fn site(&self, host: &str) -> Site {
        Site { host: host.to_owned(), port: self.port }
    }

    fn wait_until_serving(&self, host: &str) -> Result<()> {
        self.site(host).wait_for("/", 503, &format!("Service default/{} does not exist", self.name))
    }
}

fn publish(dns: &Named, host: &str, tenants: &[&Tenant]) -> Result<()> {
    let values: Vec<String> = tenants.iter().map(|tenant| format!("\"{}\"", tenant.proof)).collect();
    dns.set(&format!("_socialweb-challenge.{host}"), "TXT", &Vec::from_iter(values.iter().map(String::as_str)))
}

#[test]
fn a_domain_belongs_to_the_account_that_its_txt_record_names() -> Result<()> {
    let (dns, network) = (Named::start(&["test"])?, local_network()?);
    let dns_flag = format!("--tenant-domain-dns-server={}", dns.address());
    let flags = ["--allow-anyone", LISTEN_FLAG, "--ingress-domain=apps.test", "--allow-tenant-domains", &dns_flag];
    let gateway =
        GatewayEnv::with_mode(Mode::ChildProcess, &network, &[&flags[..], &["--account-max-domains=2"]].concat())?;
    let tenant = |name: &'static str| {
        let login = User::create(&network, &format!("{name}.test"))?.tokens();
        let (kubectl, _) = gateway.cluster(&login, "shop")?;
        Tenant::new(name, kubectl, &gateway.call(&login, "getCluster", &json!({"name": "shop"}))?["cluster"])
    };
    let (owner, rival) = (tenant("owner")?, tenant("rival")?);

    // An address record proves nothing, and a rival's earlier claim does not block the owner.
    dns.set(SHOP, "A", &["127.0.0.1"])?;
    for tenant in [&rival, &owner] {
        tenant.claim(SHOP)?;
        let record = format!("create the TXT record _socialweb-challenge.{SHOP} with the value {}", tenant.proof);
        wait_for_event(&tenant.kubectl, &record)?;
    }
    owner.site(SHOP).expect("/", 404, "no Ingress matches")?;
    publish(&dns, SHOP, &[&owner])?;
    owner.wait_until_serving(SHOP)?;
    wait_for_event(&owner.kubectl, &format!("this cluster now serves {SHOP}"))?;
    wait_for_event(&rival.kubectl, "it has another value now")?;
    owner.wait_until_serving(SHOP)?;

    // The domain moves only when the record no longer names the owner.
    publish(&dns, SHOP, &[&owner, &rival])?;
    wait_for_event(&rival.kubectl, "another cluster serves")?;
    owner.wait_until_serving(SHOP)?;
    publish(&dns, SHOP, &[&rival])?;
    rival.wait_until_serving(SHOP)?;

    // No record gives away a name in the server's domain, or exceeds the account's limit.
    for host in ["www.apps.test", "wild.test", "third.test"] {
        publish(&dns, host, &[&rival])?;
    }
    rival.claim("www.apps.test")?;
    wait_for_event(&rival.kubectl, "does not own the host www.apps.test")?;
    rival.claim("*.wild.test")?;
    rival.wait_until_serving("any.wild.test")?;
    rival.claim("third.test")?;
    wait_for_event(&rival.kubectl, "has reached its limit of 2 domains")?;
    rival.kubectl.run_ok(&["delete", "ingress", "wild.test"])?;
    rival.wait_until_serving("third.test")?;
    let grants = gateway.env.run(&["admin", "ingress", "list"])?;
    ensure!(grants.contains("third.test") && !grants.contains("wild.test"), "unexpected grants: {grants}");

    // The proof outlasts the DNS server and a crash, and yields to the operator.
    drop(dns);
    gateway.env.crash();
    gateway.env.start()?;
    rival.wait_until_serving(SHOP)?;
    let (owner_cluster, _) = owner.proof.split_once(':').context("no logical cluster")?;
    gateway.env.run(&["admin", "ingress", "grant", SHOP, "--cluster", owner_cluster])?;
    owner.wait_until_serving(SHOP)?;
    gateway.env.teardown()
}

#[test]
fn a_deleted_cluster_returns_with_the_domains_that_no_other_cluster_has_taken() -> Result<()> {
    const SOLD: &str = "sold.example.test";
    let dns = Named::start(&["test"])?;
    let dns_flag = format!("--tenant-domain-dns-server={}", dns.address());
    let env = TestEnv::simulated(&[LISTEN_FLAG, "--ingress-domain=apps.test", "--allow-tenant-domains", &dns_flag])?;
    let tenant = |name: &'static str| {
        let kubectl = env.cluster(name, &[])?;
        Tenant::new(name, kubectl, &env.root_kubectl().get(&format!("cluster/{name}"))?)
    };
    let verify = |tenant: &Tenant, host: &str| {
        publish(&dns, host, &[tenant])?;
        tenant.claim(host)?;
        tenant.wait_until_serving(host)
    };
    let owner = tenant("owner")?;
    let buyer = tenant("buyer")?;
    owner.kubectl.apply(&crate::volumes::claim("data", "16Mi").to_string())?;
    owner.kubectl.until("pvc/data", |claim| claim["status"]["phase"] == "Bound")?;
    verify(&owner, SHOP)?;
    verify(&owner, SOLD)?;

    env.root_kubectl().run_ok(&["delete", "cluster/owner"])?;
    verify(&buyer, SOLD)?;
    // Without the records, no name can be verified again.
    drop(dns);
    env.run(&["cluster", "restore", "owner"])?;
    owner.wait_until_serving(SHOP)?;
    buyer.wait_until_serving(SOLD)?;
    let returned = env.root_kubectl().get("cluster/owner")?;
    assert_eq!(returned["metadata"]["annotations"][api::ingress::VERIFIED_HOSTS_ANNOTATION], SHOP);
    env.teardown()
}

mod extended {
    use crate::ingress::SITE_MANIFEST;
    use anyhow::{Context, Result, ensure};
    use e2e::hosts::{HUB_IP, with_hub};
    use e2e::{Artifacts, TestEnv};
    use std::io::ErrorKind;
    use std::net::TcpListener;

    #[test]
    fn a_pod_reaches_its_clusters_url_and_no_other_port_of_the_host() -> Result<()> {
        with_hub(|hub| {
            let dns = hub.start_dns(&["test"])?;
            dns.set("*.apps.test", "A", &[&HUB_IP.to_string()])?;
            let other_port = TcpListener::bind((HUB_IP, 0))?;
            other_port.set_nonblocking(true)?;
            let flags = ["--ingress-listen=0.0.0.0:80", "--ingress-domain=apps.test"];
            let env = TestEnv::new(Artifacts::from_environment()?, &flags)?;
            let kubectl = env.cluster("shop", &[])?;
            kubectl.apply(SITE_MANIFEST)?;
            kubectl.wait(&["deployment/site"], "--for=condition=Available")?;

            let cluster = env.root_kubectl().get("cluster/shop")?;
            let url = cluster["status"]["ingressUrl"].as_str().context("no ingress URL")?;
            let fetch = |url: &str, seconds: &str| {
                kubectl.run(&["exec", "deployment/site", "--", "timeout", seconds, "wget", "-qO-", url])
            };
            ensure!(fetch(url, "60")?.ok()? == "version 1\n", "the Pod got another page");
            fetch(&format!("http://{}/", other_port.local_addr()?), "2")?;
            let is_unused = other_port.accept().is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
            ensure!(is_unused, "the Pod reached another port of the host");
            env.run(&["cluster", "delete", "shop"])?;
            env.teardown()
        })
    }
}

mod long {
    use super::*;

    #[test]
    fn a_verified_domain_gets_a_certificate_and_a_fork_does_not_inherit_it() -> Result<()> {
        let (dns, port) = (Named::start(&["test"])?, free_port()?);
        let pebble =
            Pebble::start(&dns, &PebbleOptions { http_port: port, tls_port: port, ..PebbleOptions::default() })?;
        let flags = [
            format!("--ingress-listen=127.0.0.1:{port}"),
            format!("--tenant-domain-dns-server={}", dns.address()),
            format!("--acme-directory={}", pebble.directory_url()),
            format!("--acme-ca-file={}", pebble.ca_file().display()),
        ];
        let fixed_flags = ["--ingress-domain=apps.test", "--allow-tenant-domains", "--hibernate-after=1s"];
        let flags: Vec<&str> = flags.iter().map(String::as_str).chain(fixed_flags).collect();
        let env = TestEnv::simulated(&flags)?;
        let describe = |cluster: &str| env.run(&["cluster", "get", cluster]);
        let shop = Tenant::new("web", env.cluster("shop", &[])?, &env.root_kubectl().get("cluster/shop")?)?;
        ensure!(describe("shop")?.contains("ingress:          https://shop-"), "the URL does not use HTTPS");

        dns.set(SHOP, "A", &["127.0.0.1"])?;
        shop.claim(SHOP)?;
        until("hibernation with a pending domain", WAIT_TIMEOUT, || {
            let description = describe("shop")?;
            Ok(description.contains(&format!("with the value {}", shop.proof))
                && description.contains("Hibernated=True"))
        })?;
        ensure!(pebble.order_count()? == 0, "an unverified domain caused an order");

        // The first request causes the lookup, and the order needs no handshake.
        publish(&dns, SHOP, &[&shop])?;
        shop.wait_until_serving(SHOP)?;
        until("the certificate", WAIT_TIMEOUT, || Ok(pebble.issued_count()? == 1))?;
        let annotation = "nginx.ingress.kubernetes.io/ssl-redirect=true";
        shop.kubectl.run_ok(&["annotate", "ingress", SHOP, annotation])?;
        shop.site(SHOP).wait_for("/cart", 308, &format!("https://{SHOP}/cart"))?;
        let mut curl = Command::new("curl");
        curl.args(["--location", "--max-time", "60", "--noproxy", "*", "--write-out", "%{scheme}", "--cacert"]);
        curl.arg(pebble.roots_file()).args([
            "--connect-to",
            &format!("::127.0.0.1:{port}"),
            &format!("http://{SHOP}/"),
        ]);
        let output = curl.output()?;
        let page = String::from_utf8_lossy(&output.stdout).to_lowercase();
        ensure!(page.ends_with("service default/web does not exist\nhttps"), "unexpected response: {output:?}");

        env.run(&["cluster", "fork", "shop", "copy"])?;
        wait_for_event(&env.kubectl("copy")?, "it has another value now")?;
        ensure!(describe("copy")?.contains(&format!("pending host:     {SHOP}")), "the fork has no pending domain");
        ensure!(describe("shop")?.contains(&format!("verified host:    {SHOP}")), "the source lost its domain");
        ensure!(pebble.order_count()? == 1, "the fork caused an order");

        // The CA cannot reach a host without an address record.
        publish(&dns, "unreachable.test", &[&shop])?;
        shop.claim("unreachable.test")?;
        wait_for_event(&shop.kubectl, "cannot obtain a certificate for unreachable.test")?;
        env.teardown()
    }
}
