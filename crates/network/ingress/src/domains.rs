//! The domain controller: lets a cluster claim a tenant's own domain with a DNS record.
//!
//! A host name that an Ingress, Gateway or HTTPRoute uses and its cluster does not own is *pending*. It becomes
//! *verified* when its TXT record has the cluster's value, and stays so until no object uses it or another cluster
//! verifies it. Verified names are not looked up again, so they need no timer and outlast a DNS outage. Both lists are
//! annotations of the Cluster object, which a tenant cannot write and a copy of the cluster does not inherit.
//!
//! One reconcile handles a whole cluster. A hibernated cluster is not polled, but a request for one of its pending
//! names causes a lookup.

mod claims;
mod dns;

use crate::context::Context;
use crate::hosts::HostUser;
use crate::limits::tenant_of;
use crate::routes::named_hosts;
use api::Cluster;
use async_trait::async_trait;
use claims::{Claims, Obstacle};
use controller_runtime::{
    Action, BoxError, Controller, ControllerOptions, EventRecorder, EventType, Patch, Queue, Reconciler,
};
use futures_util::future::join_all;
use parking_lot::Mutex;
use runtime::{Rate, RateLimiter, TaskSet};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use transport::owners::{self, Owners};

/// The name under which a replica reports a request for a pending name to the cluster's owner.
const TRIGGER_SERVICE: &str = "ingress-domains";
/// A cluster polls after half of the time that its newest pending name has waited, within these bounds.
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(900);
/// A tenant gets one DNS lookup per interval, after a burst of this many per domain that it may have.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(2);
const LOOKUP_BURST_PER_DOMAIN: u32 = 5;
/// Requests for a pending name cause at most one reconcile per interval.
const REQUEST_TRIGGER_INTERVAL: Duration = Duration::from_secs(10);
/// Limits the warnings that a cluster has at one time, because many Ingresses can name the same host.
const MAX_EVENTS: usize = 256;

/// The settings for tenants' own domains.
#[derive(Clone, Debug)]
pub struct TenantDomains {
    /// The recursive DNS server for the lookups. The default is the host's resolver.
    pub dns_server: Option<SocketAddr>,
    /// Maximum verified host names of one tenant, and separately unverified host names of one cluster.
    pub max_per_tenant: u16,
}

impl Default for TenantDomains {
    fn default() -> Self {
        Self { dns_server: None, max_per_tenant: 20 }
    }
}

impl TenantDomains {
    /// Looks up the challenge record of `host`, which need not exist.
    ///
    /// # Errors
    /// If the resolver does not respond, or reports a failure.
    pub async fn check_resolver(&self, host: &str) -> Result<(), BoxError> {
        dns::challenge_values(self.dns_server, host).await.map(drop)
    }
}

/// Lets a request for a pending name start its verification.
pub(crate) struct Trigger {
    queue: Queue<Arc<str>>,
    limiter: RateLimiter<String>,
}

/// Reports a request for a host name without an owner.
pub(crate) fn observe_unowned(context: &Context, host: &str) {
    if let Some(Trigger { queue, limiter }) = context.domain_trigger.get()
        && let Some((name, clusters)) = context.hosts.pending_claim(host)
        && limiter.try_take(name, 1, Instant::now())
    {
        for cluster in clusters {
            match context.replicas.as_ref().filter(|_| !context.is_local(&cluster)) {
                Some(replicas) => drop(runtime::spawn(trigger_owner(replicas.owners.clone(), cluster))),
                None => drop(queue.add(cluster)),
            }
        }
    }
}

async fn trigger_owner(owners: Arc<dyn Owners>, cluster: Arc<str>) {
    if let Err(error) = owners::open(&*owners, TRIGGER_SERVICE, &cluster, "", Ipv4Addr::UNSPECIFIED.into()).await {
        tracing::debug!(cluster = &*cluster, %error, "cannot report a request for a pending domain");
    }
}

