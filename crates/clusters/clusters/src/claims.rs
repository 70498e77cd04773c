//! The NodeClaim controller: provisions, monitors and releases the machine of each claim.
//!
//! As in Karpenter, a NodeClaim requests one machine (a VM) that joins a cluster as a Node. The autoscaler creates and
//! deletes the claims.
//!
//! The API server stores objects in isolated partitions, called *logical clusters*. The `workspace` client accesses the
//! partition that holds the NodeClaim. The `tenant` client accesses the one that holds the Node.

use crate::conditions;
use crate::defaults::Defaults;
use crate::machine_type::MachineType;
use crate::observe::{is_ready, machine_type};
use crate::options::{Options, POD_CIDR};
use crate::sleep::NodeSuspender;
use api::account::account_of;
use api::cloud::BILL_ANNOTATION;
use api::{Cluster, NODE_CLAIM_FINALIZER, NodeClaim, NodeClaimPhase};
use async_trait::async_trait;
use compute_api::{
    MachineId, MachineState, NodeExpiry, NodeProvider, NodeRequest, ProvisionError, ProvisionOptions, Secret,
};
use controller_runtime::{
    Action, BoxError, Client, DeleteOptions, EventRecorder, Informer, LogicalClusters, ObjectKey, Patch, Reconciler,
    Store,
};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use node_api::size::{NodeSize, SIZE_LABEL};
use node_api::{BootConfig, JoinSecret};
use runtime::load::Load;
use scheduling::POD_LIMIT_LABEL;
use scheduling::sizing::CEILING_LABELS;
use scheduling::taints::{SUSPENDED_CONDITION, is_suspended};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A remote machine is observed this much less often. A replica has thousands, and each is lost only after a grace period.
const REMOTE_OBSERVE_FACTOR: u32 = 5;
/// How long a responsive rented node may take to flush its volumes, which it writes over the network.
const MAX_RENTED_FLUSH_TIME: jiff::SignedDuration = jiff::SignedDuration::from_mins(10);
/// The delay before a request that was declined during an overload of the server is repeated.
const OVERLOAD_RETRY_DELAY: Duration = Duration::from_secs(3);
const WEBHOOK_HINT: &str = ". A webhook that runs in the cluster cannot admit its first node: remove nodes from the \
                            webhook's rules, or set failurePolicy: Ignore";

/// Writes the data that a node has cached for its persistent volumes to their disks.
#[async_trait]
pub trait VolumeFlusher: std::fmt::Debug + Send + Sync + 'static {
    /// Flushes the volumes of a node in a logical cluster. The Node object may be gone.
    async fn flush(&self, cluster: &str, node: &str) -> Result<(), BoxError>;
}

pub(crate) struct NodeClaimReconciler {
    pub(crate) client: Client,
    pub(crate) claims: Informer<NodeClaim>,
    pub(crate) nodes: Informer<Node>,
    pub(crate) clusters: Store<Cluster>,
    pub(crate) suspender: Option<Arc<dyn NodeSuspender>>,
    pub(crate) logical_clusters: Arc<dyn LogicalClusters>,
    pub(crate) provider: Arc<dyn NodeProvider>,
    pub(crate) events: EventRecorder,
    pub(crate) options: Arc<Options>,
    pub(crate) defaults: watch::Receiver<Defaults>,
}

#[async_trait]
impl Reconciler for NodeClaimReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(claim) = self.claims.store().get(key) else { return Ok(Action::Done) };
        let Some(uid) = claim.metadata.uid.clone() else { return Ok(Action::Done) };
        let id = MachineId(uid);
        let workspace = self.client.cluster(key.cluster.clone());
        if claim.metadata.deletion_timestamp.is_some() {
            return self.release(&workspace, &claim, &id).await;
        }
        match claim.status.phase {
            NodeClaimPhase::Pending => self.provision(&workspace, &claim, &id, runtime::load::current()).await,
            NodeClaimPhase::Provisioning => self.await_join(&workspace, &claim, &id).await,
            NodeClaimPhase::Joined if claim.is_suspended() => Ok(Action::Done),
            NodeClaimPhase::Joined => self.monitor(&workspace, &claim, &id).await,
            NodeClaimPhase::Failed | NodeClaimPhase::Releasing => Ok(Action::Done),
        }
    }
}

