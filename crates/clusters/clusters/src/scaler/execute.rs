//! Carries out the steps of a scaling decision.
//!
//! The node autoscaler starts a machine by creating a NodeClaim, and destroys it by deleting the claim. Claims are
//! written through `workspace`, the client for the owner's management API. Nodes and Pods are written through `tenant`,
//! the client for the cluster itself. `view` is the snapshot of the cluster on which the decision was based.

use super::decide::{Step, keeps_node_in_use};
use super::plan;
use crate::claim_summary::Claim;
use crate::machine_type::MachineType;
use crate::observe::View;
use crate::settings::Settings;
use api::market::{PROVIDER_LABEL, REPLACES_ANNOTATION};
use api::{Cluster, NodeClaim};
use controller_runtime::{BoxError, Client, ClientError, DeleteOptions, EventRecorder, ListOptions, Patch};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use scheduling::meta::{name, namespace, uid};
use scheduling::pods::{is_daemon, is_finished, is_pending, node_of};
use scheduling::sizing::USAGE_ANNOTATION;
use scheduling::taints::is_cordoned;
use serde_json::{Value, json};

pub(super) struct Executor<'a> {
    pub(super) tenant: &'a Client,
    pub(super) workspace: &'a Client,
    pub(super) events: &'a EventRecorder,
    pub(super) cluster: &'a Cluster,
    pub(super) view: &'a View,
    pub(super) settings: &'a Settings,
    pub(super) now: i64,
}

