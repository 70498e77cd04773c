//! The conformance suite for [`VmProvider`] implementations.
//!
//! A provider's tests implement [`Harness`] and call [`run`], which panics at the first contract violation. The suite
//! waits for two guests to boot, one after the other.

use crate::{MachineId, VmEndReason, VmProvider, VmRequest, VmState};
use async_trait::async_trait;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The system under test.
#[async_trait]
pub trait Harness: Sync {
    /// The provider.
    type Provider: VmProvider;

    /// Opens a provider on the harness's state, which starts empty and persists between calls. The suite drops the
    /// previous provider first.
    async fn open(&self) -> Self::Provider;

    /// Returns a request that the provider can fulfil.
    fn request(&self, id: &MachineId) -> VmRequest;

    /// Waits until the guest has applied the request's user data.
    async fn wait_until_booted(&self, id: &MachineId);

    /// Makes a booted guest power itself off.
    async fn power_off(&self, id: &MachineId);

    /// Kills the virtual machine monitor without notifying the provider.
    async fn kill(&self, id: &MachineId);

    /// Returns whether a guest that has ended stopped its services first.
    async fn has_shut_down(&self, id: &MachineId) -> bool;

    /// Lists the resources that still exist for a VM, such as processes and files.
    async fn resources(&self, id: &MachineId) -> Vec<String>;

    /// The time within which a guest shuts down, and the provider notices an end.
    fn timeout(&self) -> Duration;
}

/// Runs the whole suite.
///
/// # Panics
/// When the provider violates the contract.
pub async fn run<H: Harness>(harness: &H) {
    invalid_requests_leave_nothing(harness).await;
    a_killed_vm_is_reported_until_it_is_stopped(harness).await;
    a_vm_is_killed_after_its_grace_period(harness).await;
    a_power_off_is_reported_across_restarts(harness).await;
    an_adopted_vm_shuts_down_gracefully(harness).await;
}

async fn invalid_requests_leave_nothing<H: Harness>(harness: &H) {
    let (provider, id) = (harness.open().await, machine_id("invalid"));
    let valid = harness.request(&id);
    for request in [
        VmRequest { cpus: 0, ..valid.clone() },
        VmRequest { disk_mib: 0, ..valid.clone() },
        VmRequest { hostname: "two\nlines".into(), ..valid.clone() },
        VmRequest { user_data: crate::Secret::new("#".repeat(crate::vm::MAX_USER_DATA_BYTES + 1)), ..valid },
    ] {
        assert!(provider.start_vm(&request).await.is_err(), "{request:?} should be refused");
        assert_gone(harness, &provider, &id).await;
    }
    stop(harness, &provider, &id, harness.timeout()).await;
}

async fn a_killed_vm_is_reported_until_it_is_stopped<H: Harness>(harness: &H) {
    let (provider, id) = (harness.open().await, machine_id("killed"));
    let request = harness.request(&id);
    let (first, second) = tokio::join!(provider.start_vm(&request), provider.start_vm(&request));
    first.and(second).expect("concurrent requests should both succeed");
    assert_eq!(provider.list_vms().await, Ok(vec![id.clone()]), "one ID should create one VM");
    harness.kill(&id).await;
    assert_eq!(wait_for_end(harness, &provider, &id).await, VmEndReason::VmmExited);

    drop(provider);
    let provider = harness.open().await;
    provider.start_vm(&request).await.expect("a repeated request should succeed");
    assert_eq!(wait_for_end(harness, &provider, &id).await, VmEndReason::VmmExited, "the VM should not restart");
    assert_eq!(provider.list_vms().await, Ok(vec![id.clone()]), "a VM that has ended should be listed");
    stop(harness, &provider, &id, harness.timeout()).await;
}

async fn a_vm_is_killed_after_its_grace_period<H: Harness>(harness: &H) {
    let (provider, id) = (harness.open().await, machine_id("booting"));
    for grace_period in [Duration::ZERO, Duration::from_millis(10)] {
        provider.start_vm(&harness.request(&id)).await.expect("a valid request should succeed");
        tokio::join!(stop(harness, &provider, &id, grace_period), stop(harness, &provider, &id, grace_period));
    }
}

async fn a_power_off_is_reported_across_restarts<H: Harness>(harness: &H) {
    let (provider, id) = (harness.open().await, machine_id("off"));
    provider.start_vm(&harness.request(&id)).await.expect("a valid request should succeed");
    drop(provider);
    harness.wait_until_booted(&id).await;
    harness.power_off(&id).await;
    for _ in 0..2 {
        assert_eq!(wait_for_end(harness, &harness.open().await, &id).await, VmEndReason::GuestPowerOff);
    }
    stop(harness, &harness.open().await, &id, harness.timeout()).await;
}

async fn an_adopted_vm_shuts_down_gracefully<H: Harness>(harness: &H) {
    let (provider, id) = (harness.open().await, machine_id("graceful"));
    provider.start_vm(&harness.request(&id)).await.expect("a valid request should succeed");
    harness.wait_until_booted(&id).await;
    drop(provider);
    let provider = harness.open().await;
    assert_eq!(provider.observe_vm(&id).await, VmState::Running, "a running VM should be adopted");
    stop(harness, &provider, &id, harness.timeout()).await;
    assert!(harness.has_shut_down(&id).await, "the guest should have been asked to shut down");
    drop(provider);
    assert_gone(harness, &harness.open().await, &id).await;
}

fn machine_id(name: &str) -> MachineId {
    MachineId(format!("conformance-{name}"))
}

async fn stop<H: Harness>(harness: &H, provider: &H::Provider, id: &MachineId, grace_period: Duration) {
    assert_eq!(provider.stop_vm(id, grace_period).await, Ok(()), "stopping {id} should succeed");
    assert_gone(harness, provider, id).await;
}

async fn assert_gone<H: Harness>(harness: &H, provider: &H::Provider, id: &MachineId) {
    assert_eq!(provider.observe_vm(id).await, VmState::NotFound, "{id} should not exist");
    assert_eq!(provider.list_vms().await, Ok(vec![]), "{id} should not be listed");
    assert_eq!(harness.resources(id).await, Vec::<String>::new(), "{id} should have no resources");
}

async fn wait_for_end<H: Harness>(harness: &H, provider: &H::Provider, id: &MachineId) -> VmEndReason {
    let started = Instant::now();
    loop {
        match provider.observe_vm(id).await {
            VmState::Ended { reason, .. } => return reason,
            state => assert!(started.elapsed() < harness.timeout(), "{id} is still {state:?}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