/// A cluster that was created again under the same name has another logical cluster.
fn accepts_claim(cluster: &Cluster, claim: &NodeClaim) -> bool {
    let is_same_cluster = cluster.status.logical_cluster.as_ref() == Some(&claim.spec.logical_cluster);
    is_same_cluster && cluster.metadata.deletion_timestamp.is_none()
}

impl NodeClaimReconciler {
    /// Requests the machine. The request is idempotent, so it is safe to repeat after a crash.
    async fn provision(
        &self,
        workspace: &Client,
        claim: &NodeClaim,
        id: &MachineId,
        load: Load,
    ) -> Result<Action, BoxError> {
        let spec = &claim.spec;
        // The scaler may have created the claim after the deletion of its cluster listed the claims.
        let cluster = workspace.get::<Cluster>("", &spec.cluster_name).await?;
        let Some(cluster) = cluster.filter(|cluster| accepts_claim(cluster, claim)) else {
            let name = claim.metadata.name.as_deref().unwrap_or_default();
            workspace.delete::<NodeClaim>("", name, &DeleteOptions::of_uid(&id.0)).await?;
            return Ok(Action::Done);
        };
        let lifetime = self.options.join_token_lifetime;
        let token = self.logical_clusters.issue_join_token(&spec.logical_cluster, &spec.node_name, lifetime).await?;
        let defaults = *self.defaults.borrow();
        let limits = defaults.apply_to(&self.options);
        let MachineType { size, architecture } = machine_type(claim, &limits);
        let mut labels = claim.metadata.labels.clone().unwrap_or_default();
        labels.retain(|key, _| key == POD_LIMIT_LABEL || CEILING_LABELS.iter().any(|(_, label)| key == label));
        labels.insert(SIZE_LABEL.to_owned(), size.to_label());
        let boot_config = BootConfig {
            server: self.options.node_url.clone(),
            cluster: spec.logical_cluster.clone(),
            node_name: spec.node_name.clone(),
            certificate_authority: self.logical_clusters.certificate_authority(),
            pod_cidr: spec.pod_cidr.clone(),
            cluster_cidr: POD_CIDR.to_owned(),
            service_cidr: self.options.service_cidr.clone(),
            cluster_dns: self.options.cluster_dns.clone(),
            cluster_domain: self.options.cluster_domain.clone(),
            labels,
            insecure_registries: self.options.insecure_registries.clone(),
            registry_mirrors: self.options.registry_mirrors.clone(),
            blocks_outbound: cluster.blocks_outbound(),
        };
        let request = NodeRequest {
            id: id.clone(),
            cluster: spec.logical_cluster.clone(),
            node_name: spec.node_name.clone(),
            cpus: size.cpus,
            memory_mib: size.memory_mib,
            boot_config: serde_json::to_string(&boot_config)?,
            join_secret: Secret::new(serde_json::to_string(&JoinSecret { token })?),
        };
        let mut options = ProvisionOptions {
            disk_mib: Some(size.disk_mib),
            architecture: Some(architecture),
            cluster_name: Some(spec.cluster_name.clone()),
            is_for_cloud: claim.is_for_cloud(),
            is_server_overloaded: load.is_overloaded(),
            ..ProvisionOptions::default()
        };
        if account_of(&spec.logical_cluster).is_some() || claim.is_for_cloud() {
            let limit =
                NodeSize { cpus: limits.scaling.max_node_cpus, memory_mib: limits.scaling.max_node_memory_mib, ..size };
            options.size_limit = Some(limit);
        }
        match self.provider.provision(&request, &options).await {
            Ok(accepted) => {
                let expiry = accepted.expiry.map(|expiry| match expiry {
                    NodeExpiry::Unlimited => 0,
                    NodeExpiry::At(at) => at,
                });
                let provider = if claim.is_for_cloud() {
                    api::cloud::PROVIDER
                } else if self.provider.is_rented(id) {
                    api::market::PROVIDER
                } else {
                    &self.options.provider
                };
                if let Some(bill) = self.provider.bill(id) {
                    self.update(workspace, claim, |claim| {
                        let annotations = claim.metadata.annotations.get_or_insert_default();
                        annotations.insert(BILL_ANNOTATION.to_owned(), json!(bill).to_string());
                    })
                    .await?;
                }
                self.update(workspace, claim, |claim| {
                    claim.status.phase = NodeClaimPhase::Provisioning;
                    claim.status.provider = Some(provider.to_owned());
                    // The requester may already have reported the earlier time of the winning bid.
                    claim.status.node_expiry = claim.status.node_expiry.or(expiry);
                    conditions::set(
                        &mut claim.status.conditions,
                        "Accepted",
                        true,
                        "Accepted",
                        "the machine is starting",
                    );
                })
                .await?;
                Ok(Action::After(self.options.observe_interval))
            }
            // The claim stays pending, so the scaler neither backs off nor tries another machine type. If the provider
            // had another reason, it declines again after the overload.
            Err(ProvisionError::Declined(reason)) if options.is_server_overloaded => {
                self.update(workspace, claim, |claim| {
                    conditions::set(&mut claim.status.conditions, "Accepted", false, "ServerOverloaded", &reason);
                })
                .await?;
                Ok(Action::After(OVERLOAD_RETRY_DELAY))
            }
            Err(ProvisionError::Declined(reason)) => self.mark_failed(workspace, claim, true, &reason).await,
            Err(error @ ProvisionError::Failed(_)) => {
                self.mark_failed(workspace, claim, false, &error.to_string()).await
            }
        }
    }

