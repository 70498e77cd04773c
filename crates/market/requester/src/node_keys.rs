//! Follows the link keys of all rented nodes, including those whose contracts another replica runs.
//!
//! A node reports its key to its bidder at boot, and the bidder's event is stored in the contract. The server therefore
//! learns the key without a connection from the node.

use crate::node_contract::LOGICAL_CLUSTER;
use api::account::ROOT;
use controller_runtime::{Client, InformerOptions, Informers, Store};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, Metadata, Resource};
use links::admission::ExpectedNodes;
use links::{EndpointId, Ticket};
use market_protocol::records::OnNetwork;
use runtime::TaskSet;
use serde::{Deserialize, Serialize};

/// The keys that bidders have reported for the nodes whose contracts have not ended.
#[derive(Clone)]
pub struct NodeKeys(Store<ContractSummary>);

impl NodeKeys {
    /// Watches the contracts until `tasks` shuts down. `on_change` must not block.
    pub fn watch(client: &Client, on_change: impl Fn() + Send + Sync + 'static, tasks: &mut TaskSet) -> Self {
        let informers = Informers::for_cluster(&client.cluster(ROOT), InformerOptions::default());
        let contracts = informers.of::<ContractSummary>().store().clone();
        contracts.trim(ContractSummary::keep_only_node);
        contracts.on_change(move |_| on_change());
        informers.start(tasks);
        Self(contracts)
    }

    /// Adds the nodes to `expected`. `account_of` takes a logical cluster.
    pub fn add_to(&self, expected: &mut ExpectedNodes, account_of: fn(&str) -> &str) {
        for (_, contract) in self.0.all() {
            if let Some((key, cluster)) = &contract.node {
                expected.add_key(*key, account_of(cluster));
            }
        }
    }
}

/// The part of a ComputeContract that names its node's key.
#[derive(Clone, Serialize, Deserialize)]
struct ContractSummary {
    metadata: ObjectMeta,
    status: Option<Status>,
    /// The key and the logical cluster.
    #[serde(skip)]
    node: Option<(EndpointId, String)>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Status {
    outcome: Option<String>,
    winner: Option<Winner>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Winner {
    addresses: Vec<OnNetwork>,
}

impl ContractSummary {
    fn keep_only_node(&mut self) {
        self.node = self.take_node();
        self.metadata.managed_fields = None;
    }

    fn take_node(&mut self) -> Option<(EndpointId, String)> {
        let status = self.status.take().filter(|status| status.outcome.is_none());
        let cluster = self.metadata.annotations.take()?.remove(LOGICAL_CLUSTER)?;
        let report = status?.winner?.addresses.into_iter().find(|report| report.tag.is_none())?;
        Some((report.address.parse::<Ticket>().ok()?.id(), cluster))
    }
}

impl Resource for ContractSummary {
    const API_VERSION: &'static str = "market.socialweb.computer/v1alpha1";
    const GROUP: &'static str = "market.socialweb.computer";
    const KIND: &'static str = "ComputeContract";
    const VERSION: &'static str = "v1alpha1";
    const URL_PATH_SEGMENT: &'static str = "computecontracts";
    type Scope = ClusterResourceScope;
}

impl Metadata for ContractSummary {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn only_the_main_address_of_an_active_node_is_a_key() {
        let key = links::SecretKey::generate().public();
        let address = format!("iroh://{}", Ticket::new(key, []));
        let node_of = |annotation: &str, outcome: Value, report: Value| {
            let status = json!({"outcome": outcome, "winner": {"addresses": [report]}});
            let object = json!({"metadata": {"annotations": {annotation: "shop"}}, "status": status});
            ContractSummary::deserialize(object).unwrap().take_node()
        };
        assert_eq!(node_of(LOGICAL_CLUSTER, Value::Null, json!({"address": address})), Some((key, "shop".into())));
        assert_eq!(node_of("other", Value::Null, json!({"address": address})), None);
        assert_eq!(node_of(LOGICAL_CLUSTER, json!("complete"), json!({"address": address})), None);
        assert_eq!(node_of(LOGICAL_CLUSTER, Value::Null, json!({"address": address, "tag": "web"})), None);
        assert_eq!(node_of(LOGICAL_CLUSTER, Value::Null, json!({"address": "10.0.0.1"})), None);
    }
}
