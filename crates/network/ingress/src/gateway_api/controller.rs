//! The Gateway API controllers: create the built-in GatewayClass, write the status of this controller's objects, and
//! order the certificates of their host names. Routing does not depend on them.
//!
//! One reconcile handles a whole cluster.

use super::attachments::Attachments;
use super::objects::{
    GROUP, GatewayClass, GrpcRoute, HttpRoute, Object, Problem, Reference, Route, Spec, TcpRoute, TlsRoute, UdpRoute,
};
use super::status::{self, Environment};
use super::{CLASS_NAME, CONTROLLER_NAME, Gateways, cluster_with_changed_spec, resolve_backend};
use crate::certificates;
use crate::context::Context;
use crate::hosts::HostUser;
use crate::status::cluster_with_changed_grants;
use async_trait::async_trait;
use controller_runtime::{
    Action, ApiKind, BoxError, ClientError, Controller, ControllerOptions, EventRecorder, EventType, Informer,
    Informers, ObjectKey, Patch, Reconciler, Store,
};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::jiff::Timestamp;
use runtime::TaskSet;
use serde_json::{Value, json};
use std::sync::Arc;

/// A reconcile that waits for the API server leaves its worker, so few are needed.
const WORKERS: usize = 4;

pub(crate) fn spawn(
    context: &Arc<Context>,
    gateways: &Gateways,
    informers: &Informers,
    events: EventRecorder,
    tasks: &mut TaskSet,
) {
    let crds = informers.of::<CustomResourceDefinition>();
    let new_controller = |name: &'static str| {
        let crds = crds.store().clone();
        let controller = Controller::new(name, ControllerOptions { workers: WORKERS, ..ControllerOptions::default() });
        gateways.watch(controller).watch(&context.secrets, gateways.cluster_with_gateway()).watch(
            &context.cluster_objects,
            move |change| {
                let cluster = cluster_with_changed_grants(change).map(Arc::<str>::from);
                cluster
                    .filter(|cluster| served_kind(&crds, cluster, GatewayClass::kind()).is_some())
                    .into_iter()
                    .collect()
            },
        )
    };
    if context.certificate_source.is_some() {
        let reconciler = CertificateReconciler { context: context.clone(), events };
        new_controller("gateway-certificates").without_durable_timers().spawn(tasks, Arc::new(reconciler));
    }
    let reconciler = StatusReconciler {
        context: context.clone(),
        gateways: gateways.clone(),
        crds: crds.store().clone(),
        grpc_routes: informers.of(),
        tls_routes: informers.of(),
        tcp_routes: informers.of(),
        udp_routes: informers.of(),
    };
    new_controller("gateway-status")
        .watch(
            &crds,
            |change| if change.key.name.ends_with(GROUP) { vec![change.key.cluster.clone()] } else { Vec::new() },
        )
        .watch(&context.services, gateways.cluster_with_gateway())
        .watch(&reconciler.grpc_routes, cluster_with_changed_spec)
        .watch(&reconciler.tls_routes, cluster_with_changed_spec)
        .watch(&reconciler.tcp_routes, cluster_with_changed_spec)
        .watch(&reconciler.udp_routes, cluster_with_changed_spec)
        .spawn(tasks, Arc::new(reconciler));
}

/// Returns `kind` in a version that the cluster's CRD serves, unless that is missing or terminating. It prefers the
/// storage version, which needs no conversion.
fn served_kind(crds: &Store<CustomResourceDefinition>, cluster: &Arc<str>, kind: ApiKind) -> Option<ApiKind> {
    let crd = crds.get(&ObjectKey::new(cluster.clone(), "", kind.qualified()))?;
    let version = crd.spec.versions.iter().filter(|version| version.served).max_by_key(|version| version.storage)?;
    crd.metadata.deletion_timestamp.is_none().then(|| ApiKind { version: version.name.clone().into(), ..kind })
}