    /// Checks whether the node has joined, which requires a Ready Node and not just a running machine.
    async fn await_join(&self, workspace: &Client, claim: &NodeClaim, id: &MachineId) -> Result<Action, BoxError> {
        if self.node(claim).is_some_and(|node| is_ready(&node)) {
            self.provider.joined(id).await;
            self.update(workspace, claim, |claim| {
                claim.status.phase = NodeClaimPhase::Joined;
                conditions::set(&mut claim.status.conditions, "Joined", true, "NodeReady", "the node is Ready");
            })
            .await?;
            return Ok(Action::After(self.options.observe_interval));
        }
        let state = self.provider.observe(id).await;
        // For a VM that is rented from another host, the provider applies its own join timeout.
        if self.provider.is_rented(id) {
            return match state {
                MachineState::Lost { reason } => self.mark_failed(workspace, claim, true, &reason).await,
                _ => Ok(Action::After(self.options.observe_interval)),
            };
        }
        if let MachineState::Lost { reason } = state {
            let hint = if node_api::wire_messages::is_failed_webhook_call(&reason) { WEBHOOK_HINT } else { "" };
            return self.mark_failed(workspace, claim, false, &format!("the machine was lost: {reason}{hint}")).await;
        }
        let join_timeout = self.options.join_timeout;
        let age_seconds = jiff::Timestamp::now().as_second().saturating_sub(started_at(claim));
        let is_overdue = u64::try_from(age_seconds).is_ok_and(|age_seconds| age_seconds > join_timeout.as_secs());
        // A node cannot join while this process is paused or overloaded, and needs some time afterwards.
        if is_overdue && !runtime::load::was_overloaded_within(join_timeout / 4) {
            return self
                .mark_failed(workspace, claim, false, &format!("the node did not join within {join_timeout:?}"))
                .await;
        }
        Ok(Action::After(self.options.observe_interval))
    }

    /// If the machine is lost, marks its Node as not Ready immediately instead of waiting for the lease to expire.
    async fn monitor(&self, workspace: &Client, claim: &NodeClaim, id: &MachineId) -> Result<Action, BoxError> {
        let MachineState::Lost { reason } = self.provider.observe(id).await else {
            if self.ignores_outbound_setting(workspace, claim) {
                let reason = "the node's agent is too old to block outbound connections";
                return self.mark_failed(workspace, claim, false, reason).await;
            }
            self.restore_provider_labels(claim).await;
            self.clear_suspended_condition(workspace, claim).await;
            let is_remote = claim.is_for_cloud() || claim.status.rental.is_some();
            let factor = if is_remote { REMOTE_OBSERVE_FACTOR } else { 1 };
            return Ok(Action::After(self.options.observe_interval * factor));
        };
        if let Some(node) = self.node(claim) {
            let existing = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
            let now = Time(jiff::Timestamp::now());
            let mut condition = existing.into_iter().find(|c| c.type_ == "Ready").cloned().unwrap_or_default();
            condition.type_ = "Ready".to_owned();
            condition.status = "Unknown".to_owned();
            condition.reason = Some("MachineLost".to_owned());
            condition.message = Some(reason.clone());
            condition.last_transition_time = Some(now);
            let patch = Patch::Strategic(json!({"status": {"conditions": [condition]}}));
            let tenant = self.client.cluster(claim.spec.logical_cluster.as_str());
            match tenant.patch_status::<Node>("", &claim.spec.node_name, &patch).await {
                // A webhook that ran on the lost machine must not prevent its replacement.
                Err(error) if !error.is_not_found() => tracing::warn!(%error, "cannot mark a lost node as not Ready"),
                _ => {}
            }
        }
        self.mark_failed(workspace, claim, false, &format!("the machine was lost: {reason}")).await
    }

