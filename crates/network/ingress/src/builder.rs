//! Starts the proxy and its controllers, with the optional features that [`Options`] does not cover.

use crate::access::{Access, PrivateSites};
use crate::context::{Context, Replicas};
use crate::gateway_api::Gateways;
use crate::hosts::{Hosts, ServerHost, ServerNames};
use crate::routes::Routes;
use crate::short_names::ShortNames;
use crate::takedowns::Takedowns;
use crate::{Clusters, Options, PortReservations, RequestLog, TenantDomains};
use crate::{certificates, directory, domains, gateway_api, listener, load_balancer, status};
use api::takedown::Takedown;
use controller_runtime::{Client, EventOptions, EventRecorder, Informer, Informers};
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use std::sync::Arc;
use transport::certificates::CertificateSource;
use transport::drain::Drain;
use transport::owners::Owners;
use transport::tcp::Listener;

/// A proxy that has not started yet.
#[derive(Debug)]
pub struct Builder {
    options: Options,
    certificate_source: Option<Arc<dyn CertificateSource>>,
    tenant_domains: Option<TenantDomains>,
    short_names: Option<ShortNames>,
    public_port: Option<u16>,
    takedowns: Takedowns,
    private_sites: Option<PrivateSites>,
    request_log: Option<Arc<dyn RequestLog>>,
    server_names: ServerNames,
    serves_gateways: bool,
    drain: Drain,
    replicas: Option<Replicas>,
}

impl Builder {
    /// Creates a builder without optional features.
    pub fn new(options: Options) -> Self {
        Self {
            options,
            certificate_source: None,
            tenant_domains: None,
            short_names: None,
            public_port: None,
            takedowns: Takedowns::default(),
            private_sites: None,
            request_log: None,
            server_names: ServerNames::default(),
            serves_gateways: false,
            drain: Drain::default(),
            replicas: None,
        }
    }

    /// Obtains certificates for the host names that have no other one, and responds to the source's HTTP-01 challenges.
    pub fn certificates(self, certificate_source: Option<Arc<dyn CertificateSource>>) -> Self {
        Self { certificate_source, ..self }
    }

    /// Lets tenants claim their own domains with a DNS record.
    pub fn tenant_domains(self, tenant_domains: Option<TenantDomains>) -> Self {
        Self { tenant_domains, ..self }
    }

    /// Lets tenants choose host names one label below [`Options::domain`].
    pub fn short_names(self, short_names: ShortNames) -> Self {
        Self { short_names: Some(short_names), ..self }
    }

    /// Responds with `page` for the host names and clusters that are offline. The caller starts the informer.
    pub fn takedowns(self, informer: Informer<Takedown>, page: String) -> Self {
        Self { takedowns: Takedowns::new(informer, page), ..self }
    }

    /// Lets private clusters admit share links and members. Header secrets and exempt paths work without this.
    pub fn private_sites(self, private_sites: PrivateSites) -> Self {
        Self { private_sites: Some(private_sites), ..self }
    }

    /// Reports the requests and connections of the clusters to `log`.
    pub fn request_log(self, log: Arc<dyn RequestLog>) -> Self {
        Self { request_log: Some(log), ..self }
    }

    /// Serves Gateways and HTTPRoutes. The API server must serve the [`watched_crds`](crate::watched_crds).
    pub fn gateway_api(self) -> Self {
        Self { serves_gateways: true, ..self }
    }

    /// Registers connections and requests in `drain`, and stops accepting connections when it closes.
    pub fn drain(self, drain: Drain) -> Self {
        Self { drain, ..self }
    }

    /// Also accepts the clients of the clusters that other replicas own. The informers hold only this replica's clusters.
    pub fn replicas(self, owners: Arc<dyn Owners>, ports: Arc<dyn PortReservations>) -> Self {
        Self { replicas: Some(Replicas { owners, ports }), ..self }
    }

    /// Sets the HTTPS port of the [trusted proxies](Options::trusted_proxies), for redirects. The default is 443.
    pub fn public_port(self, public_port: Option<u16>) -> Self {
        Self { public_port, ..self }
    }

    /// Reserves a lowercase host name that the server itself serves on `https_port`, and redirects plain HTTP to that
    /// port. `*.NAME` stands for all names below `NAME`, at any depth.
    pub fn server_host(mut self, pattern: impl Into<String>, https_port: u16) -> Self {
        self.server_names.hosts.push(ServerHost { pattern: pattern.into(), https_port });
        self
    }

    /// Keeps tenants from claiming a domain or any name below it, like [`Options::domain`].
    pub fn server_domain(mut self, domain: impl Into<String>) -> Self {
        self.server_names.domains.push(domain.into());
        self
    }

    /// Starts the controllers, and serves HTTP and HTTPS on each listener. The caller starts the informers afterwards.
    pub fn start(
        self,
        listeners: Vec<Listener>,
        clusters: Arc<dyn Clusters>,
        client: &Client,
        informers: &Informers,
        tasks: &mut TaskSet,
    ) {
        let Self {
            options,
            certificate_source,
            tenant_domains,
            short_names,
            public_port,
            takedowns,
            private_sites,
            request_log,
            mut server_names,
            serves_gateways,
            drain,
            replicas,
        } = self;
        server_names.domains.push(options.domain.clone());
        let allows_claims = tenant_domains.is_some();
        let all_clusters = replicas.as_ref().map(|_| directory::start(client, &informers.of(), tasks));
        let hosts =
            Hosts::new(&options, server_names, allows_claims, clusters.clone(), informers, all_clusters.as_ref());
        let directory = all_clusters.unwrap_or_else(|| informers.of());
        let events = EventRecorder::start(client, "ingress-controller", EventOptions::default(), tasks);
        let shutdown = tasks.shutdown().clone();
        let access = Access::new(clusters.clone(), private_sites);
        let context = Context::new(clusters, client.clone(), informers, options, hosts, access, shutdown);
        let context = Context { takedowns, request_log, ..context };
        let gateways = serves_gateways.then(|| Gateways::new(informers, &context.options.domain));
        let routes = Routes { gateways: gateways.clone(), ..context.routes.clone() };
        let context =
            Arc::new(Context { routes, certificate_source, public_port, drain, directory, replicas, ..context });
        status::spawn(context.clone(), events.clone(), tasks);
        if context.certificate_source.is_some() {
            certificates::spawn(context.clone(), events.clone(), tasks);
        }
        if let Some(tenant_domains) = tenant_domains {
            domains::spawn(context.clone(), tenant_domains, events.clone(), tasks);
        }
        if let Some(short_names) = short_names {
            crate::short_names::spawn(context.clone(), short_names, events.clone(), tasks);
        }
        if let Some(gateways) = &gateways {
            gateway_api::spawn(&context, gateways, informers, events.clone(), tasks);
        }
        load_balancer::spawn(context.clone(), events, tasks);
        listener::serve_replicas(&context, tasks);
        let restart = || TaskPolicy::Restart(BackoffOptions::default());
        for listener in listeners {
            let context = context.clone();
            tasks.spawn("ingress listener", restart(), move || listener::serve(context.clone(), listener.clone()));
        }
        tasks.spawn("ingress connection pool", restart(), move || {
            let context = context.clone();
            async move {
                context.shutdown.unless_triggered(context.pool.close_expired_connections()).await;
                Ok(())
            }
        });
    }
}