/// Treats a write as done if the object is gone, or if the tenant's schema or policies reject it. Retries would fail
/// too, and would keep the cluster from hibernating.
fn ignore_rejection<T>(cluster: &str, result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Ok(written) => Ok(Some(written)),
        Err(error) if error.api().is_some_and(|error| matches!(error.code, 400 | 404 | 405 | 410 | 413 | 422)) => {
            tracing::debug!(cluster, %error, "the cluster rejects a write of the Gateway API controller");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

struct StatusReconciler {
    context: Arc<Context>,
    gateways: Gateways,
    crds: Store<CustomResourceDefinition>,
    grpc_routes: Informer<GrpcRoute>,
    tls_routes: Informer<TlsRoute>,
    tcp_routes: Informer<TcpRoute>,
    udp_routes: Informer<UdpRoute>,
}

#[async_trait]
impl Reconciler<Arc<str>> for StatusReconciler {
    async fn reconcile(&self, cluster: &Arc<str>) -> Result<Action, BoxError> {
        let (context, gateways) = (&*self.context, &self.gateways);
        if context.clusters.get(cluster).is_none() {
            return Ok(Action::Done);
        }
        // One object that cannot be written must not block the others.
        let mut outcome = self.create_class(cluster).await;
        let attachments = match gateways.attachments(cluster).await {
            Some(attachments) => attachments,
            None => gateways.compute_attachments(cluster).await,
        };
        let state = ClusterState::read(context, cluster, &attachments).await?;
        for class in &attachments.classes {
            let status = status::of_class(class, state.now);
            outcome = outcome.and(self.write(cluster, &gateways.classes, class, Some(status)).await);
        }
        let route_counts = status::count_attached_routes(&attachments);
        for gateway in &attachments.gateways {
            let status = status::of_gateway(&attachments, gateway, &route_counts, &state);
            outcome = outcome.and(self.write(cluster, &gateways.gateways, &gateway.object, Some(status)).await);
        }
        for (route, _) in &attachments.routes {
            let status = status::of_http_route(&attachments, route, &state);
            outcome = outcome.and(self.write(cluster, &gateways.routes, route, status).await);
        }
        outcome = outcome.and(self.reject(&state, &gateways.routes, &attachments.other_routes).await);
        outcome = outcome.and(self.reject_kind(&state, &self.grpc_routes).await);
        outcome = outcome.and(self.reject_kind(&state, &self.tls_routes).await);
        outcome = outcome.and(self.reject_kind(&state, &self.tcp_routes).await);
        outcome.and(self.reject_kind(&state, &self.udp_routes).await)?;
        Ok(Action::Done)
    }
}

impl StatusReconciler {
    /// Creates the built-in class if the cluster has the CRD, and no class of that name.
    async fn create_class(&self, cluster: &Arc<str>) -> Result<(), ClientError> {
        let key = ObjectKey::new(cluster.clone(), "", CLASS_NAME);
        let is_missing = self.gateways.classes.store().get(&key).is_none();
        let Some(kind) = served_kind(&self.crds, cluster, GatewayClass::kind()).filter(|_| is_missing) else {
            return Ok(());
        };
        let class = json!({
            "apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"name": CLASS_NAME},
            "spec": {"controllerName": CONTROLLER_NAME, "description": "The server's built-in proxy"},
        });
        let client = self.context.client.cluster(cluster.clone());
        match client.dynamic(kind).create("", &class).await {
            Err(error) if error.is_already_exists() => Ok(()),
            result => ignore_rejection(cluster, result).map(drop),
        }
    }

    async fn reject_kind<const KIND: usize>(
        &self,
        state: &ClusterState<'_>,
        informer: &Informer<Route<KIND>>,
    ) -> Result<(), ClientError> {
        self.reject(state, informer, &informer.store().in_cluster(state.cluster)).await
    }

    /// Reports that routes are not served, and removes the entries of parents that this controller no longer has.
    async fn reject<const KIND: usize>(
        &self,
        state: &ClusterState<'_>,
        informer: &Informer<Route<KIND>>,
        routes: &[Arc<Route<KIND>>],
    ) -> Result<(), ClientError> {
        let mut outcome = Ok(());
        for route in routes {
            let status = status::of_unserved_route(state.attachments, route, state.now);
            outcome = outcome.and(self.write(state.cluster, informer, route, status).await);
        }
        outcome
    }

    /// Merges `status` into the object's status, unless that has the same fields already.
    async fn write<S: Spec>(
        &self,
        cluster: &Arc<str>,
        informer: &Informer<Object<S>>,
        object: &Object<S>,
        status: Option<Value>,
    ) -> Result<(), ClientError> {
        let differs =
            |status: &Value| status.as_object().into_iter().flatten().any(|(field, new)| object.status[field] != *new);
        let Some(status) = status.filter(differs) else { return Ok(()) };
        let Some(kind) = served_kind(&self.crds, cluster, Object::<S>::kind()) else { return Ok(()) };
        // The precondition protects the entries of other controllers, and an object whose class has just changed.
        let patch =
            Patch::Merge(json!({"metadata": {"resourceVersion": object.metadata.resource_version}, "status": status}));
        let client = self.context.client.cluster(cluster.clone());
        let result = client.dynamic(kind).patch_subresource(object.namespace(), object.name(), "status", &patch).await;
        if let Some(Ok(written)) = ignore_rejection(cluster, result)?.map(serde_json::from_value::<Object<S>>) {
            informer.store().observe(cluster, &written);
        }
        Ok(())
    }
}

struct ClusterState<'a> {
    context: &'a Context,
    cluster: &'a Arc<str>,
    attachments: &'a Attachments,
    now: Timestamp,
    subdomain: String,
    /// Has an entry for each listener.
    certificates: Vec<Result<(), Problem>>,
}

impl<'a> ClusterState<'a> {
    async fn read(
        context: &'a Context,
        cluster: &'a Arc<str>,
        attachments: &'a Attachments,
    ) -> Result<Self, ClientError> {
        let mut certificates = Vec::new();
        for (gateway, listener) in &attachments.listeners {
            certificates.push(match attachments.resolve_secret(gateway, listener) {
                None => Ok(()),
                Some(Err(problem)) => Err(problem),
                Some(Ok(secret)) => context.certificates.get(&secret).await?.map(drop).map_err(|error| {
                    let message = format!("cannot use Secret {}/{}: {error}", secret.namespace, secret.name);
                    Problem::new("InvalidCertificateRef", message)
                }),
            });
        }
        let subdomain = context.hosts.subdomain_of(cluster);
        Ok(Self { context, cluster, attachments, now: Timestamp::now(), subdomain, certificates })
    }
}

impl Environment for ClusterState<'_> {
    fn now(&self) -> Timestamp {
        self.now
    }

    fn address(&self) -> &str {
        &self.subdomain
    }

    fn lacks_certificate(&self, host: &str) -> bool {
        self.context.certificate_source.is_none()
            && certificates::default_covers(self.context, &self.subdomain)
            && !certificates::default_covers(self.context, host)
    }

    fn host_warning(&self, host: &str) -> Option<String> {
        let hosts = &self.context.hosts;
        if hosts.owner(host).as_ref() == Some(self.cluster) {
            return None;
        }
        if let Some(alias) = self.context.routes.copies.alias(self.cluster, host) {
            return Some(format!("this cluster is a copy and does not own the host {host}; it serves it as {alias}"));
        }
        let fix = if hosts.is_claimable(host) {
            "create the TXT record in the Events"
        } else {
            "ask the operator for a grant"
        };
        Some(format!("this cluster does not own the host {host}; use {} or a name below it, or {fix}", self.subdomain))
    }

    fn check_backend(&self, route: &HttpRoute, service: &Reference) -> Result<(), Problem> {
        resolve_backend(self.context, self.attachments, route, service).map(drop)
    }

    fn check_certificate(&self, listener: usize) -> Result<(), Problem> {
        self.certificates[listener].clone()
    }
}

/// Orders the certificates of a cluster's first host names in advance, and records each failure as an Event.
struct CertificateReconciler {
    context: Arc<Context>,
    events: EventRecorder,
}

#[async_trait]
impl Reconciler<Arc<str>> for CertificateReconciler {
    async fn reconcile(&self, cluster: &Arc<str>) -> Result<Action, BoxError> {
        let context = &*self.context;
        let Some(attachments) = context.routes.attachments(cluster).await else { return Ok(Action::Done) };
        let mut users = attachments.host_users();
        if let Some(gateway) = attachments.gateway_for_any_host() {
            users.insert(0, HostUser::new(gateway, [&*context.hosts.subdomain_of(cluster)]));
        }
        let hosts = users.iter().flat_map(|user| &user.hosts).map(String::as_str);
        let hosts = certificates::first_owned_hosts(context, cluster, hosts);
        let (action, failures) = certificates::order(context, cluster, hosts).await?;
        for (host, message) in failures {
            if let Some(user) = users.iter().find(|user| user.hosts.contains(&host)) {
                user.record(&self.events, cluster, EventType::Warning, "CertificateFailed", message);
            }
        }
        Ok(action)
    }
}
