//! Passes the defaults of the MarketRequester to the components that rent.

use applications::{Runtime, names};
use rental::Rentals;
use requester::Requester;
use runtime::TaskSet;
use server_base::requester_root::current_root;
use std::sync::Arc;

/// Applies the default provider and the limit on plain VMs now, and after each change until `tasks` shuts down.
pub(crate) fn follow_defaults(application: &Runtime, requester: Arc<Requester>, rentals: Rentals, tasks: &mut TaskSet) {
    let Some(component) = application.component(names::REQUESTER) else { return };
    let application = application.clone();
    let apply = move || {
        let root = current_root(&application);
        if let Some(source) = root.default_node_provider {
            requester.set_default_source(source);
        }
        if let Some(limit) = root.max_vms_per_account {
            rentals.set_max_per_account(limit as usize);
        }
    };
    apply();
    component.follow(tasks, move |_| {
        apply();
        std::future::ready(Ok(()))
    });
}