/// Reconciles each cluster that another replica's [`trigger_owner`] names.
fn serve_triggers(owners: &Arc<dyn Owners>, queue: Queue<Arc<str>>, tasks: &TaskSet) {
    let handler_owners = owners.clone();
    let handler: owners::Handler = Box::new(move |mut stream, _| {
        let (owners, queue) = (handler_owners.clone(), queue.clone());
        Box::pin(async move {
            if let Ok((cluster, _)) = owners::accept(&*owners, &mut stream).await {
                queue.add(cluster.into());
            }
        })
    });
    owners.serve(TRIGGER_SERVICE, tasks, handler);
}

pub(crate) fn spawn(context: Arc<Context>, options: TenantDomains, events: EventRecorder, tasks: &mut TaskSet) {
    let controller = Controller::<Arc<str>>::new("ingress-domains", ControllerOptions::default());
    // An incomplete directory would release domains.
    let controller = controller.require(&context.directory);
    let queue = controller.queue().clone();
    if let Some(replicas) = &context.replicas {
        serve_triggers(&replicas.owners, queue.clone(), tasks);
    }
    let limiter = RateLimiter::new(Rate::new(REQUEST_TRIGGER_INTERVAL, 1), usize::MAX);
    context.domain_trigger.get_or_init(|| Trigger { queue: queue.clone(), limiter });
    // The reconciler ignores a cluster's Ingresses until it is loaded, so reconcile it again afterwards.
    let (clusters, routes) = (context.clusters.clone(), context.routes.clone());
    context.routes.ingresses.hibernation().subscribe(move |name| {
        let has_claims = clusters.get(name).is_some_and(|cluster| Claims::of(&cluster) != Claims::default());
        if has_claims || routes.exist_in(name) {
            queue.add(name.clone());
        }
    });
    let lookup_rate = Rate::new(LOOKUP_INTERVAL, u32::from(options.max_per_tenant) * LOOKUP_BURST_PER_DOMAIN);
    let reconciler = DomainReconciler {
        context: context.clone(),
        options,
        events,
        lookups: RateLimiter::new(lookup_rate, usize::MAX),
        write_lock: tokio::sync::Mutex::default(),
        progress: Mutex::default(),
    };
    let routes = context.routes.clone();
    let controller = match &routes.gateways {
        Some(gateways) => gateways.watch(controller),
        None => controller,
    };
    controller
        .reconcile_hibernated()
        .without_durable_timers()
        .watch(&context.routes.ingresses, |change| {
            let is_relevant = change.before.iter().chain(&change.after).any(|side| named_hosts(side).next().is_some());
            if is_relevant { vec![change.key.cluster.clone()] } else { Vec::new() }
        })
        .watch(&context.routes.classes, |change| vec![change.key.cluster.clone()])
        .watch(&context.cluster_objects, move |change| {
            let owned = |cluster: &Option<Arc<Cluster>>| -> Vec<String> {
                let hosts = cluster.iter().flat_map(|cluster| cluster.own_hosts());
                hosts.map(str::to_owned).collect()
            };
            let Some(name) = change.object().status.logical_cluster.as_deref() else { return Vec::new() };
            // The Ingresses of a fork, import or restore can reach the caches before its Cluster does.
            let may_lack_claims = Claims::of(change.object()) == Claims::default() && routes.exist_in(name);
            let is_relevant = may_lack_claims || owned(&change.before) != owned(&change.after);
            if is_relevant { vec![name.into()] } else { Vec::new() }
        })
        .spawn(tasks, Arc::new(reconciler));
}

struct DomainReconciler {
    context: Arc<Context>,
    options: TenantDomains,
    events: EventRecorder,
    /// The DNS lookups of each tenant.
    lookups: RateLimiter<String>,
    /// Held from reading claims to writing them, because a reconcile also changes those of other clusters.
    write_lock: tokio::sync::Mutex<()>,
    /// Has an entry for each cluster that is being polled.
    progress: Mutex<BTreeMap<Arc<str>, Progress>>,
}

/// The state of a cluster that waits for DNS records.
struct Progress {
    /// The time at which the newest pending name appeared.
    since: Instant,
    pending: BTreeSet<String>,
    /// The object's UID, host name and cause of the latest Events. Repeating them would prevent hibernation.
    reported: BTreeSet<(Option<String>, String, Obstacle)>,
}

