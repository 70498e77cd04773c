//! The server of a search, with a heavy account that runs a site and a quiet account.

use super::super::LAUNCHER;
use super::super::client::Api;
use super::calls::{self, Call};
use super::meter;
use anyhow::{Context, Result};
use e2e::gateway::{Credential, string};
use e2e::ingress::{LISTEN_FLAG, Site};
use e2e::market::{Launch, Market, MarketOptions, Network};
use e2e::{Artifacts, IMAGE, Mode, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::time::Duration;

/// The name of each account's cluster.
pub(super) const CLUSTER: &str = "main";
/// The name of the heavy account's Deployment, Service and Ingress.
pub(super) const APP: &str = "web";
/// A path of the heavy account's site for which no Pod listens, so that its requests wait.
pub(super) const UNSERVED_PATH: &str = "/unserved";
const CLUSTERS: &str = "/apis/socialweb.computer/v1alpha1/clusters";
/// A server that keeps more of the memory of earlier cases could hide the next one's in it.
const MAX_KEPT_BYTES: u64 = 160 << 20;

/// The clients of the heavy account.
#[derive(Clone)]
pub(super) struct Account {
    pub(super) workspace: Api,
    pub(super) cluster: Api,
    /// The credential of the node that runs the site.
    pub(super) node: Api,
    pub(super) node_name: String,
    /// The `spec.request` of a CertificateSigningRequest.
    pub(super) certificate_request: String,
    pub(super) site: Site,
    pub(super) gateway_url: atproto::Url,
    pub(super) session_cookie: String,
}

/// A request that reads what the heavy account has stored.
pub(super) struct Reader {
    pub(super) call: Call,
    /// Its duration while the account has stored nothing.
    pub(super) usual: Duration,
}

pub(super) struct Scene {
    market: Market,
    pub(super) pid: u32,
    pub(super) operator: Api,
    /// The path at which the operator reads the heavy account's charge.
    pub(super) usage_path: String,
    pub(super) heavy: Account,
    pub(super) readers: Vec<Reader>,
    pub(super) quiet: Api,
    pub(super) quiet_site: Site,
    idle_bytes: u64,
}

impl Scene {
    pub(super) fn start() -> Result<Self> {
        let market = start_market()?;
        let heavy = create_account(&market)?;
        let operator = Api::operator(&market.gateway.env)?;
        let quiet_workspace = operator.create_workspace("quiet")?;
        let quiet = quiet_workspace.create_cluster(CLUSTER)?;
        let quiet_site = wait_for_site(&quiet_workspace)?;
        let mut readers = Vec::new();
        for call in calls::readers(&heavy)? {
            let usual = call.fastest_of(3, Duration::ZERO, &heavy)?;
            readers.push(Reader { call, usual });
        }
        let workspace = api::account::workspace_name(market.tenant.did.as_str());
        let usage_path = format!("/apis/tenancy.kcp.io/v1alpha1/workspaces/{workspace}/usage");
        let pid = market.gateway.env.pid()?;
        let idle_bytes = meter::resident_bytes(pid).context("the server has exited")?;
        Ok(Self { market, pid, operator, usage_path, heavy, readers, quiet, quiet_site, idle_bytes })
    }

    /// Whether the last case has left the account and the server as they were.
    pub(super) fn is_reusable(&self) -> bool {
        let is_small = || meter::resident_bytes(self.pid).is_some_and(|bytes| bytes < self.idle_bytes + MAX_KEPT_BYTES);
        let is_signed_in = Call::query("computer.socialweb.gateway.getSession", "").send(&self.heavy).ok() == Some(200);
        // A route can revoke the kubeconfigs and leave the session.
        let is_accepted = |api: &Api| api.get("/api").is_ok_and(|reply| reply.status == 200);
        is_signed_in
            && [&self.heavy.workspace, &self.heavy.cluster, &self.heavy.node].into_iter().all(is_accepted)
            && Call::Visit.send(&self.heavy).ok() == Some(200)
            && until("the release of memory", Duration::from_secs(3), || Ok(is_small())).is_ok()
    }

    pub(super) fn stop(self) -> Result<()> {
        self.market.gateway.env.discard()?;
        self.market.relay.teardown()
    }
}

/// Starts a market without bidders, whose gateway has the memory limit. `E2E_SEARCH_PROGRAM` selects another build.
fn start_market() -> Result<Market> {
    let launcher = LAUNCHER.iter().map(|word| (*word).to_owned()).collect();
    let gateway = Launch { launcher, ..Launch::with_flags(&["--gateway-rate-limit=100000", LISTEN_FLAG]) };
    let options = MarketOptions { gateway, ..MarketOptions::with_mode(Mode::ChildProcess, 0) };
    let mut artifacts = Artifacts::from_environment()?;
    if let Some(program) = std::env::var_os("E2E_SEARCH_PROGRAM") {
        artifacts.program = program.into();
    }
    Market::start_on(artifacts, Network::local()?, options)
}

fn create_account(market: &Market) -> Result<Account> {
    let Market { gateway, session, .. } = market;
    let kubectl = market.cluster(CLUSTER, &["--node-provider=local"])?;
    let cluster = Api::from_kubeconfig(&std::fs::read_to_string(kubectl.kubeconfig())?)?;
    let issued = gateway.call(session, "getWorkspaceKubeconfig", &json!({}))?;
    let workspace = Api::from_kubeconfig(&string(&issued["kubeconfig"])?)?;
    let settings = json!({"spec": {"sleep": {"after": "24h"}, "nodes": {"max": 1}}});
    workspace.patch(&format!("{CLUSTERS}/{CLUSTER}"), &settings)?.ok()?;

    let metadata = json!({"name": APP, "labels": {"app": APP}});
    let container = json!({"name": APP, "image": IMAGE, "command": ["simulated-kv", "80", "/"]});
    let template = json!({"metadata": {"labels": {"app": APP}}, "spec": {"containers": [container]}});
    let deployment = json!({"selector": {"matchLabels": {"app": APP}}, "template": template});
    let ports = json!([{"name": "served", "port": 80}, {"name": "unserved", "port": 81, "targetPort": "absent"}]);
    let service = json!({"selector": {"app": APP}, "ports": ports});
    let backend = |port: u16| json!({"service": {"name": APP, "port": {"number": port}}});
    let unserved = json!({"path": UNSERVED_PATH, "pathType": "Exact", "backend": backend(81)});
    let ingress = json!({"defaultBackend": backend(80), "rules": [{"http": {"paths": [unserved]}}]});
    let objects = [
        ("/apis/apps/v1/namespaces/default/deployments", deployment),
        ("/api/v1/namespaces/default/services", service),
        ("/apis/networking.k8s.io/v1/namespaces/default/ingresses", ingress),
    ];
    for (collection, spec) in objects {
        cluster.create(collection, &json!({"metadata": metadata, "spec": spec}))?;
    }
    let site = wait_for_site(&workspace)?;
    site.wait_for("/", 200, "")?;

    let node_name = string(&cluster.get("/api/v1/nodes")?.ok()?["items"][0]["metadata"]["name"])?;
    let (node, request) = cluster.as_node(&node_name)?;
    let certificate_request = data_encoding::BASE64.encode(request.as_bytes());
    let Credential::Cookie(session_cookie) = session.clone() else { anyhow::bail!("the session has no cookie") };
    Ok(Account {
        workspace,
        cluster,
        node,
        node_name,
        certificate_request,
        site,
        gateway_url: gateway.url.clone(),
        session_cookie,
    })
}

fn wait_for_site(workspace: &Api) -> Result<Site> {
    let mut cluster = Value::Null;
    until("the cluster's URL", WAIT_TIMEOUT, || {
        cluster = workspace.get(&format!("{CLUSTERS}/{CLUSTER}"))?.ok()?;
        Ok(cluster["status"]["ingressUrl"].is_string())
    })?;
    Site::of_cluster(&cluster)
}
