//! The check `bidders` of `doctor`, which calls the online bidders over their links.
//!
//! A bidder that has crashed or lost its network counts as online until its heartbeat expires, so one failed call proves
//! nothing. A bidder is *stranded* if it writes another heartbeat after a failed call, and still does not respond.

use atproto::Did;
use jiff::Timestamp;
use market::Network;
use parking_lot::Mutex;
use runtime::TaskSet;
use server_base::findings::{Checks, Finding};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::watch;

const CHECK: &str = "bidders";
const FIX: &str = "check that the bidder runs, and that both hosts reach its --link-relay; restart that relay or the \
                   bidder to renew their connection";

/// The result of calling one bidder.
struct Call {
    bidder: Did,
    is_configured: bool,
    heartbeat_at: Timestamp,
    failure: Option<String>,
}

/// For each bidder whose last call failed, its heartbeat after the first of the consecutive failures.
#[derive(Default)]
struct History(HashMap<Did, Timestamp>);

/// The check outlives `tasks`, but must not keep the network's link endpoint, and with it the port of `--link-udp`.
/// `omission` has the cause while `network` lacks a configured bidder.
pub(super) fn register(
    checks: &Checks,
    network: &Network,
    omission: watch::Receiver<Option<String>>,
    tasks: &mut TaskSet,
) {
    let owned_network = Arc::new(network.clone());
    let network = Arc::downgrade(&owned_network);
    tasks.on_shutdown("bidder check", async move { drop(owned_network) });
    let history = Arc::new(Mutex::new(History::default()));
    checks.register(CHECK, move || {
        let network = network.upgrade();
        let history = history.clone();
        let omission = omission.borrow().clone();
        async move {
            let Some(network) = network else {
                let message = "the bidders are not checked, because the controllers are not running";
                return vec![Finding::unknown(CHECK, message, "check that this replica can reach the store")];
            };
            let mut calls = Vec::new();
            let mut uncalled = Vec::from_iter(omission);
            for probe in network.probe_bidders().await {
                match probe {
                    Ok(market::BidderProbe { bidder, is_configured, heartbeat_at, failure, .. }) => {
                        calls.push(Call { bidder, is_configured, heartbeat_at, failure });
                    }
                    Err(error) => uncalled.push(error.message),
                }
            }
            history.lock().judge(&calls, &uncalled)
        }
    });
}

impl History {
    /// `uncalled` has the causes for which configured bidders could not be called.
    fn judge(&mut self, calls: &[Call], uncalled: &[String]) -> Vec<Finding> {
        let responding = calls.iter().filter(|call| call.failure.is_none()).count();
        let previous = std::mem::take(&mut self.0);
        let mut findings = Vec::new();
        if responding > 0 {
            let message = format!("{responding} of {} online bidder(s) respond over their link", calls.len());
            findings.push(Finding::ok(CHECK, message));
        } else {
            for cause in uncalled {
                findings.push(Finding::unknown(CHECK, cause, "check the bidder's PDS, or correct --market-bidder"));
            }
        }
        for Call { bidder, is_configured, heartbeat_at, failure } in calls {
            let Some(failure) = failure else { continue };
            let first_heartbeat_at = previous.get(bidder).copied().unwrap_or(*heartbeat_at);
            self.0.insert(bidder.clone(), first_heartbeat_at);
            let is_stranded = *heartbeat_at > first_heartbeat_at;
            let message = if is_stranded {
                format!("{bidder} keeps writing heartbeats, but does not respond over its link: {failure}")
            } else {
                format!("{bidder} has a recent heartbeat, but does not respond over its link: {failure}")
            };
            // Any account can appear in a search, and must not be able to cause notifications.
            if is_stranded && *is_configured && responding == 0 {
                findings.push(Finding::error(CHECK, message, FIX));
            } else if *is_configured && responding == 0 {
                // It may have crashed, or a restart may have cleared the history of a stranded bidder.
                findings.push(Finding::unknown(CHECK, message, FIX));
            } else if *is_configured || responding == 0 {
                findings.push(Finding::warning(CHECK, message, FIX));
            }
        }
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use server_base::findings::Severity::{self, Error, Ok, Warning};

    /// A call of the configured bidder `named`, or of a discovered one.
    fn call(name: &str, heartbeat: i64, responds: bool) -> Call {
        Call {
            bidder: format!("did:web:{name}.test").parse().unwrap(),
            is_configured: name == "named",
            heartbeat_at: Timestamp::from_second(heartbeat).unwrap(),
            failure: if responds { None } else { Some("timeout".to_owned()) },
        }
    }

    #[test]
    fn only_a_configured_bidder_that_is_stranded_is_an_error() {
        let runs: [(Vec<Call>, &[Severity]); 12] = [
            (vec![], &[]),
            (vec![call("named", 0, true)], &[Ok]),
            // It has crashed after another heartbeat.
            (vec![call("named", 60, false)], &[Warning]),
            (vec![call("named", 60, false)], &[Warning]),
            // It is stranded. The error lasts between two heartbeats.
            (vec![call("named", 120, false)], &[Error]),
            (vec![call("named", 120, false)], &[Error]),
            (vec![call("named", 180, false), call("found", 0, true)], &[Ok, Warning]),
            (vec![call("named", 240, true), call("found", 60, false)], &[Ok]),
            (vec![call("named", 300, false)], &[Warning]),
            // It leaves and returns.
            (vec![call("found", 120, false)], &[Warning]),
            (vec![call("found", 180, false)], &[Warning]),
            (vec![call("named", 900, false)], &[Warning]),
        ];
        let mut history = History::default();
        for (index, (calls, expected)) in runs.iter().enumerate() {
            let severities: Vec<_> = history.judge(calls, &[]).iter().map(|finding| finding.severity).collect();
            assert_eq!(severities, *expected, "run {index}");
        }
    }

    #[test]
    fn a_configured_bidder_is_unknown_after_a_restart_unless_a_bidder_responds() {
        let unreadable = ["its PDS is down".to_owned()];
        let is_unknown = |calls: &[Call], uncalled: &[String]| {
            History::default().judge(calls, uncalled).iter().any(|finding| finding.unknown)
        };
        assert!(is_unknown(&[call("named", 0, false)], &[]));
        assert!(is_unknown(&[], &unreadable));
        assert!(!is_unknown(&[call("named", 0, false), call("found", 0, true)], &unreadable));
        assert!(!is_unknown(&[call("found", 0, false)], &[]));
    }
}
