//! Compares the host's VMs with the accepted bids. It ends the contracts of VMs that have exited, destroys VMs that have
//! no contract, and maintains a ComputeVM object for each VM so that the operator can list them.

use crate::service::terminate;
use crate::vms::Vms;
use crate::{REQUESTER_HANDLE, VmStatus};
use compute_api::MachineId;
use market::{Bids, Object, Table, VmHost, catch_panic};
use market_protocol::Result;
use market_protocol::records::TerminationReason;
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Each poll reads the state of every VM, so a host with many polls less often.
const POLL_INTERVAL_PER_VM: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(4);
/// How often the VMs and objects are listed although no bid has changed.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// The handle is only displayed, so a slow lookup is abandoned.
const HANDLE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Monitor {
    pub(crate) bids: Bids,
    pub(crate) vms: Arc<Vms>,
    pub(crate) objects: Table<VmStatus>,
}

impl Monitor {
    pub(crate) fn spawn(self, tasks: &mut TaskSet) {
        // This must precede the first download, which could evict the images of running VMs.
        for bid in self.bids.list() {
            if let Some(vm) = VmStatus::of(&bid.state) {
                self.vms.claim_image(&vm.name, &bid.state.vm);
            }
        }
        let monitor = Arc::new(self);
        let shutdown = tasks.shutdown().clone();
        tasks.spawn("VM monitor", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let (monitor, shutdown) = (monitor.clone(), shutdown.clone());
            async move {
                tokio::select! {
                    result = shutdown.unless_triggered(monitor.run()) => Ok(result.unwrap_or(Ok(()))?),
                    () = monitor.objects.follow_release_requests(|name, _| monitor.release(name)) => Ok(()),
                }
            }
        });
    }

    /// Ends the contract of a VM whose object the operator has deleted or marked with `spec.release`.
    async fn release(&self, name: String) -> Result<()> {
        let Some(vm) = self.expected_vms().remove(&name) else { return Ok(()) };
        terminate(&self.bids, &vm.bid, TerminationReason::Expired).await
    }

    async fn run(&self) -> Result<()> {
        let mut synced = BTreeMap::new();
        let mut next_resync = Instant::now();
        loop {
            let expected = self.expected_vms();
            let interval = POLL_INTERVAL_PER_VM.saturating_mul(u32::try_from(expected.len()).unwrap_or(u32::MAX));
            for vm in expected.values().filter(|vm| vm.is_running()) {
                if let Some(Err(error)) = catch_panic(&vm.name, self.report_if_exited(vm)).await {
                    tracing::warn!(vm = vm.name, %error, "cannot report the exit of a VM; retrying");
                }
            }
            if expected != synced || Instant::now() >= next_resync {
                let terminating = expected.values().filter(|vm| vm.is_terminating()).map(|vm| vm.name.clone());
                self.vms.terminating.send_replace(terminating.collect());
                self.sync_objects(expected.clone()).await?;
                self.destroy_orphans().await?;
                synced = expected;
                next_resync = Instant::now() + RESYNC_INTERVAL;
            }
            tokio::time::sleep(interval.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
        }
    }

    /// Returns the VMs that have a contract, by name.
    fn expected_vms(&self) -> BTreeMap<String, VmStatus> {
        self.bids.list().iter().filter_map(|bid| VmStatus::of(&bid.state)).map(|vm| (vm.name.clone(), vm)).collect()
    }

    async fn report_if_exited(&self, vm: &VmStatus) -> Result<()> {
        if let Some((reason, message)) = self.vms.find_exit(&vm.name).await {
            tracing::info!(vm = vm.name, ?reason, cause = message, "a VM has exited");
            terminate(&self.bids, &vm.bid, reason).await?;
        }
        Ok(())
    }

    async fn sync_objects(&self, mut unwritten: BTreeMap<String, VmStatus>) -> Result<()> {
        for object in self.objects.list().await? {
            match unwritten.get(&object.name) {
                None => self.objects.delete(&object.name).await?,
                Some(status) if *status == object.state => drop(unwritten.remove(&object.name)),
                Some(_) => {}
            }
        }
        for (name, status) in unwritten {
            let requester = vec![status.requester.clone().into()];
            let found = market::names::look_up(self.bids.network().resolver(), requester, HANDLE_TIMEOUT).await;
            let mut object = Object::new(name, status);
            let handle = found.into_iter().find_map(|name| name.handle);
            object.annotations.extend(handle.map(|handle| (REQUESTER_HANDLE.to_owned(), handle.to_string())));
            self.objects.put(&object).await?;
        }
        Ok(())
    }

    /// Destroys VMs whose Bid object was deleted, because their requesters can no longer release them.
    async fn destroy_orphans(&self) -> Result<()> {
        // A bid is stored before its VM starts, so reading the bids last cannot mistake a new VM for an orphan.
        let machines = self.vms.list().await?;
        let expected = self.expected_vms();
        for MachineId(id) in machines.iter().filter(|id| !expected.contains_key(&id.0)) {
            if let Some(Err(error)) = catch_panic(id, self.vms.destroy(id)).await {
                tracing::warn!(vm = id, %error, "cannot destroy a VM that has no contract; retrying later");
            }
        }
        Ok(())
    }
}
