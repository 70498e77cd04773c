//! A cluster that has each way in: host names of all kinds, a LoadBalancer, and an API that is open to anonymous users.

use super::way::{Reply, Way, curl};
use super::{PAGE, SCRIPT};
use crate::http_routes::{apply, install_crds};
use crate::pipelines::deploy_script;
use crate::remote_cli::Fixture;
use crate::renting::wait_for_event;
use anyhow::{Result, ensure};
use e2e::gateway::string;
use e2e::ingress::Site;
use e2e::{IMAGE, Kubectl, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::net::Ipv4Addr;

/// The flags of `serve` that the visitors need.
pub(super) const FLAGS: [&str; 2] = ["--allow-account=third.test", "--gateway-rate-limit=10000"];

const DOMAIN: &str = "shop.example.test";
const SHORT_HOST: &str = "shop.localhost";
const PROXY_PATH: &str = "/api/v1/namespaces/default/services/shop:80/proxy/";
const OBJECTS: &str = "
apiVersion: v1
kind: Service
metadata: {name: public}
spec: {type: LoadBalancer, selector: {app.kubernetes.io/name: shop}, ports: [{port: 80}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: anonymous}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: 'system:anonymous'}]";

pub(crate) struct Shop<'a> {
    pub(super) fixture: &'a Fixture,
    pub(super) name: String,
    pub(crate) kubectl: Kubectl,
    /// The first one is the Ingress at the subdomain.
    pub(super) ways: Vec<Way>,
    /// The server's only LoadBalancer port, at each replica.
    load_balancers: Vec<Way>,
    proxy_url: String,
}

impl<'a> Shop<'a> {
    /// Deploys a public cluster, and checks that a stranger gets in on each way. `ips` are those of the replicas.
    pub(crate) fn deploy_public(fixture: &'a Fixture, ips: &[Ipv4Addr]) -> Result<Self> {
        let cli = &fixture.cli;
        let app = format!("{IMAGE} --name shop --port 80");
        deploy_script(cli, &app, SCRIPT)?.ok()?;
        grant_domain(fixture)?;
        deploy_script(cli, &format!("{app} --short-name shop --domain {DOMAIN}"), SCRIPT)?.ok()?;
        let kubectl = cli.kubectl("shop.kubeconfig", "shop")?;
        kubectl.apply(OBJECTS)?;
        let subdomain = Site::of_cluster(&cli.json("cluster get shop")?)?;
        add_http_route(&kubectl, &format!("route.{}", subdomain.host))?;

        let load_balancer = Site::of_service(&kubectl, "public")?;
        let load_balancers = ips.iter().map(|ip| Way { name: "LoadBalancer", site: load_balancer.clone(), ip: *ip });
        let shop = Self::connect(fixture, "shop", false, load_balancers.collect())?;
        for way in shop.ways.iter().chain(&shop.load_balancers) {
            way.wait_for("", 200)?;
        }
        until("the Service's proxy", WAIT_TIMEOUT, || Ok(shop.request_service_proxy("")?.expect(200).is_ok()))?;
        Ok(shop)
    }

    /// A copy serves the host names of its source below its own subdomain.
    fn connect(fixture: &'a Fixture, name: &str, is_copy: bool, load_balancers: Vec<Way>) -> Result<Self> {
        let subdomain = Site::of_cluster(&fixture.cli.json(&format!("cluster get {name}"))?)?;
        let suffix = if is_copy { format!(".{}", subdomain.host) } else { String::new() };
        let hosts = [
            ("Ingress", subdomain.host.clone()),
            ("HTTPRoute", format!("route.{}", subdomain.host)),
            ("custom domain", format!("{DOMAIN}{suffix}")),
            ("short name", format!("{SHORT_HOST}{suffix}")),
        ];
        let mut ways = Vec::new();
        for replica in &load_balancers {
            for (kind, host) in hosts.clone() {
                ways.push(Way { name: kind, site: Site { host, port: subdomain.port }, ip: replica.ip });
            }
        }
        let kubectl = fixture.cli.kubectl(&format!("{name}.kubeconfig"), name)?;
        let proxy_url = format!("{}{PROXY_PATH}", kubectl.cluster_url()?);
        Ok(Self { fixture, name: name.to_owned(), kubectl, ways, load_balancers, proxy_url })
    }

