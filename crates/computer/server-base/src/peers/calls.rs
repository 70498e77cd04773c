//! One request and one response on a stream between replicas.

use super::messages::{read_message, write_message};
use super::{PeerStream, Peers};
use replicas::Shard;
use runtime::{BoxError, TaskSet, error_chain};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const CALL_TIMEOUT: Duration = Duration::from_secs(30);

impl Peers {
    /// Responds to the requests of [`Self::call`] and [`Self::call_owner`] with `handler`. After an error, the caller gets no response.
    pub fn serve_calls<F>(
        &self,
        name: &'static str,
        tasks: &TaskSet,
        handler: impl Fn(Vec<u8>) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Result<Vec<u8>, BoxError>> + Send + 'static,
    {
        let handler = Arc::new(handler);
        self.serve(name, tasks, move |mut stream| {
            let handler = handler.clone();
            let respond = async move {
                let request = read_message(&mut stream).await?;
                let response = handler(request).await?;
                Ok::<_, BoxError>(write_message(&mut stream, &response).await?)
            };
            async move {
                if let Err(error) = timeout(CALL_TIMEOUT, respond).await.map_err(BoxError::from).flatten() {
                    tracing::debug!(service = name, error = error_chain(&*error), "a call of a replica failed");
                }
            }
        });
    }

    /// Sends a request to a shard's owner, at most once. Returns `None` if this replica is the owner.
    pub async fn call_owner(&self, shard: Shard, service: &str, request: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let Some((stream, route)) = self.open_to_owner(shard, service, None).await? else { return Ok(None) };
        let response = route.ended.unless_triggered(exchange(stream, request)).await;
        response.ok_or_else(|| io::Error::other("the shard has moved during the call"))?.map(Some)
    }

    /// Sends a request to the replica at `address`, at most once.
    pub async fn call(&self, address: &str, service: &str, request: &[u8]) -> io::Result<Vec<u8>> {
        exchange(self.open(address, service, None).await?, request).await
    }
}

async fn exchange(mut stream: PeerStream, request: &[u8]) -> io::Result<Vec<u8>> {
    let exchange = async {
        write_message(&mut stream, request).await?;
        read_message(&mut stream).await
    };
    timeout(CALL_TIMEOUT, exchange).await?
}
