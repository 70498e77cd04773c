//! Decides which host names get an automatic certificate, and orders it when an Ingress appears.
//!
//! Any client can choose a TLS server name, and a cluster owns an unlimited number of names below its subdomain and its
//! wildcards. So only the subdomain itself and the exact hosts of Ingresses, Gateways, listeners and HTTPRoutes
//! can cause an order.

use crate::context::Context;
use crate::limits::tenant_of;
use crate::routes::{Routes, default_backend, host_of, named_hosts, rules};
use crate::status::ingress_controller;
use api::certificate_events::{FAILED, ISSUED, ORDERED, field_path};
use async_trait::async_trait;
use controller_runtime::{Action, BoxError, EventRecorder, EventType, ObjectKey, Reconciler};
use parking_lot::Mutex;
use runtime::TaskSet;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use transport::certificates::{Holder, PendingCertificate};

/// The number of certificates that an Ingress, or the Gateways of a cluster, order in advance. The first handshake
/// orders each of the others.
const MAX_ADVANCE_ORDERS: usize = 16;
/// A certificate that takes longer to get is reported as ordered.
const LOOKUP_WAIT: Duration = Duration::from_millis(250);
/// How long one reconcile waits for its orders.
const ORDER_WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// Requests the automatic certificate of a host name that `cluster` owns, if the name may have one.
pub(crate) async fn request<'a>(
    context: &'a Context,
    cluster: &'a Arc<str>,
    host: &'a str,
) -> Option<PendingCertificate<'a>> {
    if is_automatic(context, &context.routes, cluster, host).await {
        request_unchecked(context, cluster, host)
    } else {
        None
    }
}

/// Requests the certificate of a host name for which the cluster's owner has checked [`is_automatic`].
pub(crate) fn request_unchecked<'a>(
    context: &'a Context,
    cluster: &'a str,
    host: &'a str,
) -> Option<PendingCertificate<'a>> {
    Some(context.certificate_source.as_ref()?.certificate(host, Holder::Tenant(tenant_of(cluster))))
}

/// Whether a host name that `cluster` owns has a certificate, or can get one.
pub(crate) async fn has_tls(context: &Context, cluster: &Arc<str>, host: &str) -> bool {
    default_covers(context, host)
        || is_automatic(context, &context.routes, cluster, host).await
        || context.routes.tls_secret(cluster, host).await.is_some()
}

/// Whether a host name that `cluster` owns gets an automatic certificate, unless it has a TLS Secret.
pub(crate) async fn is_automatic(context: &Context, routes: &Routes, cluster: &Arc<str>, host: &str) -> bool {
    context.certificate_source.is_some()
        && !default_covers(context, host)
        && may_order(context, routes, cluster, host).await
}

/// Whether a host name that `cluster` owns may cause an order.
pub(crate) async fn may_order(context: &Context, routes: &Routes, cluster: &Arc<str>, host: &str) -> bool {
    host == context.hosts.subdomain_of(cluster) || routes.names_exactly(cluster, host).await
}

pub(crate) fn default_covers(context: &Context, host: &str) -> bool {
    context.options.default_certificate.as_ref().is_some_and(|default| default.covers(host))
}

/// Starts the controller that orders certificates in advance, and records the progress of each order as Events.
pub(crate) fn spawn(context: Arc<Context>, events: EventRecorder, tasks: &mut TaskSet) {
    let controller = ingress_controller("ingress-certificates", &context).without_durable_timers();
    controller.spawn(tasks, Arc::new(CertificateReconciler { context, events, unsettled: Mutex::default() }));
}

struct CertificateReconciler {
    context: Arc<Context>,
    events: EventRecorder,
    /// The host names of each Ingress whose last Event says that they lack a certificate.
    unsettled: Mutex<HashMap<ObjectKey, BTreeSet<String>>>,
}