    pub(super) fn copy(&self, name: &str) -> Result<Self> {
        Self::connect(self.fixture, name, true, self.load_balancers.clone())
    }

    /// Returns this cluster after its deletion and its restore in place.
    pub(super) fn returned(&self) -> Result<Self> {
        grant_domain(self.fixture)?;
        Self::connect(self.fixture, &self.name, false, self.load_balancers.clone())
    }

    /// Removes the ways through all other replicas.
    pub(crate) fn keep_replica(&mut self, ip: Ipv4Addr) {
        self.ways.retain(|way| way.ip == ip);
        self.load_balancers.retain(|way| way.ip == ip);
    }

    pub(crate) fn make_private(&self) -> Result<()> {
        let run = self.fixture.cli.run(&format!("cluster update {} --access private", self.name))?;
        ensure!(run.status.success() && run.errors.contains("--load-balancers open"), "{run:?}");
        wait_for_event(&self.kubectl, "", "the cluster is private")?;
        self.wait_for_closed_ports()
    }

    pub(super) fn wait_for_closed_ports(&self) -> Result<()> {
        until("the release of the port", WAIT_TIMEOUT, || Ok(!self.has_port()?))
    }

    fn has_port(&self) -> Result<bool> {
        let cluster: api::Cluster = test_support::from_value(self.describe()?)?;
        Ok(!cluster.status.load_balancers.is_empty())
    }

    fn describe(&self) -> Result<Value> {
        self.fixture.cli.json(&format!("cluster get {}", self.name))
    }

    fn request_service_proxy(&self, headers: &str) -> Result<Reply> {
        let mut arguments = vec![self.proxy_url.as_str()];
        for line in headers.lines() {
            arguments.extend(["--header", line]);
        }
        curl(&arguments)
    }

    /// Checks the ways that admit no visitor: the LoadBalancer, and `services/proxy` without a kubeconfig.
    pub(super) fn check_closed_ways(&self, headers: &str) -> Result<()> {
        for way in &self.load_balancers {
            ensure!(!way.get("/", headers).is_ok_and(|reply| reply.body.contains(PAGE)), "{way:?} is open");
        }
        self.request_service_proxy(headers)?.expect(403)
    }

    /// Checks that the cluster has no port and no exempt path, and that its owner still has `services/proxy`.
    pub(super) fn check_settings(&self) -> Result<()> {
        ensure!(!self.has_port()?, "the cluster has a LoadBalancer port");
        self.ways[0].get("/index.html", "")?.expect(401)?;
        until("the owner's request", WAIT_TIMEOUT, || {
            Ok(self.kubectl.output(&["get", "--raw", PROXY_PATH])?.contains(PAGE))
        })
    }
}

fn grant_domain(fixture: &Fixture) -> Result<()> {
    let cluster = string(&fixture.cli.json("cluster get shop")?["status"]["logicalCluster"])?;
    fixture.gateway.env.run(&["admin", "ingress", "grant", DOMAIN, "--cluster", &cluster]).map(drop)
}

fn add_http_route(kubectl: &Kubectl, host: &str) -> Result<()> {
    install_crds(kubectl)?;
    until("the class", WAIT_TIMEOUT, || Ok(kubectl.names(&["gatewayclasses"])?.len() == 1))?;
    let listener = json!({"name": "http", "protocol": "HTTP", "port": 80});
    apply(kubectl, "Gateway", "default", &json!({"gatewayClassName": "socialweb", "listeners": [listener]}))?;
    let route = json!({
        "parentRefs": [{"name": "site"}], "hostnames": [host],
        "rules": [{"backendRefs": [{"name": "shop", "port": 80}]}],
    });
    apply(kubectl, "HTTPRoute", "default", &route)
}
