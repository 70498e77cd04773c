//! VMs whose clusters move between replicas.

use super::*;
use crate::{Machines, keys};
use compute_api::{Accepted, MachineId, MachineState, NodeProvider, NodeRequest, ProvisionError, Secret};
use std::collections::BTreeSet;

/// A host whose VMs are entries in a set.
#[derive(Default)]
struct Host(Mutex<BTreeSet<MachineId>>);

#[async_trait]
impl NodeProvider for Host {
    async fn provision(
        &self,
        request: &NodeRequest,
        options: &compute_api::ProvisionOptions,
    ) -> Result<Accepted, ProvisionError> {
        options.select_architecture(&self.architectures())?;
        self.0.lock().insert(request.id.clone());
        Ok(Accepted { expiry: None })
    }

    async fn observe(&self, id: &MachineId) -> MachineState {
        let exists = self.0.lock().contains(id);
        if exists { MachineState::Running } else { MachineState::Lost { reason: String::new() } }
    }

    async fn joined(&self, _: &MachineId) {}

    async fn release(&self, id: &MachineId) -> Result<(), String> {
        self.0.lock().remove(id);
        Ok(())
    }

    async fn list(&self) -> Result<Vec<MachineId>, String> {
        Ok(self.0.lock().iter().cloned().collect())
    }

    fn architectures(&self) -> Vec<compute_api::Architecture> {
        vec![compute_api::Architecture::NATIVE]
    }

    fn is_rented(&self, _: &MachineId) -> bool {
        false
    }

    async fn cloud_offerings(&self) -> Option<Vec<compute_api::pricing::Offering>> {
        None
    }

    fn bill(&self, _: &MachineId) -> Option<compute_api::pricing::Bill> {
        None
    }
}

fn request(id: &str, cluster: &str) -> NodeRequest {
    NodeRequest {
        id: MachineId(id.to_owned()),
        cluster: cluster.to_owned(),
        node_name: id.to_owned(),
        cpus: 1,
        memory_mib: 256,
        boot_config: String::new(),
        join_secret: Secret::new(""),
    }
}

async fn open(process: &Process) -> Machines<Host> {
    Machines::open(Arc::default(), process.replica.clone(), &BTreeMap::new()).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_vm_is_started_once_and_destroyed_by_its_own_host() {
    let network = Network::default();
    let (a, b) = (network.start("a").await, network.start("b").await);
    until_balanced(&[&a, &b]).await;
    let (on_a, on_b) = (open(&a).await, open(&b).await);
    let (first, second) = (request("first", &a.own_cluster()), request("second", &a.own_cluster()));
    on_a.provision(&first, &Default::default()).await.unwrap();

    a.set_connected(false);
    let delayed = runtime::spawn({
        let (on_a, second) = (on_a.clone(), second.clone());
        async move { on_a.provision(&second, &Default::default()).await }
    });
    until_balanced(&[&b]).await;
    assert_eq!(on_a.release(&first.id).await, Err(crate::Error::Deposed.to_string()));
    on_b.provision(&first, &Default::default()).await.unwrap();
    on_b.provision(&second, &Default::default()).await.unwrap();
    assert_eq!(on_b.list().await.unwrap(), std::slice::from_ref(&second.id));
    assert!(matches!(on_b.observe(&first.id).await, MachineState::Unknown { .. }));
    assert_eq!(on_b.replica_of(&first.id).await.unwrap().as_deref(), Some("a"));
    on_b.release(&first.id).await.unwrap();

    a.set_connected(true);
    assert!(matches!(delayed.await.unwrap(), Err(ProvisionError::Failed(_))));
    assert_eq!(on_a.list().await.unwrap(), std::slice::from_ref(&first.id));
    until_balanced(&[&a, &b]).await;
    on_a.release_requested().await.unwrap();
    on_b.release(&second.id).await.unwrap();
    assert!(on_a.list().await.unwrap().is_empty() && on_b.list().await.unwrap().is_empty());
    for prefix in [keys::MACHINES_PREFIX.into(), keys::release_request("a", "")] {
        assert_eq!(network.store.count(&KeyRange::prefix(prefix), None).await.unwrap(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_vm_from_before_a_migration_brings_its_shard_to_its_host() {
    let network = Network::default();
    let (a, b) = (network.start("a").await, network.start("b").await);
    until_balanced(&[&a, &b]).await;
    let (request, host) = (request("old", &a.own_cluster()), Arc::new(Host::default()));
    host.provision(&request, &Default::default()).await.unwrap();
    let claims = BTreeMap::from([(request.id.clone(), request.cluster.clone())]);
    let on_b = Machines::open(host, b.replica.clone(), &claims).await.unwrap();
    assert_eq!(on_b.observe(&request.id).await, MachineState::Running);
    until("the shard's move", || b.running().contains(Shard::of(&request.cluster))).await;
}
