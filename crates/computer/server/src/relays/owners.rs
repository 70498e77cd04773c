//! Decides which subscribers the ingress relay serves: the admitted bidders and the rented VMs.

use super::vm_hosts::VmHosts;
use crate::admitted_bidders;
use ingress_relay::{Owners, RelayUrl};
use runtime::TaskSet;
use server_base::tasks::spawn_until_shutdown;
use std::collections::HashSet;
use std::sync::Arc;
use store::Store;
use tokio::sync::watch;

/// The owner of an admitted bidder's host name. That of a VM is a DID.
pub(super) const OPERATOR: &str = "operator";

#[derive(Debug)]
pub(super) struct SubscriberOwners {
    bidders: watch::Receiver<HashSet<String>>,
    vms: Arc<VmHosts>,
}

impl SubscriberOwners {
    pub(super) fn start(store: Arc<dyn Store>, relay: RelayUrl, vms: Arc<VmHosts>, tasks: &mut TaskSet) -> Arc<Self> {
        let (sender, bidders) = watch::channel(HashSet::new());
        spawn_until_shutdown(tasks, "admitted bidders", move || {
            admitted_bidders::follow_hosts(store.clone(), relay.clone(), sender.clone())
        });
        Arc::new(Self { bidders, vms })
    }
}

impl Owners for SubscriberOwners {
    fn owner(&self, host: &str) -> Option<String> {
        if self.bidders.borrow().contains(host) {
            return Some(OPERATOR.to_owned());
        }
        self.vms.owner(host)
    }
}