impl Executor<'_> {
    /// Makes the API calls for one step. An object that no longer exists is not an error.
    pub(super) async fn execute(&self, step: &Step) -> Result<(), BoxError> {
        let cluster = name(&self.cluster.metadata);
        let result = match step {
            Step::Launch(types) => return self.launch(types, &[]).await,
            Step::Replace(nodes) => {
                let (replaced, types): (Vec<_>, Vec<_>) = nodes.iter().cloned().unzip();
                return self.launch(&types, &replaced).await;
            }
            Step::EvictFromExpiring(pod) => {
                self.evict(pod, "NodeExpiring", format!("evicted because node {} expires soon", node_of(pod))).await
            }
            Step::EvictForImages(pod) => {
                let message = format!("evicted because the kernel of node {} cannot mount kept images", node_of(pod));
                self.evict(pod, "UnsuitableKernel", message).await
            }
            Step::DeleteFromExpiring(pod) => {
                let message = format!("deleted because node {} is about to expire", node_of(pod));
                self.events.warning(self.tenant.cluster_name(), &**pod, "NodeExpired", message);
                self.delete(pod).await
            }
            Step::Abandon(claim) => {
                tracing::warn!(cluster, node = claim.node, reason = claim.message, "removing a failed machine");
                self.workspace.delete::<NodeClaim>("", &claim.name, &DeleteOptions::default()).await
            }
            Step::Release(claim) => self.release(claim).await,
            Step::Cordon(node) => self.set_cordon(node, Some(self.now)).await,
            Step::Uncordon(node) => self.set_cordon(node, None).await,
            Step::Evict(pod) => {
                let message = format!("evicted to release node {}, whose Pods fit on other nodes", node_of(pod));
                self.evict(pod, "ScaleDown", message).await
            }
            Step::Move(pod, message) => self.evict(pod, "MovedToLargerNode", message.clone()).await,
            Step::RecordUsage(namespace, records) => {
                let annotations = json!({USAGE_ANNOTATION: records.to_annotation()});
                let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
                self.tenant.patch::<Namespace>("", namespace, &patch).await.map(drop)
            }
            Step::StopDaemon(pod) => self.delete(pod).await,
            Step::Nominate(pod, node) => {
                let patch = json!({"metadata": {"uid": uid(&pod.metadata)}, "status": {"nominatedNodeName": node}});
                let patch = Patch::Merge(patch);
                self.tenant.patch_status::<Pod>(namespace(&pod.metadata), name(&pod.metadata), &patch).await.map(drop)
            }
            Step::SetLabels(node) => {
                self.patch_node(node, json!({"metadata": {"labels": self.settings.node_labels()}})).await
            }
        };
        match result {
            Err(error) if !error.is_not_found() => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Creates one NodeClaim per machine type. `replaced` is empty, or names the node that each of them replaces.
    async fn launch(&self, types: &[MachineType], replaced: &[String]) -> Result<(), BoxError> {
        let cluster = name(&self.cluster.metadata);
        let mut claims = plan::build_claims(self.cluster, self.view, types, &self.settings.node_labels())?;
        if self.settings.uses_cloud {
            for claim in &mut claims {
                let labels = claim.metadata.labels.get_or_insert_default();
                labels.insert(PROVIDER_LABEL.to_owned(), api::cloud::PROVIDER.to_owned());
            }
        }
        for (claim, node) in claims.iter_mut().zip(replaced) {
            claim.metadata.annotations = Some([(REPLACES_ANNOTATION.to_owned(), node.clone())].into());
        }
        for (claim, MachineType { size, architecture }) in claims.iter().zip(types) {
            self.workspace.create(claim).await?;
            tracing::info!(cluster, node = claim.spec.node_name, size = size.to_label(), %architecture, "claimed");
        }
        Ok(())
    }

    async fn delete(&self, pod: &Pod) -> Result<(), ClientError> {
        let options = DeleteOptions::of_uid(uid(&pod.metadata));
        self.tenant.delete::<Pod>(namespace(&pod.metadata), name(&pod.metadata), &options).await
    }

    /// Evicts a Pod, and records an Event with this reason and message.
    async fn evict(&self, pod: &Pod, reason: &'static str, message: String) -> Result<(), ClientError> {
        let options = DeleteOptions::of_uid(uid(&pod.metadata));
        self.tenant.evict(namespace(&pod.metadata), name(&pod.metadata), &options).await?;
        self.events.normal(self.tenant.cluster_name(), pod, reason, message);
        Ok(())
    }

    /// Cordons an empty node and deletes its NodeClaim. The scheduler may have bound a Pod to the node since the
    /// decision, so this lists the Pods again after the cordon.
    async fn release(&self, claim: &Claim) -> Result<(), ClientError> {
        let cluster = name(&self.cluster.metadata);
        let mut cordoned = false;
        if self.view.node(&claim.node).is_some_and(|node| !is_cordoned(node)) {
            match self.set_cordon(&claim.node, Some(self.now)).await {
                Ok(()) => cordoned = true,
                // An admission webhook for Nodes fails once its own Pods are gone. That must not keep the cluster from
                // scaling to zero.
                Err(error) => tracing::info!(cluster, node = claim.node, %error, "cannot cordon an empty node"),
            }
        }
        let pods: Vec<Pod> = self.tenant.list_without_managed_fields("", &ListOptions::default()).await?;
        let is_new = |pod: &Pod| !self.view.pods.all().iter().any(|known| known.metadata.uid == pod.metadata.uid);
        let is_needed = pods.iter().filter(|pod| !is_finished(pod) && !is_daemon(pod)).any(|pod| {
            (node_of(pod) == claim.node && keeps_node_in_use(pod, self.now)) || (is_pending(pod) && is_new(pod))
        });
        if is_needed {
            return if cordoned { self.set_cordon(&claim.node, None).await } else { Ok(()) };
        }
        self.workspace.delete::<NodeClaim>("", &claim.name, &DeleteOptions::default()).await?;
        tracing::info!(cluster, node = claim.node, "released an idle node");
        Ok(())
    }

    /// Cordons the node as of `since`, or uncordons it.
    async fn set_cordon(&self, node: &str, since: Option<i64>) -> Result<(), ClientError> {
        crate::shutdown::set_cordon(self.tenant, node, since).await
    }

    async fn patch_node(&self, node: &str, patch: Value) -> Result<(), ClientError> {
        self.tenant.patch::<Node>("", node, &Patch::Merge(patch)).await.map(drop)
    }
}
