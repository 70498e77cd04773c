//! Passes the orders of certificates from the other replicas to the leader.

use certificates::{Certificates, Failure};
use replicas::Shard;
use runtime::{BoxError, TaskSet};
use serde::{Deserialize, Serialize};
use server_base::forwarding::spawn_on_follower;
use server_base::peers::{PeerStream, Peers, messages};
use std::io;
use std::sync::Arc;
use std::time::Duration;

const SERVICE: &str = "certificates";
/// An order that takes longer continues on the leader.
const ORDER_TIMEOUT: Duration = Duration::from_secs(300);

/// The response is the failure of the order, or null.
#[derive(Serialize, Deserialize)]
struct Order {
    subject: String,
    tenant: Option<String>,
}

/// Serves the orders of the other replicas. Only the leader calls this.
pub(super) fn serve(certificates: Arc<Certificates>, peers: &Peers, tasks: &TaskSet) {
    peers.serve(SERVICE, tasks, move |stream| {
        let certificates = certificates.clone();
        async move {
            if let Ok(Err(error)) = tokio::time::timeout(ORDER_TIMEOUT, respond(&certificates, stream)).await {
                tracing::debug!(%error, "cannot serve another replica's order of a certificate");
            }
        }
    });
}

async fn respond(certificates: &Certificates, mut stream: PeerStream) -> io::Result<()> {
    let Order { subject, tenant } = messages::receive(&mut stream).await?;
    let failure = certificates.order_for_replica(&subject, tenant.as_deref()).await;
    messages::send(&mut stream, &failure).await
}

/// Sends this replica's orders to the leader, while that is another replica.
pub(super) fn delegate(certificates: Arc<Certificates>, peers: &Peers, tasks: &mut TaskSet) {
    let Some(owners) = peers.owners() else { return };
    let peers = peers.clone();
    spawn_on_follower(owners, tasks, "delegated certificates", move || {
        let (certificates, peers) = (certificates.clone(), peers.clone());
        async move { match certificates.delegate(|subject, tenant| request(&peers, Order { subject, tenant })).await {} }
    });
}

async fn request(peers: &Peers, order: Order) -> Result<Option<Failure>, BoxError> {
    let opened = peers.open_to_owner(Shard::ROOT, SERVICE, None).await?;
    let (mut stream, _) = opened.ok_or("this replica has become the leader")?;
    messages::send(&mut stream, &order).await?;
    Ok(tokio::time::timeout(ORDER_TIMEOUT, messages::receive(&mut stream)).await??)
}
