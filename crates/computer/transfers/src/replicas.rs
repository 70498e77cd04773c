//! The requests between the replicas of a server that concern copies: which replica has a cluster's volumes attached,
//! the copies and changes of those volumes, the clusters that each replica is staging, and the continuous backup.

use super::{NodeDisks, Transfers};
use crate::backups::Report;
use async_trait::async_trait;
use backup::stream::ByteStream;
use backup::volumes::{Holders, Marks};
use bytes::BytesMut;
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::FuturesUnordered;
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
/// This is below the time limit of a check of `doctor`.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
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
    /// The response is an archive.
    Changes { cluster: String, marks: Vec<Marks>, max_bytes: u64 },
    /// The response is the report of the continuous backup, if the replica is the leader.
    Continuous { cluster: Option<String> },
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
            send_archive(Box::pin(transfers.volumes.send_copies(&cluster, &names)).await, stream).await
        }
        Request::Changes { cluster, marks, max_bytes } => {
            send_archive(Box::pin(transfers.volumes.send_changes(&cluster, &marks, max_bytes)).await, stream).await
        }
        Request::Continuous { cluster } => {
            let report = transfers.backups.as_ref().and_then(|backups| backups.own_report(cluster.as_deref()));
            messages::send(&mut stream, &report).await
        }
        Request::Staging => messages::send(&mut stream, &transfers.staging.names()).await,
    }
}

async fn send_archive(mut archive: ByteStream, mut stream: PeerStream) -> io::Result<()> {
    while let Some(chunk) = archive.next().await {
        timeout(COPY_TIMEOUT, stream.write_all(&chunk?)).await??;
    }
    stream.shutdown().await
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

    /// Returns the first report of the continuous backup that another replica sends.
    pub(super) async fn continuous_report(&self, cluster: Option<&str>) -> Option<Report> {
        let others = self.0.ownership.others();
        let request = Request::Continuous { cluster: cluster.map(str::to_owned) };
        let mut responses = FuturesUnordered::new();
        for replica in &others {
            responses.push(timeout(REPORT_TIMEOUT, self.query::<Option<Report>>(replica, &request)));
        }
        while let Some(response) = responses.next().await {
            if let Ok(Ok(Some(report))) = response {
                return Some(report);
            }
        }
        None
    }

    /// Sends a request whose response is an archive.
    async fn request_archive(&self, replica: &str, request: &Request) -> io::Result<ByteStream> {
        let stream = self.send(replica, request).await?;
        let ownership = self.0.ownership.clone();
        let replica = Arc::<str>::from(replica);
        let read_chunk = move |mut stream: PeerStream| {
            let ownership = ownership.clone();
            let replica = replica.clone();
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
        self.request_archive(replica, &Request::Copies { cluster: cluster.to_owned(), names: names.to_vec() }).await
    }

    async fn request_changes(
        &self,
        replica: &str,
        cluster: &str,
        marks: &[Marks],
        max_bytes: u64,
    ) -> io::Result<ByteStream> {
        let request = Request::Changes { cluster: cluster.to_owned(), marks: marks.to_vec(), max_bytes };
        self.request_archive(replica, &request).await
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
