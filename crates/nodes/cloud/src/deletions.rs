//! Tracks each deletion of a VM until a list confirms it. A cloud can accept a deletion, and then keep and bill the VM.

use crate::{Error, Vm};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The deletions that this process has requested, by the cloud's ID of the VM.
#[derive(Default)]
pub(crate) struct Deletions(BTreeMap<String, Deletion>);

enum Deletion {
    Failed(Error),
    /// The cloud has accepted a request at both times, and no list has confirmed the deletion.
    Accepted {
        first_at: Instant,
        last_at: Instant,
    },
    Confirmed,
}

impl Deletions {
    /// Whether the provider must send a request. It repeats an accepted one only after `repeat_interval`.
    pub(crate) fn needs_request(&self, vm: &str, repeat_interval: Duration, now: Instant) -> bool {
        match self.0.get(vm) {
            None | Some(Deletion::Failed(_)) => true,
            Some(Deletion::Accepted { last_at, .. }) => now.duration_since(*last_at) >= repeat_interval,
            Some(Deletion::Confirmed) => false,
        }
    }

    pub(crate) fn is_confirmed(&self, vm: &str) -> bool {
        matches!(self.0.get(vm), Some(Deletion::Confirmed))
    }

    pub(crate) fn record_response(&mut self, vm: &str, result: Result<(), Error>, now: Instant) {
        let first_at = match self.0.get(vm) {
            Some(Deletion::Accepted { first_at, .. }) => *first_at,
            _ => now,
        };
        let deletion = match result {
            Ok(()) => Deletion::Accepted { first_at, last_at: now },
            Err(error) => Deletion::Failed(error),
        };
        self.0.insert(vm.to_owned(), deletion);
    }

    /// Confirms the deletions that the cloud had accepted before `requested_at`, and whose VMs the list lacks.
    pub(crate) fn record_list(&mut self, vms: &[Vm], requested_at: Instant) {
        let is_listed = |id: &str| vms.iter().any(|vm| vm.id == id);
        // A list that was older than the VM has confirmed these deletions.
        self.0.retain(|id, deletion| !(matches!(deletion, Deletion::Confirmed) && is_listed(id)));
        for (id, deletion) in &mut self.0 {
            let precedes_list = matches!(deletion, Deletion::Accepted { first_at, .. } if *first_at <= requested_at);
            if precedes_list && !is_listed(id) {
                *deletion = Deletion::Confirmed;
            }
        }
    }

    pub(crate) fn retain(&mut self, is_needed: impl Fn(&str) -> bool) {
        self.0.retain(|vm, _| is_needed(vm));
    }

    /// Returns the VMs whose last request has failed.
    pub(crate) fn failures(&self) -> Vec<(String, Error)> {
        let failure = |(vm, deletion): (&String, &Deletion)| match deletion {
            Deletion::Failed(error) => Some((vm.clone(), error.clone())),
            _ => None,
        };
        self.0.iter().filter_map(failure).collect()
    }

    /// Returns the VMs whose deletion is still unconfirmed after `timeout`.
    pub(crate) fn overdue(&self, timeout: Duration, now: Instant) -> Vec<String> {
        let overdue_vm = |(vm, deletion): (&String, &Deletion)| match deletion {
            Deletion::Accepted { first_at, .. } if now.duration_since(*first_at) >= timeout => Some(vm.clone()),
            _ => None,
        };
        self.0.iter().filter_map(overdue_vm).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_list_confirms_a_deletion() {
        let interval = Duration::from_secs(60);
        let start = Instant::now();
        let accepted_at = start + Duration::from_secs(1);
        let mut deletions = Deletions::default();
        deletions.record_response("1", Ok(()), accepted_at);
        deletions.record_list(&[], start);
        assert!(!deletions.is_confirmed("1"));
        assert!(!deletions.needs_request("1", interval, accepted_at));

        let repeated_at = accepted_at + interval;
        assert!(deletions.needs_request("1", interval, repeated_at));
        deletions.record_response("1", Ok(()), repeated_at);
        assert_eq!(deletions.overdue(interval, repeated_at), ["1"]);

        deletions.record_list(&[], repeated_at);
        assert!(deletions.is_confirmed("1"));
        assert!(deletions.overdue(interval, repeated_at).is_empty());
    }
}
