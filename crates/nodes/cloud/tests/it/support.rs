//! A provider without a server around it.

use async_trait::async_trait;
use cloud::{Agent, Cloud, CloudNodes, Driver, DriverOptions, Environment, Limits, Options, Permission};
use compute_api::{Architecture, MachineId, MachineState, NodeProvider, NodeRequest, Secret};
use controller_runtime::{Client, FakeApi, InformerOptions, Informers};
use parking_lot::Mutex;
use runtime::BoxError;
use serde_json::json;
use simulated_cloud::{REGION, SimulatedCloud, TOKEN};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use store::Store;
use tempfile::TempDir;
use test_support::eventually;
use tokio::task::JoinSet;

pub(crate) const DRIVERS: [Driver; 3] = [Driver::Hetzner, Driver::DigitalOcean, Driver::Command];
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The state that outlives a provider.
pub(crate) struct Setup {
    pub(crate) simulator: SimulatedCloud,
    pub(crate) driver_options: DriverOptions,
    pub(crate) cloud: Arc<dyn Cloud>,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) server_id: String,
    pub(crate) options: Options,
    pub(crate) server: Arc<Server>,
    _directory: TempDir,
}

impl Setup {
    pub(crate) async fn new(driver: Driver) -> Self {
        let simulator = SimulatedCloud::start(None).expect("it starts");
        let directory = test_support::tempdir();
        let mut driver_options = DriverOptions::new(driver);
        driver_options.region = Some(REGION.to_owned());
        if driver == Driver::Command {
            driver_options.program = Some(simulator.write_command(directory.path()).expect("it is written"));
        } else {
            driver_options.endpoint = Some(simulator.url().parse().expect("it is a URL"));
        }
        let cloud = driver_options.open(Some(Secret::new(TOKEN))).expect("the options are valid");
        let store: Arc<dyn Store> = Arc::new(store::Memory::default());
        let server_id = cloud::prepare(&*store, driver).await.expect("the store works");
        let mut options = Options::new(Limits::new(Some(20), None).expect("it has a cap"));
        options.ticket = "ticket".to_owned();
        options.agents.push(Agent::new(
            Architecture::Amd64,
            "https://gateway.invalid/agent".to_owned(),
            "0".repeat(64),
        ));
        options.poll_interval = POLL_INTERVAL;
        Self {
            simulator,
            driver_options,
            cloud,
            store,
            server_id,
            options,
            server: Arc::default(),
            _directory: directory,
        }
    }

    /// Opens a provider that neither lists nor sweeps.
    pub(crate) async fn open_on(&self, cloud: Arc<dyn Cloud>, store: Arc<dyn Store>) -> Arc<CloudNodes> {
        let informers = Informers::new(&Client::new(Arc::new(FakeApi::default()), "root"), InformerOptions::default());
        let vault = Arc::new(vault::Embedded::new(store.clone()));
        let opened = CloudNodes::open(cloud, store, vault, &informers, self.server.clone(), self.options.clone()).await;
        Arc::new(opened.expect("the ledger exists"))
    }

    pub(crate) async fn start(&self) -> Running {
        let nodes = self.open_on(self.cloud.clone(), self.store.clone()).await;
        let mut supervisor = JoinSet::new();
        let supervised = nodes.clone();
        supervisor.spawn(async move { match supervised.supervise().await {} });
        Running { nodes, _supervisor: supervisor }
    }

    /// Waits for this many further calls that list the VMs.
    pub(crate) async fn wait_for_lists(&self, count: usize) {
        let list_count = || {
            let requests = self.simulator.requests();
            let is_list = |target: &str| {
                ["/v1/servers?", "/v2/droplets?", "/command/list"].iter().any(|path| target.starts_with(path))
            };
            requests.iter().filter(|request| is_list(&request.target)).count()
        };
        let expected = list_count() + count;
        eventually("further lists", || async { if list_count() >= expected { Ok(()) } else { Err(list_count()) } })
            .await;
    }
}

/// A provider with its supervisor. Dropping it stops both.
pub(crate) struct Running {
    pub(crate) nodes: Arc<CloudNodes>,
    _supervisor: JoinSet<()>,
}

impl Running {
    /// Waits until the machine runs or is lost.
    pub(crate) async fn settled_state(&self, id: &MachineId) -> MachineState {
        eventually("the machine's start or loss", || async {
            match self.nodes.observe(id).await {
                MachineState::Starting => Err("it is starting"),
                state => Ok(state),
            }
        })
        .await
    }

    pub(crate) async fn wait_for_loss(&self, id: &MachineId) -> String {
        eventually("the machine's loss", || async {
            match self.nodes.observe(id).await {
                MachineState::Lost { reason } => Ok(reason),
                state => Err(state),
            }
        })
        .await
    }

    /// Repeats the release until it succeeds, as the controller of the claims does.
    pub(crate) async fn release(&self, id: &MachineId) {
        eventually("the release", || self.nodes.release(id)).await;
    }
}

/// The name of the cluster of `cloud check`.
pub(crate) const CHECK_CLUSTER: &str = "cloud-check";

/// A single server, in which each machine has a claim unless a test removes it.
#[derive(Default)]
pub(crate) struct Server {
    pub(crate) unclaimed: Mutex<BTreeSet<MachineId>>,
    pub(crate) is_denied: Mutex<bool>,
    pub(crate) is_replaced: Mutex<bool>,
}

#[async_trait]
impl Environment for Server {
    async fn permission(&self, _: &str, cluster_name: &str) -> Result<Permission, BoxError> {
        if cluster_name == CHECK_CLUSTER {
            return Ok(Permission::Check);
        }
        Ok(if *self.is_denied.lock() { Permission::Denied } else { Permission::Allowed })
    }

    async fn has_claim(&self, _: &str, _: &str, id: &MachineId) -> Result<bool, BoxError> {
        Ok(!self.unclaimed.lock().contains(id))
    }

    async fn revoke_disks(&self, _: &MachineId) -> Result<(), BoxError> {
        Ok(())
    }

    async fn confirm_lease(&self) -> Result<(), BoxError> {
        Ok(())
    }

    async fn check_not_replaced(&self) -> Result<(), BoxError> {
        if *self.is_replaced.lock() { Err("it is replaced".into()) } else { Ok(()) }
    }

    async fn confirm_not_replaced(&self) -> Result<(), BoxError> {
        self.check_not_replaced().await
    }

    fn owns(&self, _: &str) -> bool {
        true
    }

    fn is_leader(&self) -> bool {
        true
    }

    fn is_reachable(&self) -> bool {
        true
    }
}

/// A request for the smallest node.
pub(crate) fn request(id: &str) -> NodeRequest {
    let boot_config = json!({
        "server": "https://server.invalid", "cluster": "shop", "nodeName": id, "certificateAuthority": "",
        "podCidr": "10.244.0.0/24", "clusterCidr": "10.244.0.0/16", "serviceCidr": "10.96.0.0/16",
        "clusterDns": "10.96.0.10", "clusterDomain": "cluster.local",
    });
    NodeRequest {
        id: MachineId(id.to_owned()),
        cluster: "shop".to_owned(),
        node_name: id.to_owned(),
        cpus: 1,
        memory_mib: 512,
        boot_config: boot_config.to_string(),
        join_secret: Secret::new(r#"{"token":"join-token"}"#),
    }
}
