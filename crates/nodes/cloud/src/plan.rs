//! The provider's decisions, without I/O. Times are Unix times in seconds.

#[cfg(test)]
pub(crate) mod tests;

use crate::ledger::{Failures, Ledger, Machine, PaidTime, SIGHTING_SECONDS};
use crate::{ErrorKind, Limits, Vm, VmState};
use api::account::account_of;
use compute_api::Architecture;
use compute_api::pricing::{Offering, format_micros};
use node_api::size::NodeSize;
use std::time::{Duration, Instant};

/// A type replaces one that the cloud refuses only if it costs at most this multiple of the cheapest that is on sale.
const MAX_PRICE_FACTOR: u64 = 3;
/// This multiple of the cap on nodes limits the VMs that are being paid for. Otherwise a loop that deletes and creates one
/// node could buy an hour every minute.
const MAX_PAID_FACTOR: usize = 3;
/// This many consecutive VMs that do not join stop further attempts.
const MAX_FAILURES: u32 = 3;
/// The failures of one cluster are forgotten after this time.
const CLUSTER_FAILURE_SECONDS: i64 = 24 * 3600;
/// The pause after VMs that were not created doubles at most this often.
const MAX_PAUSE_DOUBLINGS: u32 = 7;

/// Lists the types that have room for a node, in the order of `offerings`.
pub(crate) fn fitting(offerings: &[Offering], size: NodeSize, architecture: Architecture) -> Vec<&Offering> {
    let fits = |offering: &&Offering| {
        let offered = offering.node_size();
        let is_large_enough =
            offered.cpus >= size.cpus && offered.memory_mib >= size.memory_mib && offered.disk_mib >= size.disk_mib;
        is_large_enough && offering.architecture == architecture
    };
    offerings.iter().filter(fits).collect()
}

/// Splits the `fitting` types that the cloud lists as on sale into those to try and those that cost too much. They are in
/// ascending order of price.
pub(crate) fn split_by_price<'a>(fitting: &[&'a Offering]) -> (Vec<&'a Offering>, Vec<&'a Offering>) {
    let on_sale = Vec::from_iter(fitting.iter().copied().filter(|offering| offering.is_available));
    let max_micros = on_sale.first().map_or(0, |cheapest| cheapest.price.micros_per_hour * MAX_PRICE_FACTOR);
    on_sale.into_iter().partition(|offering| offering.price.micros_per_hour <= max_micros)
}

/// Whether a type has at most the CPUs and the memory of `limit`.
pub(crate) fn is_within(offering: &Offering, limit: NodeSize) -> bool {
    offering.size.cpus <= limit.cpus && offering.size.memory_mib <= limit.memory_mib
}

/// The state of a machine's VM in the cloud's latest lists, and the period for which the cloud has reported that state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sighting {
    /// `None` if the lists lacked the VM.
    pub(crate) state: Option<VmState>,
    /// Whether any list has shown the VM as running.
    has_run: bool,
    first_at: Instant,
    last_at: Instant,
}

impl Sighting {
    /// Adds a list that was requested at `time`.
    pub(crate) fn after(previous: Option<Self>, state: Option<VmState>, time: Instant) -> Self {
        let first_at = previous.filter(|previous| previous.state == state).map_or(time, |previous| previous.first_at);
        let has_run = state == Some(VmState::Running) || previous.is_some_and(|previous| previous.has_run);
        Self { state, has_run, first_at, last_at: time }
    }

    fn has_lasted(&self, time: Duration) -> bool {
        self.last_at.duration_since(self.first_at) >= time
    }

    /// Whether the VM has been absent for too long to blame a stale list.
    pub(crate) fn is_absent(&self, settle_time: Duration) -> bool {
        self.state.is_none() && self.has_lasted(settle_time)
    }

    /// Returns the reason if the lists show that the machine is lost.
    pub(crate) fn loss(&self, machine: &Machine, settle_time: Duration) -> Option<&'static str> {
        let has_enrolled = machine.link_key.is_some() || machine.has_joined;
        // A new VM can be listed as off before its first start, and that list can be stale.
        let is_off_for_good = self.has_run || self.has_lasted(settle_time);
        if self.state == Some(VmState::Off) && is_off_for_good {
            return Some("has powered off");
        }
        // A node that has enrolled is judged by its deadlines, which no list can falsify.
        if self.is_absent(settle_time) && !has_enrolled {
            return Some("was not created by the cloud");
        }
        None
    }
}

impl Failures {
    pub(crate) fn stops_attempts(&self) -> bool {
        self.count >= MAX_FAILURES
    }

    fn add(&mut self, reason: &str, now: i64) {
        *self = Self { count: self.count.saturating_add(1), last_time: now, last_reason: reason.to_owned() };
    }
}

