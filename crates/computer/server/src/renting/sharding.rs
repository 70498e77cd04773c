//! Divides the contracts among the replicas, and passes a bidder's message to the replica that runs its contract.

use async_trait::async_trait;
use atproto::Did;
use market::{Contracts, ErrorKind};
use replicas::{Shard, Shards};
use runtime::{TaskSet, error_chain};
use server_base::peers::Peers;
use std::collections::BTreeSet;

const SERVICE: &str = "market messages";

pub(super) struct ContractSharding {
    pub(super) replica_name: String,
    pub(super) peers: Peers,
}

#[async_trait]
impl market::Sharding for ContractSharding {
    fn name(&self) -> &str {
        &self.replica_name
    }

    async fn shard_of(&self, account: &Did) -> market::Result<u8> {
        let shard = self.peers.ownership.shard_of_account(account.as_str()).await;
        shard.map(u8::from).map_err(|error| ErrorKind::Unavailable.error(error))
    }

    async fn forward(&self, shard: u8, message: Vec<u8>) -> market::Result<Vec<u8>> {
        let shard = Shard::try_from(shard).map_err(|error| ErrorKind::InvalidRequest.error(error))?;
        match self.peers.call_owner(shard, SERVICE, &message).await {
            Ok(Some(response)) => Ok(response),
            // The next attempt finds the contract here.
            Ok(None) => Err(ErrorKind::Unavailable.error("the contract has moved to this replica")),
            Err(error) => Err(ErrorKind::Unavailable.error(error_chain(&error))),
        }
    }
}

/// Accepts the messages that other replicas forward.
pub(super) fn serve(contracts: Contracts, peers: &Peers, tasks: &TaskSet) {
    peers.serve_calls(SERVICE, tasks, move |message| {
        let contracts = contracts.clone();
        async move { Ok(contracts.receive_forwarded(&message).await) }
    });
}

pub(super) fn numbers(shards: Shards) -> BTreeSet<u8> {
    shards.iter().map(u8::from).collect()
}
