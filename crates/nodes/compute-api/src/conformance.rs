//! The conformance suite for [`NodeProvider`] implementations.
//!
//! A provider creates the machines that become a cluster's nodes. To *release* a machine is to destroy it and free its
//! resources. A machine is *lost* if it has died or never existed. A restarted provider must *adopt* the machines of
//! its predecessor, that is, manage them without restarting them.
//!
//! A provider's tests implement [`Harness`] and call [`run`], which panics at the first contract violation. The suite
//! starts real machines, at most two at a time.

use crate::{
    Accepted, Architecture, MachineId, MachineState, NodeProvider, NodeRequest, ProvisionError, ProvisionOptions,
};
use async_trait::async_trait;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The system under test.
#[async_trait]
pub trait Harness: Sync {
    /// The provider.
    type Provider: NodeProvider;

    /// Opens a provider on the harness's state, which starts empty and persists between calls. The suite drops the
    /// previous provider first.
    async fn open(&self) -> Self::Provider;

    /// A request that the provider can fulfil, under this id.
    fn request(&self, id: &MachineId) -> NodeRequest;

    /// A request that the provider must refuse or fail.
    fn bad_request(&self, id: &MachineId) -> NodeRequest;

    /// Kills the machine without notifying the provider.
    async fn destroy(&self, id: &MachineId);

    /// Lists the resources that still exist for a machine, such as processes and files. The suite uses it to find
    /// leaks.
    async fn traces(&self, id: &MachineId) -> Vec<String>;

    /// The timeout for a machine to start, or to be reported lost.
    fn state_timeout(&self) -> Duration {
        #[expect(deprecated, reason = "an earlier harness implements only that method")]
        self.patience()
    }

    /// The earlier name of [`state_timeout`](Self::state_timeout).
    #[deprecated(note = "renamed to `state_timeout`")]
    fn patience(&self) -> Duration {
        Duration::from_secs(60)
    }
}

/// Runs the whole suite.
///
/// # Panics
/// When the provider violates the contract.
pub async fn run<H: Harness>(harness: &H) {
    unknown_ids_are_lost_and_released(harness).await;
    rejected_requests_leak_nothing(harness).await;
    other_architectures_are_declined(harness).await;
    provision_is_idempotent_and_survives_restarts(harness).await;
    lost_machines_are_listed_until_released(harness).await;
    release_affects_only_one_machine(harness).await;
}

async fn unknown_ids_are_lost_and_released<H: Harness>(harness: &H) {
    let (provider, id) = (harness.open().await, machine_id("unknown"));
    assert_lost(&provider, &id, "an id that was never provisioned").await;
    provider.joined(&id).await;
    assert_releases(&provider, &id).await;
    assert_releases(&provider, &id).await;
    assert_eq!(provider.list().await, Ok(vec![]), "a new provider should list no machines");
}

async fn rejected_requests_leak_nothing<H: Harness>(harness: &H) {
    let (provider, id) = (harness.open().await, machine_id("refused"));
    match provider.provision(&harness.bad_request(&id), &Default::default()).await {
        Ok(_) => panic!("a bad request was accepted"),
        Err(ProvisionError::Declined(reason) | ProvisionError::Failed(reason)) => {
            assert!(!reason.trim().is_empty(), "a rejection should have a reason");
        }
    }
    assert_lost(&provider, &id, "a refused machine").await;
    assert_eq!(provider.list().await, Ok(vec![]), "a refused machine should not be listed");
    assert_no_resources_left(harness, &id, "a refusal").await;
}

async fn other_architectures_are_declined<H: Harness>(harness: &H) {
    let (provider, id) = (harness.open().await, machine_id("foreign"));
    let offered = provider.architectures();
    assert!(!offered.is_empty(), "a provider should offer an architecture");
    for architecture in Architecture::ALL.iter().filter(|architecture| !offered.contains(architecture)) {
        let options = ProvisionOptions { architecture: Some(*architecture), ..ProvisionOptions::default() };
        let result = provider.provision(&harness.request(&id), &options).await;
        assert!(matches!(result, Err(ProvisionError::Declined(_))), "{architecture} should be declined: {result:?}");
    }
    assert_no_resources_left(harness, &id, "a request for another architecture").await;
}

async fn provision_is_idempotent_and_survives_restarts<H: Harness>(harness: &H) {
    let (provider, id) = (harness.open().await, machine_id("survivor"));
    let request = harness.request(&id);
    // Concurrent and repeated requests create one machine.
    let options = ProvisionOptions::default();
    let (first, second) = tokio::join!(provider.provision(&request, &options), provider.provision(&request, &options));
    assert_accepted(first);
    assert_accepted(second);
    assert_accepted(provider.provision(&request, &Default::default()).await);
    assert_eq!(provider.list().await, Ok(vec![id.clone()]), "one id should create one machine");

    // Restart the provider while the machine starts, and again while it runs.
    drop(provider);
    let provider = harness.open().await;
    assert_eq!(provider.list().await, Ok(vec![id.clone()]), "a starting machine should be adopted");
    wait_until_running(harness, &provider, &id).await;
    drop(provider);
    assert!(!harness.traces(&id).await.is_empty(), "dropping a provider should destroy no machine");
    let provider = harness.open().await;
    assert_eq!(provider.list().await, Ok(vec![id.clone()]), "a running machine should be adopted");
    wait_until_running(harness, &provider, &id).await;
    provider.joined(&id).await;
    provider.joined(&id).await;
    assert_accepted(provider.provision(&request, &Default::default()).await);
    assert_eq!(provider.observe(&id).await, MachineState::Running, "an adopted machine should not be restarted");

    assert_releases(&provider, &id).await;
    assert_no_resources_left(harness, &id, "release").await;
    assert_eq!(provider.list().await, Ok(vec![]), "a released machine should not be listed");
    assert_lost(&provider, &id, "a released machine").await;
    assert_releases(&provider, &id).await;
    drop(provider);
    let provider = harness.open().await;
    assert_eq!(provider.list().await, Ok(vec![]), "a released machine should not come back");
}

