//! Lets a replica that cannot renew its lease ask the others whether they have taken its shards.

use super::Replication;
use async_trait::async_trait;
use replicas::PeerTables;
use runtime::TaskSet;
use server_base::peers::Peers;
use server_base::tasks::spawn_until_shutdown;

/// The request is the ID of a process. The response is one byte, which is 1 if the table has that process.
const SERVICE: &str = "replica table";

struct RemoteTables(Peers);

#[async_trait]
impl PeerTables for RemoteTables {
    async fn lists_process(&self, address: &str, process: &str) -> Option<bool> {
        let response = self.0.call(address, SERVICE, process.as_bytes()).await.ok()?;
        response.first().map(|byte| *byte == 1)
    }
}

impl Replication {
    /// Responds to the other replicas' queries, and sends this one's.
    pub(crate) fn check_pauses(&self, peers: &Peers, tasks: &mut TaskSet) {
        let replica = self.replica.clone();
        peers.serve_calls(SERVICE, tasks, move |process| {
            let is_listed = replica.lists_process(&String::from_utf8_lossy(&process));
            std::future::ready(Ok(vec![u8::from(is_listed)]))
        });
        let (replica, peers) = (self.replica.clone(), peers.clone());
        spawn_until_shutdown(tasks, "lease pauses", move || {
            let (replica, tables) = (replica.clone(), RemoteTables(peers.clone()));
            async move {
                replica.check_pauses(&tables).await;
                Ok(())
            }
        });
    }
}
