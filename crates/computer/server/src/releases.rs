//! Connects the controller of apps' releases to the accounts' budgets, the nodes' tunnels and the sleep controller.

use crate::components::Core;
use api::Cluster;
use apiserver::Accounts;
use apiserver::streams::TunnelHub;
use async_trait::async_trait;
use atproto::Url;
use clusters::{SleepHook, Traffic};
use controller_runtime::{Client, Informers, Store};
use deploy::controller::{Answer, Clusters};
use http::{Request, header};
use http_body_util::Full;
use k8s_openapi::api::apps::v1::Deployment;
use runtime::{BoxError, TaskSet};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn start(core: &Core, informers: &Informers, traffic: &Traffic, tasks: &mut TaskSet) {
    let api = &core.api;
    let clusters = Arc::new(HostedClusters {
        client: api.client.clone(),
        accounts: api.server.accounts(),
        tunnels: api.tunnels.clone(),
        traffic: traffic.clone(),
    });
    let deployments = informers.of::<Deployment>().store().clone();
    traffic.set_sleep_hook(Box::new(LogSaver { clusters: Arc::downgrade(&clusters), deployments }));
    deploy::controller::start(clusters, informers, tasks);
}

struct LogSaver {
    /// They hold the [`Traffic`] that owns this hook.
    clusters: Weak<HostedClusters>,
    deployments: Store<Deployment>,
}

#[async_trait]
impl SleepHook for LogSaver {
    async fn before_sleep(&self, cluster: &Cluster) {
        if let Some((clusters, name)) = self.clusters.upgrade().zip(cluster.status.logical_cluster.as_deref()) {
            deploy::controller::save_logs(&*clusters, &self.deployments, name).await;
        }
    }
}

struct HostedClusters {
    client: Client,
    accounts: Accounts,
    tunnels: Arc<TunnelHub>,
    traffic: Traffic,
}

#[async_trait]
impl Clusters for HostedClusters {
    fn get(&self, cluster: &str) -> Option<Arc<Cluster>> {
        self.traffic.cluster(cluster)
    }

    async fn client(&self, cluster: &str) -> Result<Client, BoxError> {
        Ok(self.client.cluster(cluster).charged_to(&self.accounts.call_budget_in(cluster).await?))
    }

    async fn request(&self, cluster: &str, node: &str, address: SocketAddr, url: &Url) -> Answer {
        let target = url.query().map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path()));
        let request = Request::get(target)
            .header(header::HOST, url.authority())
            .header(header::USER_AGENT, transport::http_client::USER_AGENT)
            .header("x-forwarded-proto", url.scheme());
        let Ok(request) = request.body(Full::default()) else { return Answer::Unreachable };
        let Ok(stream) = TunnelHub::connect(&self.tunnels, cluster, node, address).await else {
            return Answer::Unreachable;
        };
        let exchange = transport::http1::exchange(stream, request, |response| std::future::ready(response.status()));
        match tokio::time::timeout(RESPONSE_TIMEOUT, exchange).await {
            Ok(Ok(status)) => Answer::Status(status.as_u16()),
            Ok(Err(_)) => Answer::NotHttp,
            Err(_) => Answer::Silent,
        }
    }
}
