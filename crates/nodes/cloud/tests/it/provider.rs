//! The provider under the faults of a cloud.

use crate::support::{DRIVERS, POLL_INTERVAL, Running, Setup, request};
use async_trait::async_trait;
use cloud::{Driver, Limits};
use compute_api::{
    Accepted, Architecture, MachineId, MachineState, NodeProvider, NodeRequest, ProvisionError, ProvisionOptions,
};
use simulated_cloud::{Fault, Operation};
use std::time::{Duration, Instant};
use test_support::eventually;
use tokio::task::JoinSet;

#[async_trait]
impl NodeProvider for Running {
    async fn provision(
        &self,
        request: &NodeRequest,
        options: &compute_api::ProvisionOptions,
    ) -> Result<Accepted, ProvisionError> {
        self.nodes.provision(request, options).await
    }

    fn architectures(&self) -> Vec<Architecture> {
        self.nodes.architectures()
    }

    async fn observe(&self, id: &MachineId) -> MachineState {
        self.nodes.observe(id).await
    }

    async fn joined(&self, id: &MachineId) {
        self.nodes.joined(id).await;
    }

    async fn release(&self, id: &MachineId) -> Result<(), String> {
        self.nodes.release(id).await
    }

    async fn list(&self) -> Result<Vec<MachineId>, String> {
        self.nodes.list().await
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

impl Setup {
    fn vm_ids_of(&self, id: &MachineId) -> Vec<u64> {
        self.simulator.vms().iter().filter(|vm| vm.name.ends_with(&id.0)).map(|vm| vm.id).collect()
    }

    async fn wait_for_vms(&self, expected: &[u64]) {
        eventually("the expected VMs", || async {
            let ids = Vec::from_iter(self.simulator.vms().iter().map(|vm| vm.id));
            if ids == expected { Ok(()) } else { Err(ids) }
        })
        .await;
    }
}

#[async_trait]
impl compute_api::conformance::Harness for Setup {
    type Provider = Running;

    async fn open(&self) -> Running {
        self.start().await
    }

    fn request(&self, id: &MachineId) -> NodeRequest {
        request(&id.0)
    }

    fn bad_request(&self, id: &MachineId) -> NodeRequest {
        NodeRequest { cpus: 1000, ..request(&id.0) }
    }

    async fn destroy(&self, id: &MachineId) {
        self.vm_ids_of(id).into_iter().for_each(|vm| self.simulator.power_off(vm));
    }

    async fn traces(&self, id: &MachineId) -> Vec<String> {
        self.vm_ids_of(id).iter().map(ToString::to_string).collect()
    }

    fn state_timeout(&self) -> Duration {
        test_support::WAIT_TIMEOUT
    }
}

#[tokio::test]
async fn the_provider_conforms() {
    compute_api::conformance::run(&Setup::new(Driver::Hetzner).await).await;
}

#[tokio::test]
async fn a_request_without_a_reply_is_never_repeated() {
    for driver in DRIVERS {
        let setup = Setup::new(driver).await;
        let running = setup.start().await;
        for (name, fault, exists) in
            [("lost-reply", Fault::LostReply, true), ("lost-request", Fault::LostRequest, false)]
        {
            let request = request(name);
            setup.simulator.inject(Operation::Create, fault);
            running.provision(&request, &Default::default()).await.unwrap();
            running.provision(&request, &Default::default()).await.unwrap();
            assert_eq!(running.settled_state(&request.id).await == MachineState::Running, exists, "{driver:?} {name}");
            setup.simulator.inject(Operation::Delete, fault);
            running.release(&request.id).await;
            setup.simulator.clear_faults();
        }
        assert_eq!((setup.simulator.history().len(), setup.simulator.vms().len()), (1, 0), "{driver:?}");
    }
}

#[tokio::test]
async fn a_vm_that_outlives_its_deletion_is_reported_and_counts_toward_the_cap() {
    for driver in DRIVERS {
        let mut setup = Setup::new(driver).await;
        setup.options.limits = Limits::new(Some(1), None).unwrap();
        let running = setup.start().await;
        let first = request("first");
        running.provision(&first, &Default::default()).await.unwrap();
        for _ in 0..10_000 {
            setup.simulator.inject(Operation::Delete, Fault::LateFailure);
        }
        setup.simulator.add_vm(&setup.server_id, "stray");
        let error = running.nodes.release(&first.id).await.unwrap_err();
        assert!(error.contains("have not confirmed it"), "{driver:?}: {error}");
        eventually("the report of both VMs", || async {
            let reported = running.nodes.health().await.unwrap().unconfirmed_deletions;
            if reported.len() == 2 { Ok(()) } else { Err(reported) }
        })
        .await;
        let error = running.provision(&request("second"), &Default::default()).await.unwrap_err();
        assert!(error.to_string().contains("limit of 1 cloud node"), "{driver:?}: {error}");

        setup.simulator.clear_faults();
        running.release(&first.id).await;
        assert!(setup.vm_ids_of(&first.id).is_empty(), "{driver:?}");
        eventually("the end of the report", || async {
            let reported = running.nodes.health().await.unwrap().unconfirmed_deletions;
            if reported.is_empty() { Ok(()) } else { Err(reported) }
        })
        .await;
    }
}

#[tokio::test]
async fn a_vm_that_was_unused_before_the_start_is_reported_until_it_is_deleted() {
    let setup = Setup::new(Driver::Hetzner).await;
    for _ in 0..10_000 {
        setup.simulator.inject(Operation::Delete, Fault::LateFailure);
    }
    setup.simulator.add_vm(&setup.server_id, "stray");
    let running = setup.start().await;
    let health = running.nodes.health().await.unwrap();
    assert_eq!(health.leftover_vms.len() + health.unconfirmed_deletions.len(), 1, "{health:?}");

    setup.simulator.clear_faults();
    eventually("the end of the report", || async {
        let health = running.nodes.health().await.unwrap();
        let reported = [health.leftover_vms, health.unconfirmed_deletions].concat();
        if reported.is_empty() { Ok(()) } else { Err(reported) }
    })
    .await;
    assert!(setup.simulator.vms().is_empty());
}

#[tokio::test]
async fn the_vms_of_an_account_that_has_lost_its_permission_are_reported() {
    let setup = Setup::new(Driver::Hetzner).await;
    let running = setup.start().await;
    running.provision(&request("node"), &Default::default()).await.unwrap();
    assert!(running.nodes.health().await.unwrap().denied_clusters.is_empty());
    *setup.server.is_denied.lock() = true;
    assert_eq!(running.nodes.health().await.unwrap().denied_clusters, ["shop"]);
}

#[tokio::test]
async fn a_sold_out_type_is_replaced_by_the_next_cheapest() {
    for driver in DRIVERS {
        let mut setup = Setup::new(driver).await;
        // No type is tried again during this test.
        setup.options.poll_interval = Duration::from_secs(60);
        let running = setup.start().await;
        setup.simulator.set_sold_out(&["small"]);
        running.provision(&request("first"), &Default::default()).await.unwrap();
        assert_eq!(running.nodes.bill(&request("first").id).unwrap().machine_type, "medium");

        // `large` costs more than three times as much as `small`.
        setup.simulator.set_sold_out(&["medium"]);
        let error = running.provision(&request("second"), &Default::default()).await.unwrap_err();
        let message = error.to_string();
        assert!(message.contains("are sold out: small, medium."), "{driver:?}: {error}");
        assert!(message.contains("or the type large for 4"), "{driver:?}: {error}");
        assert_eq!(running.list().await.unwrap(), [request("first").id]);
    }
}

#[tokio::test]
async fn a_quota_or_a_rate_limit_pauses_all_requests() {
    for driver in DRIVERS {
        for expected in ["quota", "rate limit"] {
            let mut setup = Setup::new(driver).await;
            setup.options.poll_interval = Duration::from_secs(60);
            let running = setup.start().await;
            if expected == "quota" {
                setup.simulator.set_quota(0);
            } else {
                setup.simulator.inject(Operation::Create, Fault::RateLimit);
            }
            for name in ["first", "second"] {
                let error = running.provision(&request(name), &Default::default()).await.unwrap_err();
                assert!(matches!(&error, ProvisionError::Declined(reason) if reason.contains(expected)), "{error}");
                setup.simulator.set_quota(10);
            }
            assert!(running.nodes.health().await.unwrap().refusal.is_some());
            assert_eq!((running.list().await.unwrap().len(), setup.simulator.history().len()), (0, 0));
        }
    }
}

#[tokio::test]
async fn late_failures_end_their_claims_but_not_all_attempts() {
    let setup = Setup::new(Driver::DigitalOcean).await;
    let running = setup.start().await;
    let requests = ["a", "b", "c"].map(request);
    for request in &requests {
        setup.simulator.inject(Operation::Create, Fault::LateFailure);
        running.provision(request, &Default::default()).await.unwrap();
    }
    for request in &requests {
        assert_eq!(running.wait_for_loss(&request.id).await, "the cloud VM of type small was not created by the cloud");
        running.release(&request.id).await;
    }
    assert_eq!(running.nodes.health().await.unwrap().failed_boots, None);
    let next = request("d");
    let options = ProvisionOptions::default();
    eventually("the next VM", || running.provision(&next, &options)).await;
    assert_eq!(running.settled_state(&next.id).await, MachineState::Running);
}

#[tokio::test]
async fn no_deadline_passes_while_the_cloud_cannot_be_reached() {
    let mut setup = Setup::new(Driver::Hetzner).await;
    setup.options.join_timeout = Duration::from_secs(1);
    for _ in 0..10_000 {
        setup.simulator.inject(Operation::List, Fault::LostRequest);
    }
    let running = setup.start().await;
    setup.wait_for_lists(1).await;
    let request = request("node");
    running.provision(&request, &Default::default()).await.unwrap();
    setup.wait_for_lists(2).await;
    let started_at = Instant::now();
    while started_at.elapsed() < setup.options.join_timeout * 2 {
        assert_eq!(running.observe(&request.id).await, MachineState::Starting);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    setup.simulator.clear_faults();
    assert!(running.wait_for_loss(&request.id).await.contains("did not join"));
}

#[tokio::test]
async fn a_fallback_stays_within_the_size_limit_of_an_account() {
    let setup = Setup::new(Driver::Hetzner).await;
    let running = setup.start().await;
    let mut options = ProvisionOptions::default();
    let offerings = setup.cloud.offerings().await.unwrap();
    options.size_limit = offerings.iter().find(|offering| offering.name == "small").map(|offering| offering.size);
    setup.simulator.set_sold_out(&["small"]);
    let error = running.nodes.provision(&request("node"), &options).await.unwrap_err();
    assert!(error.to_string().contains("are sold out: small."), "{error}");
}

#[tokio::test]
async fn stale_and_failed_lists_lose_no_node_and_delete_no_vm() {
    let setup = Setup::new(Driver::Hetzner).await;
    setup.simulator.set_stale_lists(true);
    let running = setup.start().await;
    let request = request("node");
    running.provision(&request, &Default::default()).await.unwrap();
    running.joined(&request.id).await;
    let stray = setup.simulator.add_vm(&setup.server_id, "stray");
    setup.wait_for_lists(30).await;
    assert_eq!(running.observe(&request.id).await, MachineState::Running);

    for _ in 0..1000 {
        setup.simulator.inject(Operation::List, Fault::LostReply);
    }
    setup.simulator.set_stale_lists(false);
    setup.wait_for_lists(30).await;
    assert_eq!(running.observe(&request.id).await, MachineState::Running);
    assert_eq!(setup.simulator.vms().len(), 2);
    assert!(running.nodes.health().await.unwrap().offerings.is_err());

    setup.simulator.clear_faults();
    setup.wait_for_vms(&[stray - 1]).await;
}

#[tokio::test]
async fn a_replaced_server_creates_and_deletes_no_vm_until_it_is_promoted() {
    let setup = Setup::new(Driver::Hetzner).await;
    let running = setup.start().await;
    running.provision(&request("own"), &Default::default()).await.unwrap();
    *setup.server.is_replaced.lock() = true;
    let of_successor = setup.simulator.add_vm(&setup.server_id, "successor");
    let declined = running.provision(&request("new"), &Default::default()).await;
    assert!(matches!(&declined, Err(ProvisionError::Declined(reason)) if reason == "it is replaced"), "{declined:?}");
    assert_eq!(running.nodes.release(&request("own").id).await, Err("it is replaced".to_owned()));
    setup.wait_for_lists(3).await;
    setup.wait_for_vms(&[of_successor - 1, of_successor]).await;

    *setup.server.is_replaced.lock() = false;
    setup.wait_for_vms(&[of_successor - 1]).await;
}

#[tokio::test]
async fn the_sweep_deletes_only_this_servers_vms_without_a_claim() {
    for driver in DRIVERS {
        let setup = Setup::new(driver).await;
        let running = setup.start().await;
        let foreign = setup.simulator.add_vm("0123456789abcdef", "foreign");
        for name in ["kept", "unclaimed"] {
            running.provision(&request(name), &Default::default()).await.unwrap();
        }
        // The first is a duplicate.
        setup.simulator.add_vm(&setup.server_id, "kept");
        setup.simulator.add_vm(&setup.server_id, "unknown");
        setup.server.unclaimed.lock().insert(request("unclaimed").id);
        setup.wait_for_vms(&[foreign, foreign + 1]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_caps_hold_for_concurrent_requests_on_two_replicas() {
    for limits in [Limits::new(Some(3), None), Limits::new(None, Some(3_900_000))] {
        let mut setup = Setup::new(Driver::Hetzner).await;
        setup.options.limits = limits.unwrap();
        let replicas = [setup.start().await, setup.start().await];
        let mut requests = JoinSet::new();
        for number in 0..10 {
            let nodes = replicas[number % 2].nodes.clone();
            requests
                .spawn(async move { nodes.provision(&request(&format!("node-{number}")), &Default::default()).await });
        }
        let errors = Vec::from_iter(requests.join_all().await.into_iter().filter_map(Result::err));
        assert!(errors.iter().all(|error| error.to_string().contains("--cloud-max-")), "{errors:?}");
        assert_eq!((errors.len(), setup.simulator.peak_count()), (7, 3));
    }
}

/// An hour has 240 intervals by default. Notifications run the check of `doctor` every 20.
#[tokio::test]
async fn without_nodes_an_hour_needs_at_most_30_calls() {
    let setup = Setup::new(Driver::DigitalOcean).await;
    let running = setup.start().await;
    let started_at = Instant::now();
    for _ in 0..12 {
        running.nodes.health().await.unwrap().offerings.unwrap();
        tokio::time::sleep(POLL_INTERVAL * 20).await;
    }
    let hours = started_at.elapsed().div_duration_f64(POLL_INTERVAL * 240);
    let calls_per_hour = setup.simulator.requests().len() as f64 / hours;
    println!("{calls_per_hour:.1} calls per hour");
    assert!(calls_per_hour <= 30.0);
}

#[tokio::test]
async fn the_driver_cannot_change_while_vms_exist() {
    let setup = Setup::new(Driver::Hetzner).await;
    let running = setup.start().await;
    running.provision(&request("node"), &Default::default()).await.unwrap();
    let error = cloud::prepare(&*setup.store, Driver::DigitalOcean).await.unwrap_err();
    assert!(error.to_string().contains("1 VM(s) at hetzner"), "{error}");
    running.release(&request("node").id).await;
    assert_eq!(cloud::prepare(&*setup.store, Driver::DigitalOcean).await.unwrap(), setup.server_id);
}

#[tokio::test]
async fn the_project_cannot_change_while_vms_exist() {
    let setup = Setup::new(Driver::Hetzner).await;
    let nodes = setup.open_on(setup.cloud.clone(), setup.store.clone()).await;
    nodes.provision(&request("node"), &Default::default()).await.unwrap();
    let other_setup = Setup::new(Driver::Hetzner).await;
    let error = cloud::check_token_change(&*setup.store, &*setup.cloud, &*other_setup.cloud).await.unwrap_err();
    assert!(error.to_string().contains("has 1 cloud VM(s), and the new token lists none"), "{error}");
    cloud::check_token_change(&*setup.store, &*setup.cloud, &*setup.cloud).await.unwrap();
    nodes.release(&request("node").id).await.unwrap();
    cloud::check_token_change(&*setup.store, &*setup.cloud, &*other_setup.cloud).await.unwrap();
}

#[tokio::test]
async fn only_the_operator_sees_the_error_of_a_request_without_a_result() {
    let setup = Setup::new(Driver::Hetzner).await;
    let running = setup.start().await;
    setup.simulator.inject(Operation::Create, Fault::LostRequest);
    let request = request("node");
    running.provision(&request, &Default::default()).await.unwrap();
    assert!(running.nodes.health().await.unwrap().refusal.unwrap().to_string().contains("504"));
    let reason = running.wait_for_loss(&request.id).await;
    assert!(reason.contains("the last request for a VM failed") && !reason.contains("504"), "{reason}");
}

#[tokio::test]
async fn a_failed_vm_is_lost_with_the_end_of_its_log() {
    let setup = Setup::new(Driver::Hetzner).await;
    let running = setup.start().await;
    let requests = ["failed", "working"].map(request);
    for request in &requests {
        running.provision(request, &Default::default()).await.unwrap();
    }
    let user_data = setup.simulator.vms().remove(0).user_data;
    let token = node_api::failure_report::token_in(&user_data).unwrap();
    assert!(!running.nodes.report_failure("another-token", b"forged").await.unwrap());
    assert!(running.nodes.report_failure(token, b"starting\nfatal: no kernel module\n").await.unwrap());
    assert!(!running.nodes.report_failure(token, b"again").await.unwrap());
    assert_eq!(
        running.wait_for_loss(&requests[0].id).await,
        "the cloud VM of type small has failed, and its log ends: starting | fatal: no kernel module"
    );
    assert_eq!(running.settled_state(&requests[1].id).await, MachineState::Running);
}
