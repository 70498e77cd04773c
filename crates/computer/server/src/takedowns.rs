//! Watches the operator's Takedowns, for the proxy and for the controller that reports them to the owners.

use crate::components::Core;
use api::account::ROOT;
use api::takedown::Takedown;
use controller_runtime::{Informer, InformerOptions, Informers};
use gateway::OperatorInfo;
use runtime::TaskSet;

/// Starts the takedown controller, and returns an informer of the Takedowns in `root`. Unlike `informers`, it holds
/// them on every replica.
pub(crate) fn start(core: &Core, informers: &Informers, tasks: &mut TaskSet) -> Informer<Takedown> {
    let root_informers = Informers::for_cluster(&core.api.client.cluster(ROOT), InformerOptions::default());
    let takedowns = root_informers.of();
    clusters::spawn_takedown_controller(&core.api.client, &informers.of(), &takedowns, tasks);
    root_informers.start(tasks);
    takedowns
}

/// Returns the text that the visitors of an offline site get.
pub(crate) fn offline_page(operator: &OperatorInfo) -> String {
    let mut lines = vec!["The operator of this server has taken this site offline.".to_owned()];
    lines.extend(operator.contact.iter().map(|contact| format!("Contact: {contact}")));
    lines.extend(operator.terms_url.iter().map(|url| format!("Terms of service: {url}")));
    lines.join("\n")
}
