//! Writes the Endpoints and EndpointSlices of Services.
//!
//! `observe` puts the result of a write into the informer cache before the watch delivers it. `assume_deleting` does
//! the same for a deletion.

use super::addresses::{is_ready, limit_pods, selector, selects_pod};
use super::mirror::{MIRRORED_BY, mirror};
use super::slices::{MANAGED_BY, MANAGED_BY_LABEL, Plan, SERVICE_LABEL, plan_slices};
use super::subsets::{endpoints, mark_truncated};
use super::trigger::{set_trigger_time, states_in_endpoints, states_in_slices, trigger_time};
use crate::label_index::PodsByLabel;
use async_trait::async_trait;
use controller_runtime::{
    Action, Change, Client, ClientError, Controller, ControllerOptions, DeleteOptions, Informers, ObjectKey,
    Reconciler, Store,
};
use k8s_openapi::api::core::v1::{Endpoints, Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::{Mutex, MutexGuard};
use runtime::{BoxError, TaskSet};
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

/// The index of slices by Service.
const BY_SERVICE: &str = "endpoints.service";
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// The label that marks Endpoints created by this controller.
const ENDPOINTS_MANAGED_BY_LABEL: &str = "endpoints.kubernetes.io/managed-by";

/// Options of the endpoints controller.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Worker and queue limits.
    pub controller: ControllerOptions,
    /// Maximum number of endpoints per slice.
    pub max_endpoints_per_slice: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self { controller: ControllerOptions::default(), max_endpoints_per_slice: 100 }
    }
}

/// Starts the controller.
pub(crate) fn spawn(client: &Client, informers: &Informers, options: Options, tasks: &mut TaskSet) {
    let (services, pods, nodes) = (informers.of::<Service>(), informers.of::<Pod>(), informers.of::<Node>());
    let (endpoints_informer, slices) = (informers.of::<Endpoints>(), informers.of::<EndpointSlice>());
    slices.store().add_index(BY_SERVICE, |slice| service_key(slice).into_iter().collect());
    let reconciler = EndpointsReconciler {
        client: client.clone(),
        services: services.store().clone(),
        pods: PodsByLabel::new(pods.store()),
        nodes: nodes.store().clone(),
        endpoints: endpoints_informer.store().clone(),
        slices: slices.store().clone(),
        pending_cleanup: Arc::default(),
        options,
    };
    let (service_store, pending_cleanup) = (services.store().clone(), reconciler.pending_cleanup.clone());
    Controller::new("endpoints", options.controller)
        .primary(&services)
        .expand_wildcards(services.store())
        .watch(&services, move |change| {
            let is_deleted = change.after.is_none();
            is_deleted.then(|| pending_cleanup.lock().insert(change.key.clone()));
            if is_deleted { vec![change.key.clone()] } else { Vec::new() }
        })
        .watch(&pods, move |change| affected_services(change, &service_store))
        .watch(&endpoints_informer, |change| vec![change.key.clone()])
        .watch(&slices, |change| {
            let names = change.before.iter().chain(&change.after).filter_map(|slice| service_key(slice));
            let names: BTreeSet<String> = names.filter_map(|name| Some(name.split_once('/')?.1.to_owned())).collect();
            names.iter().map(|name| change.key.sibling(name)).collect()
        })
        .require(&nodes)
        .spawn(tasks, Arc::new(reconciler));
}

/// The `namespace/name` of a slice's Service, if this controller manages the slice.
fn service_key(slice: &EndpointSlice) -> Option<String> {
    let labels = slice.metadata.labels.as_ref()?;
    let is_managed =
        labels.get(MANAGED_BY_LABEL).is_some_and(|manager| [MANAGED_BY, MIRRORED_BY].contains(&manager.as_str()));
    let namespace = slice.metadata.namespace.as_deref().unwrap_or_default();
    labels.get(SERVICE_LABEL).filter(|_| is_managed).map(|name| format!("{namespace}/{name}"))
}

/// The Services whose endpoints a change of a Pod may change.
pub(super) fn affected_services(change: &Change<Pod>, services: &Store<Service>) -> Vec<ObjectKey> {
    if let (Some(before), Some(after)) = (&change.before, &change.after)
        && !affects_endpoints(before, after)
    {
        return Vec::new();
    }
    let key = &change.key;
    let selects = |service: &Service| change.before.iter().chain(&change.after).any(|pod| selects_pod(service, pod));
    services.select_keys(&key.cluster, &key.namespace, selects)
}

fn affects_endpoints(before: &Pod, after: &Pod) -> bool {
    let relevant_fields = |pod: &Pod| {
        let status = pod.status.as_ref();
        (
            pod.metadata.uid.clone(),
            pod.metadata.deletion_timestamp.is_some(),
            status.and_then(|status| status.pod_ip.clone()),
            status.and_then(|status| status.pod_ips.clone()),
            status.and_then(|status| status.phase.clone()),
            is_ready(pod),
        )
    };
    before.metadata.labels != after.metadata.labels
        || before.spec != after.spec
        || relevant_fields(before) != relevant_fields(after)
}