/// The result of verifying each name.
type Outcomes = BTreeMap<String, Result<(), Obstacle>>;

#[async_trait]
impl Reconciler<Arc<str>> for DomainReconciler {
    async fn reconcile(&self, name: &Arc<str>) -> Result<Action, BoxError> {
        let Some(value) = self.context.clusters.get(name).and_then(|cluster| cluster.challenge_value()) else {
            self.progress.lock().remove(name);
            return Ok(Action::Done);
        };
        let users = self.host_users(name).await;
        let mut outcomes = Outcomes::new();
        if let Some(users) = &users {
            let limit = self.limit();
            let excess = self.follow_users(name, users).await?;
            outcomes.extend(excess.into_iter().take(limit).map(|host| (host, Err(Obstacle::TooManyPending(limit)))));
        }
        let pending = self.context.clusters.get(name).map(|cluster| Claims::of(&cluster).pending).unwrap_or_default();
        let lookup_count = u32::try_from(pending.len())?;
        if lookup_count > 0 && !self.lookups.try_take(tenant_of(name).to_owned(), lookup_count, Instant::now()) {
            if users.is_some() {
                return Ok(Action::After(LOOKUP_INTERVAL * lookup_count));
            }
        } else {
            let records = join_all(pending.iter().map(|host| dns::challenge_values(self.options.dns_server, host)));
            for (host, record) in std::iter::zip(&pending, records.await) {
                let outcome = match record {
                    Ok(record) => self.verify(name, &value, host, &record).await?,
                    Err(error) => {
                        tracing::debug!(cluster = &**name, host, %error, "cannot look up the record of a domain");
                        Err(Obstacle::LookupFailed)
                    }
                };
                outcomes.insert(host.clone(), outcome);
            }
        }
        let Some(users) = users else {
            self.progress.lock().remove(name);
            return Ok(Action::Done);
        };
        Ok(self.report(name, &value, &users, &outcomes))
    }

    fn forget(&self, name: &Arc<str>) {
        self.progress.lock().remove(name);
    }
}

impl DomainReconciler {
    fn limit(&self) -> usize {
        self.options.max_per_tenant.into()
    }

    /// Returns the objects of this controller that use host names, or `None` if the cluster is not in the caches.
    async fn host_users(&self, name: &Arc<str>) -> Option<Vec<HostUser>> {
        let routes = &self.context.routes;
        let is_loaded = || routes.ingresses.hibernation().is_loaded(name);
        let ingresses = is_loaded().then(|| routes.ingresses.store().in_cluster(name))?;
        let served = ingresses.iter().filter(|ingress| routes.is_served(name, ingress));
        let mut users: Vec<_> = served.map(|ingress| HostUser::new(&**ingress, named_hosts(ingress))).collect();
        if let Some(attachments) = routes.attachments(name).await {
            users.extend(attachments.host_users());
        }
        // An incomplete list would release domains.
        is_loaded().then_some(users)
    }

    /// Makes the claims match the hosts of `users`. Returns the names that exceed the limit of pending names.
    async fn follow_users(&self, name: &Arc<str>, users: &[HostUser]) -> Result<Vec<String>, BoxError> {
        let Context { hosts, clusters, .. } = &*self.context;
        let named: BTreeSet<String> = users.iter().flat_map(|user| &user.hosts).cloned().collect();
        let needs_claim = |host: &&String| hosts.is_claimable(host) && hosts.owner(host).as_ref() != Some(name);
        // Another cluster may take a name before the lock is held. That write causes another reconcile.
        let unowned: BTreeSet<String> = named.iter().filter(needs_claim).cloned().collect();
        let _lock = self.write_lock.lock().await;
        let Some(cluster) = clusters.get(name) else { return Ok(Vec::new()) };
        let mut claims = Claims::of(&cluster);
        claims.follow(&named, &unowned, self.limit());
        self.store(name, &cluster, &claims).await?;
        Ok(unowned.difference(&claims.pending).cloned().collect())
    }

