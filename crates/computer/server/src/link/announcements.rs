//! Tells the link relays which nodes this process expects, so that strangers who fill a relay cannot keep them out.

use super::{CHECK, Link};
use crate::components::Core;
use links::relay::{Announcer, Outcome};
use links::{EndpointId, RelayUrl};
use runtime::TaskSet;
use server_base::findings::Finding;
use tokio::sync::watch;

/// Announces the nodes until `tasks` shuts down.
pub(super) fn start(core: &Core, link: &Link, tasks: &TaskSet) {
    let mut outcomes = Vec::new();
    for relay in &link.endpoint.options().relays {
        let is_own = core.config.relays.link.as_ref() == Some(relay);
        // The server's own relay reads the expected nodes of its process directly.
        if is_own && core.ownership.replica().is_none() {
            continue;
        }
        let announcer = Announcer {
            endpoint: link.endpoint.clone(),
            gateway_key: link.server_key.clone(),
            admission: Some(link.admission.clone()),
            relay: relay.clone(),
        };
        let (sender, outcome) = watch::channel(None);
        if !is_own {
            outcomes.push((relay.clone(), outcome));
        }
        let shutdown = tasks.shutdown().clone();
        runtime::spawn(async move {
            shutdown.unless_triggered(announcer.run(|outcome| drop(sender.send_replace(Some(outcome))))).await;
        });
    }
    let gateway = link.server_key.public();
    core.checks.register("relay announcements", move || {
        let findings =
            outcomes.iter().filter_map(|(relay, outcome)| finding(relay, outcome.borrow().as_ref(), gateway));
        std::future::ready(findings.collect())
    });
}

fn finding(relay: &RelayUrl, outcome: Option<&Outcome>, gateway: EndpointId) -> Option<Finding> {
    match outcome {
        Some(Outcome::Accepted) => {
            Some(Finding::ok(CHECK, format!("the relay {relay} admits this gateway's nodes even if it is full")))
        }
        // Another program has its own limits.
        Some(Outcome::Unsupported) => None,
        _ if links::is_loopback(relay) => None,
        Some(Outcome::UnknownGateway) => Some(Finding::warning(
            CHECK,
            format!("other clients can fill the relay {relay}, and keep this gateway's nodes out"),
            format!("add --admit {gateway} to its `relay link` command, and restart it"),
        )),
        Some(Outcome::Failed(cause)) => Some(Finding::warning(
            CHECK,
            format!("cannot announce this gateway's nodes to the relay {relay}: {cause}"),
            "check that it is running, and that a proxy in front of it passes PUT requests",
        )),
        None => Some(Finding::unknown(CHECK, format!("the relay {relay} has not responded yet"), "run `doctor` again")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relay_that_strangers_can_reach_needs_the_gateways_id() {
        let gateway = links::SecretKey::generate().public();
        let report = |relay: &str, outcome| {
            finding(&relay.parse().unwrap(), Some(&outcome), gateway).map(|found| serde_json::to_value(found).unwrap())
        };
        let unknown = report("https://relay.example.com", Outcome::UnknownGateway).unwrap();
        assert_eq!(unknown["severity"], "warning");
        assert_eq!(unknown["fix"], format!("add --admit {gateway} to its `relay link` command, and restart it"));
        let failed = report("https://relay.example.com", Outcome::Failed("reset".into())).unwrap();
        assert_eq!(failed["severity"], "warning");
        assert_eq!(report("https://relay.example.com", Outcome::Accepted).unwrap()["severity"], "ok");
        assert_eq!(report("https://relay.example.com", Outcome::Unsupported), None);
        assert_eq!(report("http://127.0.0.1:3340", Outcome::UnknownGateway), None);
    }
}
