//! The controller of [short names](api::short_names). One reconcile handles a whole cluster.
//!
//! A name is reserved before the Cluster lists it, and released after the Cluster has stopped listing it. A periodic sweep
//! releases the names of deleted clusters, and frees those whose hold has ended.

mod reservations;

pub use reservations::{NameReservations, Reservation};

use crate::context::Context;
use api::Cluster;
use api::account::ROOT;
use api::short_names::{
    HOSTS_ANNOTATION, MAX_PER_ACCOUNT, MAX_PER_CLUSTER, MOVE_ANNOTATION, REFUSED_ANNOTATION, REQUEST_ANNOTATION,
    Refusal, check_label, requested_labels,
};
use async_trait::async_trait;
use controller_runtime::{Action, BoxError, Controller, ControllerOptions, EventRecorder, Patch, Reconciler};
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::jiff::Timestamp;
use reservations::account_or_root;
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const SWEEP_INTERVAL: Duration = Duration::from_secs(600);
/// The cluster that has a name may be in its deletion, or the Cluster may get the permission to move it.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const MAX_LABEL_BYTES: usize = 63;

/// The settings for short names.
#[derive(Clone)]
pub struct ShortNames {
    /// The store of the reservations.
    pub reservations: Arc<dyn NameReservations>,
    /// Whether an account can take a name that it does not hold yet.
    pub allows_new: bool,
}

impl ShortNames {
    /// Returns settings that allow new names.
    pub fn new(reservations: Arc<dyn NameReservations>) -> Self {
        Self { reservations, allows_new: true }
    }
}

impl std::fmt::Debug for ShortNames {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShortNames").field("allows_new", &self.allows_new).finish_non_exhaustive()
    }
}

/// Returns the host names that an Ingress asks for. It omits text that the Cluster's annotations could not hold.
pub(crate) fn requested_hosts(context: &Context, cluster: &Cluster, ingress: &Ingress) -> impl Iterator<Item = String> {
    let annotation = move |key: &str| ingress.metadata.annotations.as_ref()?.get(key).map(String::as_str);
    let is_label = |label: &&str| {
        label.len() <= MAX_LABEL_BYTES && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let labels = requested_labels(cluster.metadata.name.as_deref().unwrap_or_default(), annotation);
    labels.take(MAX_PER_CLUSTER).filter(is_label).map(move |label| context.hosts.subdomain_of(label))
}

fn has_request(ingress: &Ingress) -> bool {
    ingress.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(REQUEST_ANNOTATION))
}

fn label_of(host: &str) -> &str {
    host.split('.').next().unwrap_or_default()
}

/// The answers to the requests of one cluster, by host name.
#[derive(Default, PartialEq)]
struct Answers {
    held: BTreeSet<String>,
    refused: BTreeMap<String, Refusal>,
}

impl Answers {
    fn of(cluster: &Cluster) -> Self {
        Self {
            held: cluster.short_hosts().map(str::to_owned).collect(),
            refused: cluster.refused_short_hosts().map(|(host, refusal)| (host.to_owned(), refusal)).collect(),
        }
    }
}

pub(crate) fn spawn(context: Arc<Context>, options: ShortNames, events: EventRecorder, tasks: &mut TaskSet) {
    let controller = Controller::<Arc<str>>::new("ingress-short-names", ControllerOptions::default());
    // With an incomplete directory, a cluster that has a name would seem deleted.
    let controller = controller.require(&context.directory);
    let (queue, clusters, routes) = (controller.queue().clone(), context.clusters.clone(), context.routes.clone());
    let is_concerned = move |name: &str, cluster: &Cluster| {
        Answers::of(cluster) != Answers::default()
            || routes.ingresses.store().in_cluster(name).iter().any(|ingress| has_request(ingress))
    };
    let is_concerned_after_load = is_concerned.clone();
    context.routes.ingresses.hibernation().subscribe(move |name| {
        if clusters.get(name).is_some_and(|cluster| is_concerned_after_load(name, &cluster)) {
            queue.add(name.clone());
        }
    });
    let reconciler = Arc::new(ShortNameReconciler { context: context.clone(), options, events });
    controller
        .without_durable_timers()
        .watch(&context.routes.ingresses, |change| {
            let is_relevant = change.before.iter().chain(&change.after).any(|ingress| has_request(ingress));
            if is_relevant { vec![change.key.cluster.clone()] } else { Vec::new() }
        })
        // The Ingresses of a restored cluster can reach the caches before its Cluster does.
        .watch(&context.cluster_objects, move |change| {
            let name = crate::status::cluster_with_changed_grants(change);
            name.filter(|name| is_concerned(name, change.object())).map(Arc::from).into_iter().collect()
        })
        .spawn(tasks, reconciler.clone());
    tasks.spawn("sweep of short names", TaskPolicy::Restart(BackoffOptions::default()), move || {
        let reconciler = reconciler.clone();
        async move { reconciler.context.shutdown.unless_triggered(reconciler.sweep_periodically()).await.unwrap_or(Ok(())) }
    });
}