impl Ledger {
    /// Removes the entries whose time has passed.
    pub(crate) fn expire(&mut self, now: i64) {
        self.paid.retain(|paid| paid.until > now);
        self.sold_out.retain(|_, until| *until > now);
        self.failed_joins.retain(|_, failures| now < failures.last_time + CLUSTER_FAILURE_SECONDS);
    }

    /// Adds the record of a VM that is about to be requested, or returns why it must not be. `pause_seconds` is the time
    /// without requests after the cloud has reported its quota or its rate limit.
    pub(crate) fn admit(
        &mut self,
        id: &str,
        machine: Machine,
        limits: Limits,
        pause_seconds: i64,
    ) -> Result<(), String> {
        let now = machine.bill.since;
        self.expire(now);
        if !machine.is_check {
            self.check_failures(&machine.cluster)?;
            if let Some(end) = self.absence_pause_end(pause_seconds)
                && now < end
            {
                return Err(format!(
                    "the cloud has accepted the last requests without creating their VMs; the next one follows in {} s",
                    end - now
                ));
            }
            if let Some(refusal) = &self.refusal
                && matches!(refusal.error.kind, ErrorKind::Quota | ErrorKind::RateLimited)
                && now < refusal.time + pause_seconds
            {
                return Err(refusal.error.kind.summary().to_owned());
            }
        }
        self.check_account_share(&machine, limits)?;
        self.check_limits(&machine, limits)?;
        self.machines.insert(id.to_owned(), machine);
        Ok(())
    }

    fn check_failures(&self, cluster: &str) -> Result<(), String> {
        let mut all_failures = [&self.failed_boots].into_iter().chain(self.failed_joins.get(cluster));
        match all_failures.find(|failures| failures.stops_attempts()) {
            Some(Failures { count, last_reason, .. }) => Err(format!(
                "no further cloud VM is created, because the last {count} did not join ({last_reason}). A successful \
                 check by the operator resumes that (CLI: `socialweb-computer cloud check`)"
            )),
            None => Ok(()),
        }
    }

    /// An outage of the cloud ends by itself, so it only pauses the requests. They cannot go on freely, because a VM that
    /// no list shows may still be billed.
    pub(crate) fn absence_pause_end(&self, pause_seconds: i64) -> Option<i64> {
        let doublings = self.absences.count.checked_sub(MAX_FAILURES)?.min(MAX_PAUSE_DOUBLINGS);
        Some(self.absences.last_time + (pause_seconds << doublings))
    }

    /// Keeps one account from filling the caps with VMs that it has deleted, which none of its own limits counts.
    fn check_account_share(&self, machine: &Machine, limits: Limits) -> Result<(), String> {
        let Some(account) = account_of(&machine.cluster) else { return Ok(()) };
        let own = Vec::from_iter(self.paid.iter().filter(|paid| paid.account.as_deref() == Some(account)));
        let own_micros: u64 = own.iter().map(|paid| paid.micros_per_hour).sum();
        let has_too_many = own.len() > limits.nodes as usize;
        let costs_too_much = limits.micros_per_hour.is_some_and(|max_micros| own_micros > max_micros / 2);
        if has_too_many || costs_too_much {
            return Err(format!(
                "the server is still paying for {} deleted VM(s) of this account; it gets a further one when their paid \
                 time ends",
                own.len()
            ));
        }
        Ok(())
    }

    fn check_limits(&self, machine: &Machine, limits: Limits) -> Result<(), String> {
        let max_nodes = limits.nodes as usize;
        if self.machines.len() >= max_nodes {
            return Err(format!(
                "the server has reached its limit of {max_nodes} cloud node(s) (CLI: --cloud-max-nodes)"
            ));
        }
        if self.machines.len() + self.paid.len() >= max_nodes * MAX_PAID_FACTOR {
            return Err(format!(
                "the server is still paying for {} deleted VM(s), and pays for at most {MAX_PAID_FACTOR} times its \
                 limit of cloud nodes at once (CLI: --cloud-max-nodes); the first paid time ends in {} s",
                self.paid.len(),
                self.paid.iter().map(|paid| paid.until - machine.bill.since).min().unwrap_or(0)
            ));
        }
        let price = &machine.bill.price;
        if let Some(max_micros) = limits.micros_per_hour
            && self.micros_per_hour() + price.micros_per_hour > max_micros
        {
            return Err(format!(
                "a VM of type {} for {} {} per hour would exceed the server's cost limit (CLI: \
                 --cloud-max-hourly-cost). A deleted VM counts until its paid time ends",
                machine.bill.machine_type,
                format_micros(price.micros_per_hour),
                price.currency
            ));
        }
        Ok(())
    }