struct EndpointsReconciler {
    client: Client,
    services: Store<Service>,
    pods: PodsByLabel,
    nodes: Store<Node>,
    endpoints: Store<Endpoints>,
    slices: Store<EndpointSlice>,
    /// Deleted Services whose cleanup is pending.
    pending_cleanup: Arc<Mutex<HashSet<ObjectKey>>>,
    options: Options,
}

impl EndpointsReconciler {
    async fn write_endpoints(
        &self,
        key: &ObjectKey,
        service: &Service,
        pods: &[Arc<Pod>],
        is_truncated: bool,
    ) -> Result<(), ClientError> {
        let client = self.client.cluster(key.cluster.clone());
        let existing = self.endpoints.get(key);
        let mut desired = endpoints(service, pods, existing.as_deref());
        if is_truncated {
            mark_truncated(&mut desired);
        }
        let before = existing.as_deref().map(states_in_endpoints);
        let trigger = trigger_time(service, pods, before.as_ref(), &states_in_endpoints(&desired));
        let written = match existing {
            None => {
                set_trigger_time(&mut desired.metadata, trigger);
                client.create(&desired).await?
            }
            Some(existing) => {
                let is_up_to_date = existing.metadata.labels == desired.metadata.labels
                    && existing.metadata.annotations == desired.metadata.annotations
                    && existing.subsets.as_deref().unwrap_or_default()
                        == desired.subsets.as_deref().unwrap_or_default();
                if is_up_to_date {
                    return Ok(());
                }
                let (labels, annotations) = (desired.metadata.labels.take(), desired.metadata.annotations.take());
                desired.metadata = existing.metadata.clone();
                (desired.metadata.labels, desired.metadata.annotations) = (labels, annotations);
                set_trigger_time(&mut desired.metadata, trigger);
                client.update(&desired).await?
            }
        };
        self.endpoints.observe(&key.cluster, &written);
        Ok(())
    }

    fn plan(&self, key: &ObjectKey, service: &Service, pods: &[Arc<Pod>]) -> Plan {
        let zone = |node: &str| {
            let node = self.nodes.get(&ObjectKey::new(key.cluster.clone(), "", node))?;
            node.metadata.labels.as_ref()?.get(ZONE_LABEL).cloned()
        };
        let existing = self.slices_of(key);
        let mut plan = plan_slices(service, pods, zone, &existing, self.options.max_endpoints_per_slice);
        let before = (!existing.is_empty()).then(|| states_in_slices(existing.iter().map(AsRef::as_ref)));
        let trigger =
            trigger_time(service, pods, before.as_ref(), &states_in_slices(plan.create.iter().chain(&plan.update)));
        plan.create.iter_mut().chain(&mut plan.update).for_each(|slice| set_trigger_time(&mut slice.metadata, trigger));
        plan
    }

    async fn write_slices(&self, key: &ObjectKey, plan: &Plan) -> Result<(), ClientError> {
        let client = self.client.cluster(key.cluster.clone());
        // Create first, so that an endpoint that moves between slices is never missing.
        for slice in &plan.create {
            let created = client.create(slice).await?;
            self.slices.observe(&key.cluster, &created);
        }
        for slice in &plan.update {
            let updated = client.update(slice).await?;
            self.slices.observe(&key.cluster, &updated);
        }
        for slice in &plan.delete {
            self.delete_slice(&client, key, slice).await?;
        }
        Ok(())
    }

    fn slices_of(&self, key: &ObjectKey) -> Vec<Arc<EndpointSlice>> {
        let entries = self.slices.indexed(BY_SERVICE, &key.cluster, &format!("{}/{}", key.namespace, key.name));
        let slices = entries.into_iter().map(|(_, slice)| slice);
        slices.filter(|slice| slice.metadata.deletion_timestamp.is_none()).collect()
    }

    async fn delete_slice(&self, client: &Client, key: &ObjectKey, slice: &EndpointSlice) -> Result<(), ClientError> {
        let name = slice.metadata.name.as_deref().unwrap_or_default();
        let uid = slice.metadata.uid.as_deref().unwrap_or_default();
        match client.delete::<EndpointSlice>(&key.namespace, name, &DeleteOptions::of_uid(uid)).await {
            Err(error) if !error.is_not_found() && !error.is_conflict() => Err(error),
            _ => {
                self.slices.assume_deleting(&key.sibling(name), uid);
                Ok(())
            }
        }
    }