struct ShortNameReconciler {
    context: Arc<Context>,
    options: ShortNames,
    events: EventRecorder,
}

#[async_trait]
impl Reconciler<Arc<str>> for ShortNameReconciler {
    async fn reconcile(&self, name: &Arc<str>) -> Result<Action, BoxError> {
        let Some(cluster) = self.context.clusters.get(name) else { return Ok(Action::Done) };
        let Some(requests) = self.requests(name, &cluster) else { return Ok(Action::Done) };
        let (before, mut after) = (Answers::of(&cluster), Answers::default());
        let (kept, new): (Vec<_>, Vec<_>) = requests.keys().partition(|host| before.held.contains(*host));
        // A grant of the operator overrides a short name, and the cluster must not claim to serve it.
        for host in kept.into_iter().chain(new).take(2 * MAX_PER_CLUSTER) {
            let outcome = if self.context.hosts.is_withheld_from(name, host) {
                Err(Refusal::Reserved)
            } else if cluster.test_token().is_some() {
                Err(Refusal::TestCluster)
            } else if before.held.contains(host) {
                Ok(())
            } else if after.held.len() == MAX_PER_CLUSTER {
                Err(Refusal::Limit)
            } else {
                self.reserve(name, cluster.metadata.name.as_deref().unwrap_or_default(), host).await?
            };
            match outcome {
                Ok(()) => drop(after.held.insert(host.clone())),
                Err(refusal) => drop(after.refused.insert(host.clone(), refusal)),
            }
        }
        if after != before {
            self.store(name, &cluster, &after).await?;
        }
        for host in before.held.difference(&after.held) {
            self.release(name, host).await?;
        }
        for (host, refusal) in after.refused.iter().filter(|(host, refusal)| before.refused.get(*host) != Some(refusal))
        {
            self.events.warning(name, &*requests[host], "ShortNameRefused", refusal.describe(host));
        }
        let may_change = after.refused.values().any(|refusal| matches!(refusal, Refusal::InUse | Refusal::Held));
        Ok(if may_change { Action::After(RETRY_INTERVAL) } else { Action::Done })
    }
}

impl ShortNameReconciler {
    /// Returns an Ingress for each requested host name, or `None` if the cluster is not in the caches.
    fn requests(&self, name: &Arc<str>, cluster: &Cluster) -> Option<BTreeMap<String, Arc<Ingress>>> {
        let ingresses = &self.context.routes.ingresses;
        let is_loaded = || ingresses.hibernation().is_loaded(name);
        let mut requests = BTreeMap::new();
        for ingress in is_loaded().then(|| ingresses.store().in_cluster(name))? {
            requests.extend(requested_hosts(&self.context, cluster, &ingress).map(|host| (host, ingress.clone())));
        }
        // An incomplete list would release names.
        is_loaded().then_some(requests)
    }