    /// The sum of the prices of all VMs that are being paid for.
    fn micros_per_hour(&self) -> u64 {
        let existing: u64 = self.machines.values().map(|machine| machine.bill.price.micros_per_hour).sum();
        existing + self.paid.iter().map(|paid| paid.micros_per_hour).sum::<u64>()
    }

    /// Gives a machine up, and counts it as a failure unless it has joined.
    pub(crate) fn record_loss(&mut self, id: &str, reason: &str, now: i64) {
        let Some(machine) = self.machines.get_mut(id).filter(|machine| machine.is_active()) else { return };
        machine.loss = Some(reason.to_owned());
        if machine.has_joined {
            return;
        }
        match machine.link_key {
            Some(_) => self.failed_joins.entry(machine.cluster.clone()).or_default().add(reason, now),
            None => self.failed_boots.add(reason, now),
        }
    }

    /// Gives up a machine whose VM the cloud has not created. Those within `settle_seconds` count as one failure.
    pub(crate) fn record_absence(&mut self, id: &str, reason: &str, now: i64, settle_seconds: i64) {
        let Some(machine) = self.machines.get_mut(id).filter(|machine| machine.is_active()) else { return };
        machine.loss = Some(reason.to_owned());
        // A cloud can accept a request, and then find no host for it.
        if machine.vm.is_some() {
            self.sold_out.insert(machine.bill.machine_type.clone(), now + settle_seconds);
        }
        if now >= self.absences.last_time + settle_seconds {
            self.absences.add(reason, now);
        }
    }

    /// Marks a machine as released. If its VM has had `settle_seconds` to join, that counts as a failure of its cluster,
    /// or Pods that end before the join timeout could buy broken VMs forever.
    pub(crate) fn record_release(&mut self, id: &str, now: i64, settle_seconds: i64) {
        let Some(machine) = self.machines.get_mut(id) else { return };
        let is_overdue = !machine.has_joined && now >= machine.bill.since + settle_seconds;
        if is_overdue && machine.is_active() && machine.vm.is_some() {
            let reason = format!("the cloud VM of type {} was released before it joined", machine.bill.machine_type);
            self.failed_joins.entry(machine.cluster.clone()).or_default().add(&reason, now);
        }
        machine.is_released = true;
    }

    pub(crate) fn record_join(&mut self, id: &str) {
        let Some(machine) = self.machines.get_mut(id) else { return };
        machine.has_joined = true;
        machine.secret_digest = None;
        self.absences = Failures::default();
        self.refusal.take_if(|refusal| refusal.error.kind == ErrorKind::Unknown);
        self.failed_boots = Failures::default();
        if machine.is_check {
            self.failed_joins.clear();
        } else {
            self.failed_joins.remove(&machine.cluster);
        }
    }

    /// Removes the record of a VM that is deleted, or has never existed.
    pub(crate) fn remove(&mut self, id: &str, now: i64) {
        if let Some(machine) = self.machines.remove(id).filter(|machine| machine.vm.is_some()) {
            let until = machine.bill.paid_until(machine.billed_until(now));
            // A VM that is billed by the second must not delay its replacement.
            if until > now + 1 {
                let account = account_of(&machine.cluster).map(str::to_owned);
                self.paid.push(PaidTime { account, micros_per_hour: machine.bill.price.micros_per_hour, until });
            }
        }
        self.expire(now);
    }

    /// Records that the listed VMs exist, and stores the IDs of those whose replies were lost.
    pub(crate) fn adopt(&mut self, vms: &[Vm], now: i64) {
        for vm in vms.iter().filter(|vm| vm.server == self.server_id) {
            if let Some(machine) = self.machines.get_mut(&vm.machine) {
                machine.vm.get_or_insert_with(|| vm.id.clone());
                if now >= machine.seen_at + SIGHTING_SECONDS {
                    machine.seen_at = now;
                }
            }
        }
    }

    /// Returns the listed state of a machine's VM.
    pub(crate) fn state_in(&self, vms: &[Vm], id: &str) -> Option<VmState> {
        let vm_id = self.machines.get(id)?.vm.as_ref()?;
        vms.iter().find(|vm| vm.id == *vm_id).map(|vm| vm.state)
    }

    /// Selects this server's VMs that belong to no record. The ledger must have been read after the list. A record
    /// precedes its VM, so the result is then right even if the list is stale.
    pub(crate) fn strays<'a>(&self, vms: &'a [Vm]) -> Vec<&'a Vm> {
        let has_record = |vm: &Vm| {
            let is_pending = self.machines.get(&vm.machine).is_some_and(|machine| machine.vm.is_none());
            is_pending || self.machines.values().any(|machine| machine.vm.as_ref() == Some(&vm.id))
        };
        vms.iter().filter(|vm| vm.server == self.server_id && !has_record(vm)).collect()
    }
}