async fn lost_machines_are_listed_until_released<H: Harness>(harness: &H) {
    let (watched, unwatched) = (machine_id("dies-while-watched"), machine_id("dies-unwatched"));
    let provider = harness.open().await;
    assert_accepted(provider.provision(&harness.request(&watched), &Default::default()).await);
    assert_accepted(provider.provision(&harness.request(&unwatched), &Default::default()).await);
    wait_until_running(harness, &provider, &watched).await;
    wait_until_running(harness, &provider, &unwatched).await;

    harness.destroy(&watched).await;
    wait_until_lost(harness, &provider, &watched).await;
    assert_eq!(provider.observe(&unwatched).await, MachineState::Running, "the other machine should be unaffected");
    drop(provider);
    harness.destroy(&unwatched).await;
    let provider = harness.open().await;
    wait_until_lost(harness, &provider, &unwatched).await;
    wait_until_lost(harness, &provider, &watched).await;

    let listed: BTreeSet<MachineId> = provider.list().await.expect("the list is readable").into_iter().collect();
    let both = BTreeSet::from([watched.clone(), unwatched.clone()]);
    assert_eq!(listed, both, "a lost machine should be listed until it is released");
    for id in [watched, unwatched] {
        assert_releases(&provider, &id).await;
        assert_no_resources_left(harness, &id, "release of a lost machine").await;
    }
    assert_eq!(provider.list().await, Ok(vec![]), "no machine should be left");
}

async fn release_affects_only_one_machine<H: Harness>(harness: &H) {
    let (kept, removed) = (machine_id("stays"), machine_id("goes"));
    let provider = harness.open().await;
    assert_accepted(provider.provision(&harness.request(&kept), &Default::default()).await);
    assert_accepted(provider.provision(&harness.request(&removed), &Default::default()).await);
    // Two callers concurrently release a machine that is still starting.
    let (first, second) = tokio::join!(provider.release(&removed), provider.release(&removed));
    assert_eq!((first, second), (Ok(()), Ok(())), "release should be idempotent");
    assert_no_resources_left(harness, &removed, "release of a starting machine").await;
    assert_eq!(provider.list().await, Ok(vec![kept.clone()]), "the other machine should remain");
    wait_until_running(harness, &provider, &kept).await;
    assert_releases(&provider, &kept).await;
    assert_no_resources_left(harness, &kept, "release").await;
}

fn machine_id(name: &str) -> MachineId {
    MachineId(format!("conformance-{name}"))
}

fn assert_accepted(result: Result<Accepted, ProvisionError>) {
    if let Err(error) = result {
        panic!("a valid request was rejected: {error}");
    }
}

async fn assert_releases<P: NodeProvider>(provider: &P, id: &MachineId) {
    assert_eq!(provider.release(id).await, Ok(()), "releasing {id} should succeed");
}

async fn assert_no_resources_left<H: Harness>(harness: &H, id: &MachineId, operation: &str) {
    let leaked_resources = harness.traces(id).await;
    assert!(leaked_resources.is_empty(), "{operation} left traces of {id}: {leaked_resources:?}");
}

async fn assert_lost<P: NodeProvider>(provider: &P, id: &MachineId, description: &str) {
    match provider.observe(id).await {
        MachineState::Lost { reason } => assert!(!reason.trim().is_empty(), "a lost machine should have a reason"),
        other => panic!("{description} is {other:?}, not Lost"),
    }
}

async fn wait_until_running<H: Harness>(harness: &H, provider: &H::Provider, id: &MachineId) {
    let (start, timeout) = (Instant::now(), harness.state_timeout());
    loop {
        let state = provider.observe(id).await;
        match state {
            MachineState::Running => return,
            MachineState::Lost { reason } => panic!("{id} was lost: {reason}"),
            _ if start.elapsed() < timeout => tokio::time::sleep(POLL_INTERVAL).await,
            other => panic!("{id} is still {other:?} after {timeout:?}"),
        }
    }
}

async fn wait_until_lost<H: Harness>(harness: &H, provider: &H::Provider, id: &MachineId) {
    let (start, timeout) = (Instant::now(), harness.state_timeout());
    while !matches!(provider.observe(id).await, MachineState::Lost { .. }) {
        assert!(start.elapsed() < timeout, "{id} was not reported lost");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
