//! The state that the listeners and the controllers of this crate share.

use crate::access::Access;
use crate::copies::Copies;
use crate::domains::{self, Trigger};
use crate::endpoints::Endpoints;
use crate::error::Error;
use crate::hosts::Hosts;
use crate::limits::Limiter;
use crate::private_routes::PrivateRoutes;
use crate::proxy::Pool;
use crate::routes::Routes;
use crate::slow_start::SlowStart;
use crate::takedowns::Takedowns;
use crate::tls::SecretCertificates;
use crate::{Clusters, Options, PortReservations, RequestLog};
use api::Cluster;
use controller_runtime::{Client, Informer, Informers};
use k8s_openapi::api::core::v1::{Pod, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use runtime::{KeyedMutex, Shutdown};
use std::sync::{Arc, OnceLock};
use transport::certificates::CertificateSource;
use transport::drain::Drain;
use transport::owners::Owners;

/// The connection to the other replicas of the server.
#[derive(Clone, Debug)]
pub(crate) struct Replicas {
    pub(crate) owners: Arc<dyn Owners>,
    pub(crate) ports: Arc<dyn PortReservations>,
}

pub(crate) struct Context {
    pub(crate) options: Options,
    pub(crate) shutdown: Shutdown,
    pub(crate) drain: Drain,
    /// May act in every cluster.
    pub(crate) client: Client,
    /// Looks up and wakes clusters, and connects to their Pods.
    pub(crate) clusters: Arc<dyn Clusters>,
    /// Reports changes to the Cluster objects.
    pub(crate) cluster_objects: Informer<Cluster>,
    /// Has every cluster that lists a host name or a port, including those of other replicas.
    pub(crate) directory: Informer<Cluster>,
    pub(crate) replicas: Option<Replicas>,
    pub(crate) services: Informer<Service>,
    pub(crate) endpoint_slices: Informer<EndpointSlice>,
    pub(crate) pods: Informer<Pod>,
    pub(crate) secrets: Informer<Secret>,
    pub(crate) endpoints: Endpoints,
    pub(crate) hosts: Hosts,
    pub(crate) access: Arc<Access>,
    pub(crate) takedowns: Takedowns,
    pub(crate) request_log: Option<Arc<dyn RequestLog>>,
    pub(crate) routes: Routes,
    pub(crate) private_routes: PrivateRoutes,
    /// Lets each tenant read the routes of one hibernated cluster at a time.
    pub(crate) stored_route_reads: KeyedMutex<String>,
    pub(crate) certificates: SecretCertificates,
    pub(crate) certificate_source: Option<Arc<dyn CertificateSource>>,
    /// The HTTPS port of the trusted proxies.
    pub(crate) public_port: Option<u16>,
    /// Set if tenants may claim domains.
    pub(crate) domain_trigger: OnceLock<Trigger>,
    pub(crate) pool: Arc<Pool>,
    pub(crate) slow_start: SlowStart,
    pub(crate) connection_limiter: Arc<Limiter>,
    pub(crate) request_limiter: Arc<Limiter>,
}

impl Context {
    pub(crate) fn new(
        clusters: Arc<dyn Clusters>,
        client: Client,
        informers: &Informers,
        options: Options,
        hosts: Hosts,
        access: Arc<Access>,
        shutdown: Shutdown,
    ) -> Self {
        let copies = Copies::new(&options.domain, clusters.clone());
        Self {
            cluster_objects: informers.of(),
            directory: informers.of(),
            replicas: None,
            services: informers.of(),
            endpoint_slices: informers.of(),
            pods: informers.of(),
            secrets: informers.of(),
            endpoints: Endpoints::new(informers),
            hosts,
            access,
            stored_route_reads: KeyedMutex::default(),
            routes: Routes::new(informers, copies.clone()),
            private_routes: PrivateRoutes::new(informers, copies),
            certificates: SecretCertificates::new(client.clone(), informers.of().store().clone()),
            certificate_source: None,
            takedowns: Takedowns::default(),
            request_log: None,
            public_port: None,
            drain: Drain::default(),
            domain_trigger: OnceLock::new(),
            pool: Arc::default(),
            slow_start: SlowStart::default(),
            connection_limiter: Limiter::new(&options),
            request_limiter: Limiter::new(&options),
            options,
            shutdown,
            client,
            clusters,
        }
    }

    /// Returns the cluster that owns the host name that a client has requested.
    pub(crate) fn resolve(&self, host: &str) -> Option<Arc<str>> {
        let owner = self.hosts.owner(host);
        if owner.is_none() {
            domains::observe_unowned(self, host);
        }
        owner
    }

    /// Whether this replica owns a cluster.
    pub(crate) fn is_local(&self, cluster: &str) -> bool {
        self.replicas.as_ref().is_none_or(|replicas| replicas.owners.is_local(cluster))
    }

    /// Returns the error for an object that the caches lack. Only those of the cluster's owner show that it is absent.
    pub(crate) fn absence_error(&self, cluster: &str, error: Error) -> Error {
        if self.is_local(cluster) { error } else { Error::Moved }
    }

    /// Fails if the cluster's account has reached a monthly limit.
    pub(crate) fn check_monthly_limits(&self, cluster: &str) -> Result<(), Error> {
        self.clusters.limit_reached(cluster).map_or(Ok(()), |reason| Err(Error::Unavailable(reason.to_owned())))
    }

    /// Waits until the caches hold the cluster's objects, which they do not while it is hibernated.
    pub(crate) async fn load(&self, cluster: &str) -> Result<(), Error> {
        self.services.hibernation().wake(cluster).await.map_err(|error| {
            tracing::warn!(cluster, error = runtime::error_chain(&*error), "cannot load a hibernated cluster");
            Error::Unavailable("the cluster could not be loaded".to_owned())
        })
    }

    /// Waits until all caches are filled. Before that, valid requests would get 404.
    pub(crate) async fn synced(&self) {
        self.cluster_objects.synced().await;
        self.directory.synced().await;
        self.takedowns.synced().await;
        self.services.synced().await;
        self.endpoint_slices.synced().await;
        self.pods.synced().await;
        self.secrets.synced().await;
        self.routes.ingresses.synced().await;
        self.routes.classes.synced().await;
        if let Some(gateways) = &self.routes.gateways {
            gateways.synced().await;
        }
    }
}