    async fn reserve(&self, cluster: &str, cluster_name: &str, host: &str) -> Result<Result<(), Refusal>, BoxError> {
        let (hosts, reservations) = (&self.context.hosts, &self.options.reservations);
        let (label, account, now) = (label_of(host), account_or_root(cluster), Timestamp::now());
        if check_label(label).is_err() {
            return Ok(Err(Refusal::Reserved));
        }
        if let Some(holder) = hosts.short_name_holders(host).iter().find(|holder| ***holder != *cluster) {
            return Ok(Err(if account_or_root(holder) == account { Refusal::InUse } else { Refusal::Taken }));
        }
        let old = reservations.get(label).await?;
        let new = Reservation::new(cluster, cluster_name, now);
        if let Some(old) = &old {
            match old.check_takeover(&new, hosts.cluster_exists(old.cluster())) {
                Ok(()) => {}
                Err(Refusal::Held) if self.may_move(cluster, cluster_name, label).await? => {}
                Err(refusal) => return Ok(Err(refusal)),
            }
        }
        if old.as_ref().is_none_or(|old| old.account() != account) {
            if !self.options.allows_new {
                return Ok(Err(Refusal::Disabled));
            }
            if reservations.count(account).await? >= MAX_PER_ACCOUNT {
                return Ok(Err(Refusal::Limit));
            }
        }
        if !reservations.replace(label, old.as_ref(), Some(&new)).await? {
            return Err(format!("the reservation of {host} has changed").into());
        }
        Ok(Ok(()))
    }

    /// Reads the Cluster from the server, because its cache may be behind that of the Ingresses.
    async fn may_move(&self, cluster: &str, cluster_name: &str, label: &str) -> Result<bool, BoxError> {
        let workspace = self.context.client.cluster(api::account::workspace_of(cluster));
        let annotations =
            workspace.get::<Cluster>("", cluster_name).await?.and_then(|found| found.metadata.annotations);
        Ok(annotations.is_some_and(|annotations| annotations.get(MOVE_ANNOTATION).is_some_and(|value| value == label)))
    }

    /// If this fails, the sweep releases the name.
    async fn release(&self, cluster: &str, host: &str) -> Result<(), BoxError> {
        let (label, reservations) = (label_of(host), &self.options.reservations);
        if let Some(old) = reservations.get(label).await?.filter(|old| old.cluster() == cluster) {
            reservations.replace(label, Some(&old), Some(&old.released(Timestamp::now()))).await?;
        }
        Ok(())
    }

    async fn store(&self, name: &str, cluster: &Cluster, answers: &Answers) -> Result<(), BoxError> {
        let list = |entries: Vec<String>| (!entries.is_empty()).then(|| entries.join(","));
        let refused = answers.refused.iter().map(|(host, refusal)| format!("{host}={}", refusal.as_str()));
        let annotations = json!({
            HOSTS_ANNOTATION: list(answers.held.iter().cloned().collect()),
            REFUSED_ANNOTATION: list(refused.collect()),
        });
        let patch = Patch::Merge(json!({"metadata": {"uid": cluster.metadata.uid, "annotations": annotations}}));
        let workspace = self.context.client.cluster(api::account::workspace_of(name));
        let updated: Cluster =
            workspace.patch("", cluster.metadata.name.as_deref().unwrap_or_default(), &patch).await?;
        self.context.cluster_objects.store().observe(workspace.cluster_name(), &updated);
        Ok(())
    }

    async fn sweep_periodically(&self) -> Result<(), BoxError> {
        self.context.synced().await;
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            self.sweep().await?;
        }
    }

    /// Handles the reservations of all present and deleted clusters. They are stored by label and not by shard, so only
    /// the leader reads them.
    async fn sweep(&self) -> Result<(), BoxError> {
        let (reservations, mut last_label) = (&self.options.reservations, String::new());
        while self.context.is_local(ROOT) {
            let page = reservations.list_after(&last_label).await?;
            let Some((label, _)) = page.last() else { return Ok(()) };
            last_label.clone_from(label);
            for (label, old) in &page {
                let holder = self.context.hosts.cluster(old.cluster());
                let is_listed = holder.is_some_and(|holder| holder.short_hosts().any(|host| label_of(host) == label));
                let new = old.after_sweep(is_listed, Timestamp::now());
                if new.as_ref() != Some(old) {
                    reservations.replace(label, Some(old), new.as_ref()).await?;
                }
            }
        }
        Ok(())
    }
}
