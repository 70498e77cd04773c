//! An API server and the standard controllers in the test's process, on an in-memory store.
//!
//! The tests run on a paused tokio clock, which advances only when every task is idle. A sleep therefore waits until
//! the controllers have finished, however slow the machine is.

use anyhow::{Context, Result, bail};
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::builtin::{self, base};
use apiserver::registry::LogicalClusterKind;
use apiserver::{Server, ServerBuilder};
use controller_runtime::{Client, InformerOptions, Informers, LogicalClusters as _};
use futures_util::StreamExt as _;
use runtime::{Shutdown, TaskSet};
use serde_json::Value;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use store::{KeyRange, WatchItem};

/// Longer than the controllers' polling intervals and first retries.
const QUIET_PERIOD: Duration = Duration::from_secs(10);
const MAX_QUIET_PERIODS: usize = 100;
const MAX_WRITES_PER_PERIOD: u64 = 400;

pub(super) struct ApiServer {
    pub(super) server: Server,
    pub(super) client: Client,
}

impl ApiServer {
    pub(super) async fn open() -> Result<Self> {
        let base_objects = |root_ca_pem: &str| {
            base::objects(&base::BaseParams {
                root_ca_pem: root_ca_pem.to_owned(),
                kubernetes_ip: Ipv4Addr::new(10, 96, 0, 1),
                dns_ip: Ipv4Addr::new(10, 96, 0, 10),
                api_server: (Ipv4Addr::LOCALHOST, 6443).into(),
                service_network: (Ipv4Addr::new(10, 96, 0, 0), 16),
            })
        };
        // Small pages make the lists of a few objects span several reads.
        let registry_options = apiserver::registry::Options { page_entries: 2, ..Default::default() };
        let (store, options) = (Arc::new(store::Memory::default()), apiserver::Options::default());
        let server =
            ServerBuilder::open(store, builtin::definitions(), base_objects, options, registry_options).await?.build();
        let groups = vec![GROUP_MASTERS.to_owned(), apiserver::GROUP_CONTROLLERS.to_owned()];
        let transport = server.local(UserInfo { name: "test".to_owned(), groups, ..UserInfo::default() });
        Ok(Self { server, client: Client::wildcard(Arc::new(transport)) })
    }

    pub(super) async fn create_cluster(&self, name: &str) -> Result<Client> {
        let authority = apiserver::pki::new_client_authority(name)?;
        self.server.registry().create_logical_cluster(name, LogicalClusterKind::Cluster, authority).await?;
        Ok(self.client.cluster(name))
    }

    /// Starts the standard controllers with new informers, as a process does.
    pub(super) fn start_controllers(&self) -> Controllers {
        let informers = Informers::new(&self.client, InformerOptions::default());
        let informers = Arc::new(informers.with_hibernation(self.server.hibernation_store()));
        let mut tasks = TaskSet::new(Shutdown::new());
        let root_ca = self.server.administration().certificate_authority();
        let options = controllers::Options::new(builtin::definitions(), root_ca);
        controllers::run(&self.client, &informers, options, &mut tasks);
        informers.start(&mut tasks);
        Controllers { informers, tasks }
    }

    /// Waits until nothing writes to the store.
    pub(super) async fn settle(&self) -> Result<()> {
        let registry = self.server.registry();
        for _ in 0..MAX_QUIET_PERIODS {
            let revision = registry.store().revision();
            let mut items = registry.store().watch(&KeyRange::prefix("r/"), revision).await?;
            let deadline = tokio::time::Instant::now() + QUIET_PERIOD;
            while let Ok(item) = tokio::time::timeout_at(deadline, items.next()).await {
                // Controllers in a busy loop would keep the clock from advancing.
                if let WatchItem::Changes { revision: latest, changes } = item.context("the watch ended")??
                    && latest.0 > revision.0 + MAX_WRITES_PER_PERIOD
                {
                    bail!("the controllers are in a loop; the last write was {changes:?}");
                }
            }
            if registry.store().revision() == revision {
                return Ok(());
            }
        }
        bail!("the controllers keep writing")
    }
}

pub(super) struct Controllers {
    pub(super) informers: Arc<Informers>,
    tasks: TaskSet,
}

impl Controllers {
    /// Tries to hibernate the given clusters without waiting for an idle period. Returns how many it hibernated.
    pub(super) async fn hibernate(&self, clusters: &[&str]) -> Result<usize> {
        let is_eligible = |cluster: &str| clusters.contains(&cluster);
        let result = self.informers.hibernation().hibernate_idle(Duration::ZERO, &is_eligible).await;
        result.map_err(anyhow::Error::from_boxed)
    }

    pub(super) async fn stop(self) -> Result<()> {
        self.tasks.shutdown().trigger();
        self.tasks.join(QUIET_PERIOD).await.context("the controllers did not stop")
    }
}

/// Creates or updates the object at `path` with server-side apply. Returns the status code.
pub(super) async fn apply(client: &Client, path: &str, object: &Value) -> Result<http::StatusCode> {
    let (path, body) = (format!("{path}?fieldManager=test&force=true"), object.to_string().into());
    Ok(client.raw(http::Method::PATCH, &path, "application/apply-patch+yaml", body).await?.status())
}
