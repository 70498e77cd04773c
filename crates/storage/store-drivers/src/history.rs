//! Reads the changes that one watch needs from before the change feed's buffer.

use crate::demand::Registration;
use crate::failover::no_response;
use crate::follower::Follower;
use async_trait::async_trait;
use std::sync::Arc;
use store::driver::{ChangeLog, Chunk};
use store::shards::ShardMask;
use store::{Error, KeyRange, Revision};
use tokio::time::timeout;

/// The change log of one watch, which owns it.
pub(crate) struct History {
    follower: Arc<Follower>,
    range: KeyRange,
    shards: ShardMask,
    hub_complete_after: Revision,
    _registration: Option<Registration>,
}

impl History {
    /// Returns when the change feed has the keys of `range`, in the given shards or in all.
    pub(crate) async fn open(
        follower: Arc<Follower>,
        range: KeyRange,
        shards: Option<ShardMask>,
    ) -> Result<Self, Error> {
        let registration = follower.backend.demand().map(|demand| demand.register(&range, shards));
        let limit = follower.options.request_timeout;
        let hub_complete_after = match &registration {
            Some(registration) => timeout(limit, registration.complete_after()).await,
            None => Ok(Revision(0)),
        };
        let hub_complete_after = hub_complete_after.map_err(|_| Error::Unavailable(no_response(limit)))?;
        let shards = shards.unwrap_or(ShardMask::ALL);
        Ok(Self { follower, range, shards, hub_complete_after, _registration: registration })
    }
}

#[async_trait]
impl ChangeLog for History {
    async fn read_after(&self, after: Revision) -> Result<Chunk, Error> {
        let limit = self.follower.options.request_timeout;
        let backend = self.follower.backend.clone();
        let range = self.range.clone();
        let shards = self.shards;
        // The read has its own task, so that a consumer that stops polling does not keep a connection.
        let read = runtime::spawn(async move { timeout(limit, backend.history(after, &range, shards)).await });
        let chunk = match read.await {
            Ok(Ok(chunk)) => chunk?,
            Ok(Err(_)) => return Err(Error::Unavailable(no_response(limit))),
            Err(error) => return Err(Error::Failed(format!("cannot read the history: {error}"))),
        };
        self.follower.count_received(&chunk);
        Ok(chunk)
    }

    fn hub_complete_after(&self) -> Revision {
        self.hub_complete_after
    }
}
