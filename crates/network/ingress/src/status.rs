//! The Ingress status controller: publishes each Ingress's address, and records an Event for each part of it that has
//! no effect. It never touches an Ingress of another class. Routing does not depend on this controller.
//!
//! An Ingress may use its cluster's own subdomain, its short names, the host names that the operator has *granted* to
//! it, and those that the cluster has *verified*.

use crate::annotations::{ignored_name, is_restricted, not_served_message, restricts_access};
use crate::backend::Backend;
use crate::context::Context;
use crate::routes::{default_backend, host_of, paths, rules, tls_entries};
use crate::short_names;
use api::Cluster;
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Change, Controller, ControllerOptions, EventRecorder, ObjectKey, Patch, Reconciler, Store,
};
use k8s_openapi::api::networking::v1::Ingress;
use runtime::TaskSet;
use serde_json::json;
use std::sync::Arc;

/// Limits the Secrets that one reconcile reads, and the Events that it records.
const MAX_CHECKS: usize = 16;

pub(crate) fn spawn(context: Arc<Context>, events: EventRecorder, tasks: &mut TaskSet) {
    let controller = ingress_controller("ingress-status", &context).require(&context.services);
    controller.spawn(tasks, Arc::new(StatusReconciler { context, events }));
}

/// Returns a controller that reconciles an Ingress when it, its class, its Secrets or its cluster's host names change.
pub(crate) fn ingress_controller(name: &'static str, context: &Context) -> Controller {
    let ingresses = &context.routes.ingresses;
    let [for_clusters, for_classes, for_secrets] = std::array::from_fn(|_| ingresses.store().clone());
    Controller::new(name, ControllerOptions::default())
        .primary(ingresses)
        .expand_wildcards(ingresses.store())
        .watch(&context.cluster_objects, move |change| {
            cluster_with_changed_grants(change).map(|cluster| keys_in(&for_clusters, cluster)).unwrap_or_default()
        })
        .watch(&context.routes.classes, move |change| keys_in(&for_classes, &change.key.cluster))
        .watch(&context.secrets, move |change| {
            let ObjectKey { cluster, namespace, name } = &change.key;
            for_secrets.select_keys(cluster, namespace, |ingress| {
                tls_entries(ingress).any(|tls| tls.secret_name.as_deref() == Some(name))
            })
        })
}

/// Returns the cluster's name on the server if it is new, or its host names have changed.
pub(crate) fn cluster_with_changed_grants(change: &Change<Cluster>) -> Option<&str> {
    let after = change.after.as_ref()?;
    let is_changed = change.before.as_ref().is_none_or(|before| before.own_hosts().ne(after.own_hosts()));
    after.status.logical_cluster.as_deref().filter(|_| is_changed)
}

fn keys_in(ingresses: &Store<Ingress>, cluster: &str) -> Vec<ObjectKey> {
    ingresses.select_keys(&cluster.into(), &Arc::default(), |_| true)
}

struct StatusReconciler {
    context: Arc<Context>,
    events: EventRecorder,
}

#[async_trait]
impl Reconciler for StatusReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Context { routes, hosts, clusters, client, .. } = &*self.context;
        let (Some(ingress), Some(_)) = (routes.ingresses.store().get(key), clusters.get(&key.cluster)) else {
            return Ok(Action::Done);
        };
        if !routes.is_served(&key.cluster, &ingress) {
            return Ok(Action::Done);
        }
        let has_route = |host| self.may_use(key, host) || routes.copies.alias(&key.cluster, host).is_some();
        let is_reachable = !is_restricted(&ingress)
            && (default_backend(&ingress).is_some() || rules(&ingress).map(host_of).any(has_route));
        let subdomain = hosts.subdomain_of(&key.cluster);
        let addresses = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_deref());
        // Other addresses are left alone, because a second controller may serve an Ingress that has no class.
        let hostnames = addresses.unwrap_or_default().iter().filter_map(|entry| entry.hostname.as_deref());
        let published = hostnames.filter(|hostname| hosts.is_in_domain(hostname));
        if published.ne(is_reachable.then_some(subdomain.as_str())) {
            let addresses = is_reachable.then(|| json!([{"hostname": subdomain}]));
            let patch = Patch::Merge(json!({"status": {"loadBalancer": {"ingress": addresses}}}));
            // This write causes another reconcile, which records the warnings.
            client.cluster(key.cluster.clone()).patch_status::<Ingress>(&key.namespace, &key.name, &patch).await?;
        } else {
            for (reason, message) in self.warnings(key, &ingress).await?.into_iter().take(MAX_CHECKS) {
                self.events.warning(&key.cluster, &*ingress, reason, message);
            }
        }
        Ok(Action::Done)
    }
}

impl StatusReconciler {
    fn may_use(&self, ingress: &ObjectKey, host: &str) -> bool {
        host.is_empty() || self.context.hosts.owner(host).as_ref() == Some(&ingress.cluster)
    }

    /// Returns the reason and message of an Event for each problem.
    async fn warnings(&self, key: &ObjectKey, ingress: &Ingress) -> Result<Vec<(&'static str, String)>, BoxError> {
        let (context, mut warnings) = (&self.context, Vec::new());
        let annotations = || ingress.metadata.annotations.iter().flatten();
        if let Some((annotation, _)) = annotations().find(|(annotation, value)| restricts_access(annotation, value)) {
            warnings.push(("NotServed", not_served_message(annotation)));
        }
        // The controller of short names reports those that it refuses.
        let cluster = context.clusters.get(&key.cluster).unwrap_or_default();
        let requested: Vec<String> = short_names::requested_hosts(context, &cluster, ingress).collect();
        let is_unowned = |host: &&str| !self.may_use(key, host) && !requested.iter().any(|short| short == host);
        for host in rules(ingress).map(host_of).filter(is_unowned).take(MAX_CHECKS) {
            if let Some(alias) = context.routes.copies.alias(&key.cluster, host) {
                let message =
                    format!("this cluster is a copy and does not own the host {host}; it serves it as {alias}");
                warnings.push(("HostRenamed", message));
            } else if !context.hosts.is_claimable(host) {
                // The domain controller reports the names that a DNS record can claim.
                let subdomain = context.hosts.subdomain_of(&key.cluster);
                let message = format!(
                    "this cluster does not own the host {host}; use {subdomain} or a name below it, or ask the operator \
                     for a grant"
                );
                warnings.push(("HostNotGranted", message));
            }
        }
        for backend in rules(ingress).flat_map(paths).map(|path| &path.backend).chain(default_backend(ingress)) {
            if let Err(error) = Backend::of_ingress(context, key, backend) {
                warnings.push(("InvalidBackend", error.to_string()));
            }
        }
        for (annotation, _) in annotations() {
            if ignored_name(annotation).is_some() {
                warnings.push(("UnsupportedAnnotation", format!("the built-in controller ignores {annotation}")));
            }
        }
        for tls in tls_entries(ingress).take(MAX_CHECKS) {
            if let Some(secret) = &tls.secret_name
                && let Err(error) = context.certificates.get(&key.sibling(secret)).await?
            {
                warnings.push(("InvalidCertificate", format!("cannot use Secret {secret}: {error}")));
            }
        }
        Ok(warnings)
    }
}