    /// Gives a pending name to the cluster if `record` proves its claim.
    async fn verify(
        &self,
        name: &Arc<str>,
        value: &str,
        host: &str,
        record: &BTreeSet<String>,
    ) -> Result<Result<(), Obstacle>, BoxError> {
        let Context { hosts, clusters, .. } = &*self.context;
        let _lock = self.write_lock.lock().await;
        let others = hosts.verifiers(host).into_iter().filter(|verifier| verifier != name);
        let others: Vec<_> = others.filter_map(|other| Some((hosts.cluster(&other)?, other))).collect();
        let other_values: Vec<_> = others.iter().filter_map(|(cluster, _)| cluster.challenge_value()).collect();
        if let Err(obstacle) = claims::check_record(record, value, &other_values) {
            return Ok(Err(obstacle));
        }
        if hosts.count_verified_except(tenant_of(name), host) >= self.limit() {
            return Ok(Err(Obstacle::TooManyVerified(self.limit())));
        }
        // The previous cluster loses the name first, so that a crash cannot leave it with two.
        for (cluster, other) in &others {
            let mut claims = Claims::of(cluster);
            claims.verified.remove(host);
            self.store(other, cluster, &claims).await?;
        }
        let cluster = clusters.get(name).ok_or("the cluster has been deleted")?;
        let mut claims = Claims::of(&cluster);
        claims.pending.remove(host);
        claims.verified.insert(host.to_owned());
        self.store(name, &cluster, &claims).await?;
        tracing::info!(cluster = &**name, host, "verified a tenant's domain");
        Ok(Ok(()))
    }

    /// Writes the annotations if they have changed. The caller holds the write lock.
    async fn store(&self, name: &str, cluster: &Cluster, claims: &Claims) -> Result<(), BoxError> {
        if Claims::of(cluster) == *claims {
            return Ok(());
        }
        let workspace = self.context.client.cluster(api::account::workspace_of(name));
        let mut patch = json!({"metadata": {"uid": cluster.metadata.uid, "annotations": claims.annotations()}});
        // The lock does not exclude the writes of another replica to its own clusters.
        let is_local = self.context.clusters.get(name).is_some();
        if !is_local {
            patch["metadata"]["resourceVersion"] = json!(cluster.metadata.resource_version);
        }
        let object_name = cluster.metadata.name.as_deref().unwrap_or_default();
        let updated: Cluster = workspace.patch("", object_name, &Patch::Merge(patch)).await?;
        let informer = if is_local { &self.context.cluster_objects } else { &self.context.directory };
        informer.store().observe(workspace.cluster_name(), &updated);
        Ok(())
    }

    /// Records an Event for each new outcome, and schedules the next lookups.
    fn report(&self, name: &Arc<str>, value: &str, users: &[HostUser], outcomes: &Outcomes) -> Action {
        let previous = self.progress.lock().remove(name);
        let mut reported = BTreeSet::new();
        for user in users {
            for (host, outcome) in outcomes.iter().filter(|(host, _)| user.hosts.contains(*host)) {
                let Err(obstacle) = *outcome else {
                    let message = format!("this cluster now serves {host}");
                    user.record(&self.events, name, EventType::Normal, "DomainVerified", message);
                    continue;
                };
                if reported.len() == MAX_EVENTS {
                    continue;
                }
                let event = (user.object.uid.clone(), host.clone(), obstacle);
                if !previous.as_ref().is_some_and(|previous| previous.reported.contains(&event)) {
                    let message = obstacle.describe(host, value);
                    user.record(&self.events, name, EventType::Warning, "DomainNotVerified", message);
                }
                reported.insert(event);
            }
        }
        let failed = outcomes.iter().filter(|(_, outcome)| outcome.is_err());
        let pending: BTreeSet<String> = failed.map(|(host, _)| host.clone()).collect();
        if pending.is_empty() {
            return Action::Done;
        }
        let unchanged = previous.filter(|previous| pending.is_subset(&previous.pending));
        let since = unchanged.map_or_else(Instant::now, |previous| previous.since);
        self.progress.lock().insert(name.clone(), Progress { since, pending, reported });
        Action::After((since.elapsed() / 2).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL))
    }
}