    fn ignores_outbound_setting(&self, workspace: &Client, claim: &NodeClaim) -> bool {
        let cluster_key = ObjectKey::new(workspace.cluster_name().clone(), "", claim.spec.cluster_name.as_str());
        let cluster_and_node = self.clusters.get(&cluster_key).zip(self.node(claim));
        cluster_and_node.is_some_and(|(cluster, node)| crate::outbound::is_unenforced(&cluster, &node))
    }

    /// Makes a rented Node's labels match its claim. The API server sets them when the node registers, but a node that
    /// registered with an earlier release chose them itself.
    async fn restore_provider_labels(&self, claim: &NodeClaim) {
        let (Some(node), Some(labels)) = (self.node(claim), claim.provider_labels()) else { return };
        let current = node.metadata.labels.as_ref();
        if labels.iter().all(|(key, value)| current.and_then(|current| current.get(key)) == Some(value)) {
            return;
        }
        let tenant = self.client.cluster(claim.spec.logical_cluster.as_str());
        let patch = Patch::Merge(json!({"metadata": {"labels": labels}}));
        if let Err(error) = tenant.patch::<Node>("", &claim.spec.node_name, &patch).await {
            tracing::warn!(node = claim.spec.node_name, %error, "cannot restore the labels of a rented node");
        }
    }

    /// Removes the condition `Suspended` from the Node of a cluster that is not suspended. This is not part of a wake, so
    /// that it neither delays a request nor is lost in a crash.
    async fn clear_suspended_condition(&self, workspace: &Client, claim: &NodeClaim) {
        // The Node is read first, because it gets the condition after the Cluster.
        let Some(node) = self.node(claim).filter(|node| is_suspended(node)) else { return };
        let cluster_key = ObjectKey::new(workspace.cluster_name().clone(), "", claim.spec.cluster_name.as_str());
        if self.clusters.get(&cluster_key).is_none_or(|cluster| cluster.is_asleep() || cluster.has_frozen_pods()) {
            return;
        }
        let version = &node.metadata.resource_version;
        let conditions = json!([{"type": SUSPENDED_CONDITION, "$patch": "delete"}]);
        let patch =
            Patch::Strategic(json!({"metadata": {"resourceVersion": version}, "status": {"conditions": conditions}}));
        let tenant = self.client.cluster(claim.spec.logical_cluster.as_str());
        if let Err(error) = tenant.patch_status::<Node>("", &claim.spec.node_name, &patch).await {
            tracing::debug!(node = claim.spec.node_name, %error, "cannot mark a Node as resumed");
        }
    }

