use super::restart::{Restart, plan};
use super::*;
use crate::process::ProcessType;
use crate::service_id::ServerKind;
use controller_runtime::FakeApi;
use std::sync::Arc;

fn observation(replica: &str, vms: &[(&str, u32)]) -> Observation {
    let describe = |(name, pid): &(&str, u32)| ServiceProcess {
        name: format!("gateway-vm-{name}"),
        service: ServerKind::Gateway.into(),
        manager: ManagerKind::Supervisor,
        kind: ProcessType::Vm,
        phase: Phase::Running,
        pid: Some(*pid),
        executable: None,
    };
    Observation { processes: vms.iter().map(describe).collect(), children: Vec::new(), replica: Some(replica.into()) }
}

/// Runs one update, and returns the PIDs that it would restart.
async fn update(mirror: &mut Mirror, client: &Client, observation: &Observation) -> Vec<u32> {
    let stored = mirror.list(client, observation).await.unwrap();
    let deleted = mirror.take_deleted(&observation.processes, &stored);
    mirror.publish(client, observation, stored).await.unwrap();
    deleted.iter().filter_map(|process| process.pid).collect()
}

async fn delete(client: &Client, process: &ServiceProcess) {
    client.dynamic(api_kind()).delete("", &process.object_name(), &DeleteOptions::default()).await.unwrap();
}

#[tokio::test]
async fn a_deletion_restarts_only_the_process_that_the_object_reported_and_only_once() {
    let (client, mut mirror) =
        (Client::new(Arc::new(FakeApi::default()), "root"), Mirror::new(ServerKind::Gateway.into()));
    let running = observation("a", &[("first", 1), ("second", 2)]);
    assert!(update(&mut mirror, &client, &running).await.is_empty());
    delete(&client, &running.processes[0]).await;
    assert_eq!(update(&mut mirror, &client, &running).await, [1]);
    assert!(update(&mut mirror, &client, &running).await.is_empty());

    delete(&client, &running.processes[0]).await;
    let replaced = observation("a", &[("first", 3)]);
    assert!(update(&mut mirror, &client, &replaced).await.is_empty());
    assert_eq!(mirror.list(&client, &replaced).await.unwrap().len(), 1);
}

#[tokio::test]
async fn replicas_with_the_same_host_name_leave_each_others_objects() {
    let client = Client::new(Arc::new(FakeApi::default()), "root");
    let observations = [observation("a", &[("first", 1)]), observation("b", &[("second", 2)])];
    let mut mirrors = [Mirror::new(ServerKind::Gateway.into()), Mirror::new(ServerKind::Gateway.into())];
    for _ in 0..2 {
        for (mirror, observation) in mirrors.iter_mut().zip(&observations) {
            assert!(update(mirror, &client, observation).await.is_empty());
        }
    }
    assert_eq!(client.dynamic(api_kind()).list("", &ListOptions::default()).await.unwrap().len(), 2);
}

#[test]
fn a_rented_vm_is_never_stopped() {
    assert_eq!(plan(ServerKind::Gateway, ProcessType::Vm), Ok(Restart::Node));
    assert!(plan(ServerKind::Bidder, ProcessType::Vm).unwrap_err().contains("bidder terminate"));
}