#[async_trait]
impl Reconciler for CertificateReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let (context, cluster) = (&*self.context, &key.cluster);
        let ingress = context.routes.ingresses.store().get(key);
        let Some(ingress) = ingress.filter(|ingress| context.routes.is_served(cluster, ingress)) else {
            self.unsettled.lock().remove(key);
            return Ok(Action::Done);
        };
        let serves_any_host =
            default_backend(&ingress).is_some() || rules(&ingress).any(|rule| host_of(rule).is_empty());
        let subdomain = serves_any_host.then(|| context.hosts.subdomain_of(cluster));
        let hosts = first_owned_hosts(context, cluster, subdomain.as_deref().into_iter().chain(named_hosts(&ingress)));
        let record = |host: &str, type_: EventType, reason: &str, message: String| {
            self.events.record_for_field(cluster, &*ingress, field_path(host), type_, reason, message);
        };
        let mut unsettled = self.unsettled.lock().get(key).cloned().unwrap_or_default();
        unsettled.retain(|host| hosts.contains(host));
        let deadline = Instant::now() + LOOKUP_WAIT;
        for host in &hosts {
            if !unsettled.contains(host) && certificate_state(context, cluster, host, deadline).await? == State::Pending
            {
                let message = format!("waiting for a certificate for {host}");
                record(host, EventType::Normal, ORDERED, message);
                unsettled.insert(host.clone());
            }
        }
        let (action, failures) = order(context, cluster, hosts).await?;
        if !matches!(action, Action::After(POLL_INTERVAL)) {
            for host in unsettled.iter().filter(|host| !failures.iter().any(|(failed, _)| failed == *host)) {
                record(host, EventType::Normal, ISSUED, format!("{host} has a certificate"));
            }
            unsettled = failures.iter().map(|(host, _)| host.clone()).collect();
        }
        for (host, message) in failures {
            record(&host, EventType::Warning, FAILED, message);
        }
        if unsettled.is_empty() {
            self.unsettled.lock().remove(key);
        } else {
            self.unsettled.lock().insert(key.clone(), unsettled);
        }
        Ok(action)
    }

    fn forget(&self, key: &ObjectKey) {
        self.unsettled.lock().remove(key);
    }
}

#[derive(PartialEq)]
enum State {
    /// The host name has a certificate, or gets no automatic one.
    Available,
    Pending,
    Failed(String),
}

/// Orders the certificate of a host that has no other one, and waits for it until `deadline`. The order then continues.
async fn certificate_state(
    context: &Context,
    cluster: &Arc<str>,
    host: &str,
    deadline: Instant,
) -> Result<State, BoxError> {
    if crate::tls::valid_secret(context, cluster, host).await?.is_some() {
        return Ok(State::Available);
    }
    let Some(certificate) = request(context, cluster, host).await else { return Ok(State::Available) };
    Ok(match tokio::time::timeout_at(deadline, certificate).await {
        Ok(Ok(_)) => State::Available,
        Ok(Err(reason)) => State::Failed(format!("cannot obtain a certificate for {host}: {reason}")),
        Err(_) => State::Pending,
    })
}

/// Returns the first exact host names among `hosts` that the cluster owns.
pub(crate) fn first_owned_hosts<'a>(
    context: &Context,
    cluster: &Arc<str>,
    hosts: impl Iterator<Item = &'a str>,
) -> BTreeSet<String> {
    let mut distinct = BTreeSet::new();
    for host in hosts.filter(|host| !host.starts_with('*') && context.hosts.owner(host).as_ref() == Some(cluster)) {
        distinct.insert(host.to_owned());
        if distinct.len() == MAX_ADVANCE_ORDERS {
            break;
        }
    }
    distinct
}

/// Orders the certificates of the hosts that have no other one. Returns when to try again, and the host name and
/// message of each failure.
pub(crate) async fn order(
    context: &Context,
    cluster: &Arc<str>,
    hosts: BTreeSet<String>,
) -> Result<(Action, Vec<(String, String)>), BoxError> {
    let (deadline, mut failures) = (Instant::now() + ORDER_WAIT, Vec::new());
    for host in &hosts {
        match certificate_state(context, cluster, host, deadline).await? {
            State::Available => {}
            State::Failed(message) => failures.push((host.clone(), message)),
            // The next reconcile reports all failures.
            State::Pending => return Ok((Action::After(POLL_INTERVAL), Vec::new())),
        }
    }
    Ok((if failures.is_empty() { Action::Done } else { Action::After(RETRY_INTERVAL) }, failures))
}
