//! The conformance suite for [`Cloud`] drivers. It creates four VMs and deletes them.

use crate::{Cloud, ErrorKind, Vm, VmSpec, VmState};
use compute_api::Secret;
use compute_api::pricing::Offering;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Text that a shell, a query or a JSON template would change.
pub const USER_DATA: &str = "#cloud-config\n# $(true) `true` \"quoted\" 'quoted' \\ & %20 é\n";

/// Runs the suite on an account that has no VM of any server.
///
/// # Panics
/// When the driver violates the contract.
pub async fn run(cloud: &dyn Cloud) {
    let offerings = cloud.offerings().await.expect("the offerings should be readable");
    for offering in &offerings {
        let size = offering.node_size();
        assert!(size.cpus > 0 && size.memory_mib > 0 && size.disk_mib > 0, "{offering:?} has no room for Pods");
        assert!(offering.price.micros_per_hour > 0 && offering.price.currency.len() == 3, "{offering:?} has no price");
    }
    let offering = offerings.iter().find(|offering| offering.is_available).expect("a type should be available");
    assert_eq!(cloud.list().await, Ok(Vec::new()), "a new account should list no VM");

    let mut unknown_type = spec("aa", "unknown-type", offering);
    unknown_type.machine_type = "no-such-type".to_owned();
    let error = cloud.create(&unknown_type).await.expect_err("an unknown type should be refused");
    assert_eq!(error.kind, ErrorKind::Rejected, "{error}");

    let mut expected = Vec::new();
    for (server, machine) in [("aa", "first"), ("aa", "second"), ("aa", "third"), ("bb", "of-another-server")] {
        let id = cloud.create(&spec(server, machine, offering)).await.expect("a valid request should be accepted");
        let machine_type = offering.name.clone();
        expected.push(Vm { id, server: server.into(), machine: machine.into(), machine_type, state: VmState::Running });
    }
    wait_for_list(cloud, &expected).await;

    while let Some(vm) = expected.pop() {
        assert_eq!(cloud.delete(&vm.id).await, Ok(()));
        wait_for_list(cloud, &expected).await;
        assert_eq!(cloud.delete(&vm.id).await, Ok(()), "deleting a missing VM should succeed");
    }
}

fn spec(server: &str, machine: &str, offering: &Offering) -> VmSpec {
    VmSpec {
        server: server.to_owned(),
        machine: machine.to_owned(),
        machine_type: offering.name.clone(),
        architecture: offering.architecture,
        user_data: Secret::new(USER_DATA),
    }
}

async fn wait_for_list(cloud: &dyn Cloud, expected: &[Vm]) {
    let started_at = Instant::now();
    loop {
        let listed = cloud.list().await.expect("the list should be readable");
        if listed.len() == expected.len() && expected.iter().all(|vm| listed.contains(vm)) {
            return;
        }
        assert!(started_at.elapsed() < TIMEOUT, "the cloud lists {listed:?} instead of {expected:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
