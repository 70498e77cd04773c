//! Releases the VMs that a requester has rented but no longer knows, as after a restore from a backup.
//!
//! The accept is the only trace of such a VM. It names the requester's callback. A bidder of this project destroys the
//! VM when the accept has been absent for a grace period.

use crate::{Contracts, Kind, Result};
use atproto::Did;
use market_protocol::records::{Accept, Grant};
use market_protocol::requester::Contract;
use market_protocol::{Record, RecordType, RecordUri, rkey};
use std::ops::ControlFlow;
use std::sync::Arc;

impl Contracts {
    /// Deletes the account's accepts that name this requester's callback and belong to no stored contract. Returns
    /// their addresses.
    ///
    /// This destroys the VMs of any other requester that has the same callback. Without a callback, it does nothing.
    pub async fn release_unknown_vms(&self, account: &Did) -> Result<Vec<RecordUri>> {
        let Some(callback) = &self.role().options.callback else { return Ok(Vec::new()) };
        let mut accepts = Vec::new();
        let collect = |record: Record| {
            let is_ours = record.parse::<Accept>().is_ok_and(|accept| accept.submit_event.as_ref() == Some(callback));
            if is_ours && record.uri.repo == *account {
                accepts.push(record.uri);
            }
            ControlFlow::Continue(())
        };
        self.network().scan(account, Accept::NSID, collect).await?;
        if accepts.is_empty() {
            return Ok(accepts);
        }
        // A contract stores its winner before it publishes the accept, so reading the contracts last cannot mistake a
        // new VM for an unknown one.
        let contracts = if self.is_sharded() {
            // The account's shard may move during this call.
            self.table::<Contract>(Kind::ComputeContract).list().await?.into_iter().map(Arc::new).collect()
        } else {
            self.list()
        };
        let known: Vec<_> = contracts.iter().filter_map(|object| object.state.winner.as_ref()).collect();
        accepts.retain(|uri| known.iter().all(|winner| winner.accept.uri != *uri));
        for accept in &accepts {
            let repository = self.repository(account).await?;
            // The accept is deleted last, so that another call finds it after a failure.
            if let Some(key) = rkey::grant(accept) {
                repository.delete(&RecordUri::new::<Grant>(account, key)).await?;
            }
            repository.delete(accept).await?;
            tracing::info!(%accept, "released a VM that has no contract on this server");
        }
        Ok(accepts)
    }
}
