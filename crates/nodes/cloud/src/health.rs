//! The facts for `doctor`. Notifications run it every few minutes, so it reuses recent successful calls.

use crate::ledger::{self, Ledger};
use crate::provider::Timed;
use crate::{CloudNodes, Error, LedgerError, Permission, Quota};
use compute_api::pricing::Offering;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const MAX_ANSWER_AGE: Duration = Duration::from_secs(3600);
/// A refusal is recent for this time.
const REFUSAL_SECONDS: i64 = 3600;

/// The state of the provider and its cloud.
#[derive(Clone, Debug)]
pub struct Health {
    /// The ID with which the VMs are labelled.
    pub server_id: String,
    /// The number of VMs that exist or may exist.
    pub node_count: usize,
    /// The types that nodes may have, the cheapest first, if they and the VMs can be listed.
    pub offerings: Result<Vec<Offering>, Error>,
    /// The account's quota, if the cloud has shown it.
    pub quota: Option<Quota>,
    /// The error of the last request for a VM, if that was recent.
    pub refusal: Option<Error>,
    /// The error of the last request for a VM, if that was not recent.
    pub old_refusal: Option<Error>,
    /// The reason for which the last request for a VM had no SSH key.
    pub ssh_key_error: Option<Error>,
    /// The VMs whose deletion fails, by the cloud's ID.
    pub failed_deletions: Vec<(String, Error)>,
    /// The VMs whose deletion the cloud has accepted, but not confirmed in time.
    pub unconfirmed_deletions: Vec<String>,
    /// The other VMs that have been unused since before the provider started. A restart clears the failures of their
    /// deletion.
    pub leftover_vms: Vec<String>,
    /// The time until the next request, if the cloud has repeatedly accepted one without creating its VM.
    pub pause: Option<Duration>,
    /// The last cause, if VMs that did not start have stopped all attempts.
    pub failed_boots: Option<String>,
    /// The logical clusters that get no VM because their nodes did not join, each with the last cause.
    pub failed_joins: Vec<(String, String)>,
    /// The logical clusters that still have VMs, although their accounts may no longer use the cloud.
    pub denied_clusters: Vec<String>,
    /// The time of a request from the last node to the server.
    pub round_trip: Option<Duration>,
}

impl CloudNodes {
    /// Checks the token, the types and the quota.
    pub async fn health(&self) -> Result<Health, LedgerError> {
        let now = ledger::now();
        let mut ledger = Ledger::clone(&*self.ledger.load().await?);
        ledger.expire(now);
        let offerings = match self.check_list().await {
            Ok(()) => self.offerings(MAX_ANSWER_AGE).await,
            Err(error) => Err(error),
        };
        let quota = if offerings.is_ok() { self.quota().await } else { None };
        let denied_clusters = self.denied_clusters(&ledger).await?;
        let pause_end = ledger.absence_pause_end(self.settle_seconds());
        let pause_seconds = pause_end.and_then(|end| u64::try_from(end - now).ok());
        let stopped_clusters = ledger.failed_joins.into_iter().filter(|(_, failures)| failures.stops_attempts());
        let refusal = ledger.refusal.take_if(|refusal| now < refusal.time + REFUSAL_SECONDS);
        let failed_deletions = self.deletions.lock().failures();
        let unconfirmed_deletions = self.deletions.lock().overdue(self.options.settle_time(), Instant::now());
        let mut leftover_vms = Vec::from_iter(self.leftover_vms.lock().clone().unwrap_or_default());
        leftover_vms
            .retain(|vm| !unconfirmed_deletions.contains(vm) && failed_deletions.iter().all(|(id, _)| id != vm));
        Ok(Health {
            server_id: ledger.server_id,
            node_count: ledger.machines.len(),
            offerings,
            quota,
            refusal: refusal.map(|refusal| refusal.error),
            old_refusal: ledger.refusal.map(|refusal| refusal.error),
            ssh_key_error: self.cloud.ssh_key_error(),
            failed_deletions,
            unconfirmed_deletions,
            leftover_vms,
            pause: pause_seconds.map(Duration::from_secs),
            failed_boots: ledger.failed_boots.stops_attempts().then_some(ledger.failed_boots.last_reason),
            failed_joins: stopped_clusters.map(|(cluster, failures)| (cluster, failures.last_reason)).collect(),
            denied_clusters,
            round_trip: ledger.round_trip_micros.map(Duration::from_micros),
        })
    }

    async fn denied_clusters(&self, ledger: &Ledger) -> Result<Vec<String>, LedgerError> {
        let mut names = BTreeMap::new();
        for machine in ledger.machines.values() {
            if machine.is_active() {
                names.insert(&machine.cluster, &machine.cluster_name);
            }
        }
        let mut denied = Vec::new();
        for (cluster, name) in names {
            let permission = self.environment.permission(cluster, name).await;
            if permission.map_err(|error| store::Error::Failed(error.to_string()))? == Permission::Denied {
                denied.push(cluster.clone());
            }
        }
        Ok(denied)
    }

    async fn check_list(&self) -> Result<(), Error> {
        let max_age = self.options.sweep_interval() + self.options.poll_interval * 2;
        let is_recent = |call: &Timed<()>| call.result.is_ok() && call.time.elapsed() < max_age;
        if self.last_list.lock().as_ref().is_some_and(is_recent) {
            return Ok(());
        }
        self.list_vms().await.map(drop)
    }

    /// A token may lack the scope for this call, which nothing else needs.
    async fn quota(&self) -> Option<Quota> {
        if let Some(call) = self.last_quota.lock().as_ref().filter(|call| call.time.elapsed() < MAX_ANSWER_AGE) {
            return call.result.clone().ok()?;
        }
        let result = self.cloud.quota().await;
        *self.last_quota.lock() = Some(Timed { result: result.clone(), time: Instant::now() });
        result.ok()?
    }
}
