//! The requests between the replicas of a server that concern copies: which replica has a cluster's volumes attached,
//! the copies of those volumes, and the clusters that each replica is staging.

use super::{NodeDisks, Transfers};
use async_trait::async_trait;
use backup::stream::ByteStream;
use backup::volumes::Holders;
use bytes::BytesMut;
use futures_util::future::{join_all, try_join_all};
use futures_util::{StreamExt as _, stream};
use replicas::Shard;
use runtime::TaskSet;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use server_base::ownership::Ownership;
use server_base::peers::{PeerStream, Peers, messages};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

const SERVICE: &str = "transfers";
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// A holder sends nothing while it copies, or while it waits for another copy of the same cluster.
const COPY_TIMEOUT: Duration = Duration::from_secs(4 * 3600);
/// How often a replica that waits for a copy checks that the holder still has a lease.
const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_secs(1);
const READ_BYTES: usize = 64 << 10;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Request {
    /// The response is whether the replica has nodes of the cluster.
    HasNodes { cluster: String },
    /// The response is an archive.
    Copies { cluster: String, names: Vec<String> },
    /// The response is the list of the clusters that the replica is staging.
    Staging,
}

/// Serves the requests of the other replicas.
pub(super) fn serve(transfers: &Transfers, disks: Arc<NodeDisks>, peers: &Peers, tasks: &TaskSet) {
    let (transfers, ownership) = (transfers.clone(), peers.ownership.clone());
    peers.serve(SERVICE, tasks, move |stream| {
        let (transfers, disks, ownership) = (transfers.clone(), disks.clone(), ownership.clone());
        async move {
            if let Err(error) = respond(&transfers, &disks, &ownership, stream).await {
                tracing::warn!(%error, "cannot serve another replica's request for a copy");
            }
        }
    });
}

async fn respond(
    transfers: &Transfers,
    disks: &NodeDisks,
    ownership: &Ownership,
    mut stream: PeerStream,
) -> io::Result<()> {
    match timeout(QUERY_TIMEOUT, messages::receive::<Request>(&mut stream)).await?? {
        Request::HasNodes { cluster } => {
            let is_owner = ownership.owns(Shard::of(&cluster));
            let has_nodes =
                disks.has_local_node(&cluster).await? || (is_owner && disks.has_rented_node(&cluster).await?);
            messages::send(&mut stream, &has_nodes).await
        }
        Request::Copies { cluster, names } => {
            let mut archive = Box::pin(transfers.volumes.send_copies(&cluster, &names)).await;
            while let Some(chunk) = archive.next().await {
                timeout(COPY_TIMEOUT, stream.write_all(&chunk?)).await??;
            }
            stream.shutdown().await
        }
        Request::Staging => messages::send(&mut stream, &transfers.staging.names()).await,
    }
}

/// The client for the other replicas.
pub(super) struct OtherReplicas(pub(super) Peers);

impl OtherReplicas {
    /// Returns the clusters that the others are staging. Fails unless all of them respond.
    pub(super) async fn staging(&self) -> io::Result<Vec<String>> {
        let others = self.0.ownership.others();
        let lists = try_join_all(others.iter().map(|replica| self.query::<Vec<String>>(replica, &Request::Staging)));
        Ok(lists.await?.concat())
    }

    async fn send(&self, replica: &str, request: &Request) -> io::Result<PeerStream> {
        let mut stream = self.0.open(replica, SERVICE, None).await?;
        messages::send(&mut stream, request).await?;
        Ok(stream)
    }

    async fn query<T: DeserializeOwned>(&self, replica: &str, request: &Request) -> io::Result<T> {
        timeout(QUERY_TIMEOUT, async { messages::receive(&mut self.send(replica, request).await?).await }).await?
    }
}

#[async_trait]
impl Holders for OtherReplicas {
    async fn find(&self, cluster: &str) -> Vec<Arc<str>> {
        let (others, request) = (self.0.ownership.others(), Request::HasNodes { cluster: cluster.to_owned() });
        let responses = join_all(others.iter().map(|replica| self.query::<bool>(replica, &request))).await;
        let mut holders = Vec::new();
        for (replica, response) in std::iter::zip(others, responses) {
            match response {
                Ok(true) => holders.push(replica),
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(%replica, cluster, %error, "cannot ask a replica for its attached volumes")
                }
            }
        }
        holders
    }

    async fn request_copies(&self, replica: &str, cluster: &str, names: &[String]) -> io::Result<ByteStream> {
        let stream =
            self.send(replica, &Request::Copies { cluster: cluster.to_owned(), names: names.to_vec() }).await?;
        let (ownership, replica) = (self.0.ownership.clone(), Arc::<str>::from(replica));
        let read_chunk = move |mut stream: PeerStream| {
            let (ownership, replica) = (ownership.clone(), replica.clone());
            async move {
                let mut chunk = BytesMut::with_capacity(READ_BYTES);
                let length = tokio::select! {
                    read = timeout(COPY_TIMEOUT, stream.read_buf(&mut chunk)) => read??,
                    () = wait_for_departure(&ownership, &replica) => return Err(io::Error::other("it has lost its lease")),
                };
                Ok((length > 0).then(|| (chunk.freeze(), stream)))
            }
        };
        Ok(stream::try_unfold(stream, read_chunk).boxed())
    }
}

async fn wait_for_departure(ownership: &Ownership, replica: &Arc<str>) {
    loop {
        tokio::time::sleep(MEMBERSHIP_POLL_INTERVAL).await;
        if !ownership.others().contains(replica) {
            return;
        }
    }
}
