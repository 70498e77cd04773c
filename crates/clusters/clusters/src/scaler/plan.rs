//! Builds the NodeClaims for new nodes.
//!
//! The autoscaler creates one NodeClaim to request each machine. Each claim gets a *Pod range*: an unused /24 of
//! 10.244.0.0/16.
//!
//! `View` lists the existing machines. `logical_cluster` is the cluster's unique ID. `node_labels` are the labels that the
//! Node takes from its claim.

use crate::machine_type::MachineType;
use crate::observe::{CLUSTER_LABEL, View};
use api::{API_VERSION, Cluster, NODE_CLAIM_FINALIZER, NodeClaim, NodeClaimSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use node_api::architecture::ARCHITECTURE_LABEL;
use std::collections::BTreeMap;
use std::fmt::Write;

/// The reason why claims cannot be built.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The object has no uid or no logical cluster yet.
    #[error("the cluster has no identity yet")]
    NoIdentity,
    /// All Pod ranges are taken.
    #[error("all 256 Pod ranges of the cluster are taken")]
    NoRange,
}

/// Builds one claim per machine type, each with a node name and a Pod range of its own.
pub(super) fn build_claims(
    cluster: &Cluster,
    view: &View,
    types: &[MachineType],
    node_labels: &BTreeMap<String, String>,
) -> Result<Vec<NodeClaim>, Error> {
    let name = cluster.metadata.name.clone().ok_or(Error::NoIdentity)?;
    let uid = cluster.metadata.uid.clone().ok_or(Error::NoIdentity)?;
    let logical_cluster = cluster.status.logical_cluster.clone().ok_or(Error::NoIdentity)?;
    let mut used_ranges: Vec<u8> = view.machines.iter().filter_map(|machine| machine.claim.pod_range).collect();
    let mut labels = node_labels.clone();
    labels.insert(CLUSTER_LABEL.to_owned(), name.clone());
    let mut claims = Vec::new();
    for MachineType { size, architecture } in types {
        labels.insert(ARCHITECTURE_LABEL.to_owned(), architecture.to_string());
        let range = (0..=u8::MAX).find(|range| !used_ranges.contains(range)).ok_or(Error::NoRange)?;
        used_ranges.push(range);
        let node_name = node_name(&name, rand::random());
        claims.push(NodeClaim {
            api_version: API_VERSION.to_owned(),
            kind: "NodeClaim".to_owned(),
            metadata: ObjectMeta {
                name: Some(node_name.clone()),
                labels: Some(labels.clone()),
                finalizers: Some(vec![NODE_CLAIM_FINALIZER.to_owned()]),
                owner_references: Some(vec![OwnerReference {
                    api_version: API_VERSION.to_owned(),
                    kind: "Cluster".to_owned(),
                    name: name.clone(),
                    uid: uid.clone(),
                    controller: Some(true),
                    block_owner_deletion: None,
                }]),
                ..ObjectMeta::default()
            },
            spec: NodeClaimSpec {
                cluster_name: name.clone(),
                logical_cluster: logical_cluster.clone(),
                node_name,
                pod_cidr: format!("10.244.{range}.0/24"),
                cpus: i32::try_from(size.cpus).unwrap_or(i32::MAX),
                memory_mi_b: i32::try_from(size.memory_mib).unwrap_or(i32::MAX),
                disk_mi_b: i32::try_from(size.disk_mib).ok(),
            },
            ..NodeClaim::default()
        });
    }
    Ok(claims)
}

/// Generates `<cluster>-<5 random characters>`, using the alphabet of Kubernetes' generated names.
fn node_name(cluster: &str, mut random: u32) -> String {
    const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    // The name is also a host name and a label value, which have at most 63 characters.
    let mut name = format!("{cluster:.57}-");
    for _ in 0..5 {
        let _ = name.write_char(char::from(ALPHABET[random as usize % ALPHABET.len()]));
        random /= ALPHABET.len() as u32;
    }
    name
}
