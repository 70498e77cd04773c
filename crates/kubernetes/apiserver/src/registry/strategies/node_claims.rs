//! NodeClaims: enforces an account's node limit, ends the connections of released nodes, and records node history.
//!
//! A NodeClaim requests one node for the cluster in `spec.logicalCluster`. Creating one counts toward the limit of the
//! user account that owns it. When a claim enters or leaves the phase `Joined`, the same transaction updates the
//! cluster's set of node names, its history and the account's node time. A suspended claim counts toward none of these.

use crate::auth::authentication::node_claims::is_live;
use crate::concurrency::sessions::Revocation;
use crate::registry::accounts::{Counted, admit_one_more};
use crate::registry::{Strategy, Transaction, monthly_usage};
use crate::storage::tenancy::{JoinedNodes, Key, NodeRun, being_restored, decode};
use crate::storage::{keys, meta};
use api::account::{NodeGroup, owning_account};
use api::suspension::is_suspended_claim;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use serde_json::Value;

#[derive(Debug)]
pub(super) struct NodeClaims;

#[async_trait]
impl Strategy for NodeClaims {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        resource.resource == "nodeclaims" && resource.group == api::GROUP
    }

    async fn before_commit(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> Result<(), ApiError> {
        let Some(old) = old else {
            // The autoscaler's cache may not show yet that a restore has stopped the cluster.
            let cluster = new.map_or("", |claim| meta::string_field(&claim["spec"], "logicalCluster"));
            if transaction.read_key(keys::restore(cluster)).await?.is_some() {
                return Err(being_restored());
            }
            // Only the autoscaler and the operator can create a claim.
            let counted = if new.is_some_and(is_replacement) { Counted::ReplacementNodes } else { Counted::Nodes };
            return admit_one_more(transaction, counted).await.map(drop);
        };
        let (cluster, node) =
            (meta::string_field(&old["spec"], "logicalCluster"), meta::string_field(&old["spec"], "nodeName"));
        let (joined, is_released) = (new.is_some_and(is_joined), is_live(old) && !new.is_some_and(is_live));
        if is_suspended_claim(old) && joined {
            admit_one_more(transaction, Counted::ResumedNodes).await?;
        }
        if is_released {
            transaction.revocation = Some(Revocation::Node { cluster: cluster.to_owned(), node: node.to_owned() });
        }
        if !transaction.reader().has_logical_cluster(cluster).await? {
            return Ok(());
        }
        if is_released {
            transaction.txn.ops.push(Key::LastReleased { cluster }.put(&node)?);
        }
        if joined == is_joined(old) {
            return Ok(());
        }
        let key = Key::Nodes { cluster };
        let entry = transaction.lock_key(key.bytes()).await?;
        let mut nodes: JoinedNodes = entry.as_ref().map(decode).transpose()?.unwrap_or_default();
        if let Some(run) = nodes.runs.remove(node) {
            let account = owning_account(cluster).unwrap_or(api::account::ROOT);
            monthly_usage::end_run(transaction, account, cluster, node, &run).await?;
        }
        if joined && let Some(claim) = new {
            nodes.runs.insert(node.to_owned(), NodeRun { since: jiff::Timestamp::now(), group: group_of(claim) });
        }
        if joined {
            nodes.names.insert(node.to_owned());
        } else {
            nodes.names.remove(node);
        }
        nodes.history.record(meta::now().as_second(), u32::try_from(nodes.names.len()).unwrap_or(u32::MAX));
        transaction.txn.ops.push(key.put(&nodes)?);
        Ok(())
    }
}

fn group_of(claim: &Value) -> NodeGroup {
    let spec = &claim["spec"];
    let number = |field: &str| spec[field].as_u64().and_then(|value| u32::try_from(value).ok()).unwrap_or(0);
    let provider = meta::string_field(&claim["status"], "provider");
    NodeGroup::new(meta::string_field(spec, "clusterName"), provider, number("cpus"), number("memoryMiB"))
}

fn is_replacement(claim: &Value) -> bool {
    claim["metadata"]["annotations"][api::market::REPLACES_ANNOTATION].is_string()
}

fn is_joined(claim: &Value) -> bool {
    claim["status"]["phase"] == "Joined" && !is_suspended_claim(claim)
}