    /// Revokes the node's credentials, destroys the machine, deletes its Node (the agent no longer can), and removes the
    /// claim's finalizer.
    async fn release(&self, workspace: &Client, claim: &NodeClaim, id: &MachineId) -> Result<Action, BoxError> {
        if !claim.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == NODE_CLAIM_FINALIZER) {
            return Ok(Action::Done);
        }
        if let Err(error) = self.flush_volumes(claim, id).await {
            if error.is::<tokio::time::error::Elapsed>() && may_keep_flushing(claim, jiff::Timestamp::now()) {
                let (cluster, node) = (&claim.spec.cluster_name, &claim.spec.node_name);
                tracing::info!(cluster, node, "the release of a node waits until it has flushed its volumes");
                return Ok(Action::After(self.options.observe_interval));
            }
            self.report_failed_flush(claim, &error);
        }
        // In this phase the API server refuses the node. A rented machine may keep running, and the steps below may fail.
        let revoked = self.update(workspace, claim, |claim| claim.status.phase = NodeClaimPhase::Releasing).await;
        self.provider.release(id).await?;
        revoked?;
        if let Some(suspender) = &self.suspender {
            suspender.forget(&claim.spec.logical_cluster, id).await?;
        }
        let tenant = self.client.cluster(claim.spec.logical_cluster.as_str());
        match tenant.delete::<Node>("", &claim.spec.node_name, &DeleteOptions::default()).await {
            // The cluster itself may be gone.
            Err(error) if !error.is_not_found() && !error.is_forbidden() => {
                // A failing webhook must not block the deletion of its cluster, which removes the Node anyway.
                let cluster = workspace.get::<Cluster>("", &claim.spec.cluster_name).await?;
                if cluster.is_some_and(|cluster| cluster.metadata.deletion_timestamp.is_none()) {
                    return Err(error.into());
                }
            }
            _ => {}
        }
        self.update(workspace, claim, |claim| {
            if let Some(finalizers) = &mut claim.metadata.finalizers {
                finalizers.retain(|finalizer| finalizer != NODE_CLAIM_FINALIZER);
            }
        })
        .await?;
        Ok(Action::Done)
    }

    /// Asks a running node to flush its volumes before its machine is destroyed. Containers may still be writing, for
    /// example after `kubectl delete node` or the forced deletion of a Pod.
    async fn flush_volumes(&self, claim: &NodeClaim, id: &MachineId) -> Result<(), BoxError> {
        let Some(flusher) = &self.options.volume_flusher else { return Ok(()) };
        // In these phases the node has no tunnel.
        if matches!(claim.status.phase, NodeClaimPhase::Failed | NodeClaimPhase::Releasing) {
            return Ok(());
        }
        // A machine that never registered a Node has no volumes, and the flush would only wait for its agent to
        // connect.
        let has_joined = claim.status.conditions.iter().any(|condition| condition.type_ == "Joined");
        if !has_joined && self.node(claim).is_none() {
            return Ok(());
        }
        if self.provider.observe(id).await != MachineState::Running {
            return Ok(());
        }
        let (cluster, node) = (&claim.spec.logical_cluster, &claim.spec.node_name);
        tokio::time::timeout(self.options.flush_timeout, flusher.flush(cluster, node)).await?
    }

    fn report_failed_flush(&self, claim: &NodeClaim, error: &BoxError) {
        let cluster = claim.spec.logical_cluster.as_str();
        tracing::warn!(cluster, node = claim.spec.node_name, %error, "releasing a node that has not flushed its volumes");
        if let Some(node) = self.node(claim) {
            let message = format!("Writes to persistent volumes that were not fsynced may be lost: {error}");
            self.events.warning(&cluster.into(), &*node, "VolumeFlushFailed", message);
        }
    }

    fn node(&self, claim: &NodeClaim) -> Option<Arc<Node>> {
        let key = ObjectKey::new(claim.spec.logical_cluster.as_str(), "", claim.spec.node_name.as_str());
        self.nodes.store().get(&key)
    }

    /// Sets the phase to Failed. `declined` means that the provider refused the request, as opposed to a machine
    /// failure.
    async fn mark_failed(
        &self,
        workspace: &Client,
        claim: &NodeClaim,
        declined: bool,
        reason: &str,
    ) -> Result<Action, BoxError> {
        tracing::warn!(claim = claim.metadata.name, declined, reason, "claim failed");
        self.update(workspace, claim, |claim| {
            claim.status.phase = NodeClaimPhase::Failed;
            claim.status.declined = declined;
            claim.status.message = Some(reason.to_owned());
        })
        .await?;
        Ok(Action::Done)
    }

    /// Updates the latest version of the claim, unless it has been recreated.
    async fn update(
        &self,
        workspace: &Client,
        claim: &NodeClaim,
        mutate: impl FnOnce(&mut NodeClaim) + Send,
    ) -> Result<(), BoxError> {
        let ObjectMeta { name, uid, .. } = &claim.metadata;
        crate::update::update_object(workspace, name.as_deref().unwrap_or_default(), uid.as_deref(), mutate).await
    }
}

/// The time from which a machine must join, in seconds since the Unix epoch. It excludes the provider's preparation,
/// such as the download of the kernel or the creation of a snapshot.
fn started_at(claim: &NodeClaim) -> i64 {
    let accepted = ::conditions::find_with_status(&claim.status.conditions, "Accepted", "True");
    let time = accepted.map(|accepted| &accepted.last_transition_time).or(claim.metadata.creation_timestamp.as_ref());
    time.map_or(0, |time| time.0.as_second())
}

/// Whether the release of a deleted claim waits for another attempt after a flush has timed out.
fn may_keep_flushing(claim: &NodeClaim, now: jiff::Timestamp) -> bool {
    let deleted_at = claim.metadata.deletion_timestamp.as_ref();
    claim.is_remote() && deleted_at.is_some_and(|time| now.duration_since(time.0) < MAX_RENTED_FLUSH_TIME)
}

#[cfg(test)]
pub(crate) mod tests;