    /// Deletes the Endpoints and slices of a Service that does not exist.
    async fn clean_up(&self, key: &ObjectKey) -> Result<(), ClientError> {
        let client = self.client.cluster(key.cluster.clone());
        for slice in self.slices_of(key) {
            self.delete_slice(&client, key, &slice).await?;
        }
        // User-managed Endpoints lack the label. They may exist before their Service, but are deleted with it.
        let pending_cleanup = self.pending_cleanup().contains(key);
        let existing = self.endpoints.get(key).filter(|existing| {
            let is_managed =
                existing.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(ENDPOINTS_MANAGED_BY_LABEL));
            existing.metadata.deletion_timestamp.is_none() && (is_managed || pending_cleanup)
        });
        if let Some(existing) = existing {
            let uid = existing.metadata.uid.as_deref().unwrap_or_default();
            match client.delete::<Endpoints>(&key.namespace, &key.name, &DeleteOptions::of_uid(uid)).await {
                Err(error) if !error.is_not_found() && !error.is_conflict() => return Err(error),
                _ => self.endpoints.assume_deleting(key, uid),
            }
        }
        self.pending_cleanup().remove(key);
        Ok(())
    }

    fn pending_cleanup(&self) -> MutexGuard<'_, HashSet<ObjectKey>> {
        self.pending_cleanup.lock()
    }
}

#[async_trait]
impl Reconciler for EndpointsReconciler {
    fn forget(&self, key: &ObjectKey) {
        self.pending_cleanup().remove(key);
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let service = self.services.get(key).filter(|service| service.metadata.deletion_timestamp.is_none());
        let Some(service) = service else {
            self.clean_up(key).await?;
            return Ok(Action::Done);
        };
        self.pending_cleanup().remove(key);
        let result = async {
            if selector(&service).is_none() {
                // The user manages the Endpoints of a Service without a selector.
                let endpoints = self.endpoints.get(key);
                return self.write_slices(key, &mirror(&service, endpoints.as_deref(), &self.slices_of(key))).await;
            }
            let mut pods = self.pods.candidates(key, selector(&service));
            pods.retain(|pod| selects_pod(&service, pod));
            let is_truncated = limit_pods(&service, &mut pods);
            self.write_endpoints(key, &service, &pods, is_truncated).await?;
            self.write_slices(key, &self.plan(key, &service, &pods)).await
        };
        match result.await {
            // The namespace, cluster or object is being deleted. The watch delivers any further changes.
            Err(error) if error.is_gone() => Ok(Action::Done),
            Err(error) => Err(error.into()),
            Ok(()) => Ok(Action::Done),
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use apimachinery::status::ApiError;
    use bytes::Bytes;
    use controller_runtime::{Body, Transport};
    use http::{Request, Response};
    use http_body_util::{BodyExt as _, Full};

    /// Fails every request with the given error.
    struct FailingTransport(ApiError);

    #[async_trait]
    impl Transport for FailingTransport {
        async fn send(&self, _: Request<Bytes>) -> Result<Response<Body>, BoxError> {
            let body = Full::new(Bytes::from(self.0.to_status().to_string())).map_err(|never| match never {});
            Ok(Response::builder().status(self.0.code).body(Body::new(body))?)
        }
    }

    async fn reconcile_against(error: ApiError) -> Result<Action, BoxError> {
        let services = Store::new();
        let service = test_support::from_value(serde_json::json!({
            "metadata": {"name": "s", "namespace": "n", "uid": "u", "resourceVersion": "1"},
            "spec": {"selector": {"app": "x"}, "ports": [{"port": 80}]},
        }));
        services.apply(&"c".into(), service.unwrap());
        let reconciler = EndpointsReconciler {
            client: Client::new(Arc::new(FailingTransport(error)), "c"),
            services,
            pods: PodsByLabel::new(&Store::new()),
            nodes: Store::new(),
            endpoints: Store::new(),
            slices: Store::new(),
            pending_cleanup: Arc::default(),
            options: Options::default(),
        };
        reconciler.reconcile(&ObjectKey::new("c", "n", "s")).await
    }

    /// A tenant's whole cluster can be deleted before the informer sees the deletion of its Service.
    #[tokio::test]
    async fn deleted_cluster_or_namespace_is_not_retried() {
        let purged = ApiError::new(404, "NotFound", "logical cluster \"c\" not found");
        assert_eq!(reconcile_against(purged).await.unwrap(), Action::Done);
        let terminating = ApiError::forbidden("", "endpoints", "s", "terminating")
            .with_details(serde_json::json!({"causes": [{"reason": "NamespaceTerminating"}]}));
        assert_eq!(reconcile_against(terminating).await.unwrap(), Action::Done);
        for (error, code) in [(ApiError::internal("no"), 500), (ApiError::forbidden("", "endpoints", "s", "no"), 403)] {
            let error = reconcile_against(error).await.unwrap_err();
            assert_eq!(error.downcast_ref::<ClientError>().and_then(ClientError::api).unwrap().code, code);
        }
    }
}
