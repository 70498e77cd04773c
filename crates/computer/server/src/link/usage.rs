//! Reports an endpoint's incoming connections and streams as metrics, and to `doctor` when they near their limits. Also
//! reports the gate that admits them.

use super::CHECK;
use crate::components::Core;
use links::admission::Admission;
use links::{Endpoint, Limits, Usage};
use runtime::TaskSet;
use server_base::findings::Finding;
use std::time::Duration;
use tokio::sync::watch;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// From this share of the connections on, an endpoint refuses the nodes of large accounts.
const WARNING_PERCENT: usize = 75;

/// The key with which an endpoint is bound.
#[derive(Clone, Copy)]
pub(super) enum Role {
    /// The key of the server's ticket.
    Server,
    /// A replica's own key.
    Replica,
}

impl Role {
    fn label(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Replica => "replica",
        }
    }

    fn check_name(self) -> &'static str {
        match self {
            Self::Server => "server links",
            Self::Replica => "replica links",
        }
    }
}

/// Samples `endpoint` until `tasks` shuts down.
pub(super) fn observe(core: &Core, endpoint: Endpoint, role: Role, tasks: &TaskSet) {
    let limits = endpoint.options().limits;
    let (samples, last_sample) = watch::channel(Usage::default());
    core.checks.register(role.check_name(), move || std::future::ready(findings(*last_sample.borrow(), limits)));
    let metrics = core.api.server.metrics();
    let record = move |usage: Usage| {
        metrics.links.set(role.label(), usage.connections, usage.streams);
        samples.send_replace(usage);
    };
    let shutdown = tasks.shutdown().clone();
    runtime::spawn(async move {
        while !shutdown.is_triggered() {
            record(endpoint.usage());
            shutdown.unless_triggered(tokio::time::sleep(SAMPLE_INTERVAL)).await;
        }
        record(Usage::default());
    });
}

/// Samples the gate until `tasks` shuts down. That also lets its limit follow the load while no node connects.
pub(super) fn observe_admission(core: &Core, admission: Admission, tasks: &TaskSet) {
    let metrics = core.api.server.metrics();
    let shutdown = tasks.shutdown().clone();
    runtime::spawn(async move {
        let mut recorded_refusals = 0;
        while !shutdown.is_triggered() {
            let status = admission.status();
            metrics.links.record_admission(status.limit, status.waiting_peers, status.refusals - recorded_refusals);
            recorded_refusals = status.refusals;
            shutdown.unless_triggered(tokio::time::sleep(SAMPLE_INTERVAL)).await;
        }
        metrics.links.record_admission(0, 0, 0);
    });
}

fn findings(usage: Usage, limits: Limits) -> Vec<Finding> {
    let resources = [
        ("connections", usage.connections, limits.connections, "raise --link-max-connections, or add a replica"),
        ("streams", usage.streams, limits.streams, "raise --link-max-connections and LimitNOFILE, or add a replica"),
    ];
    let mut findings = Vec::new();
    for (resource, used, limit, fix) in resources {
        let message = format!("{used} of {limit} link {resource} are in use");
        if used >= limit {
            findings.push(Finding::error(CHECK, format!("{message}, so this endpoint refuses further nodes"), fix));
        } else if used * 100 / limit >= WARNING_PERCENT {
            findings.push(Finding::warning(CHECK, message, fix));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use server_base::findings::Severity;

    #[test]
    fn an_endpoint_is_reported_before_it_is_full() {
        let limits = Limits { connections: 100, streams: 400, ..Limits::default() };
        for (connections, streams, expected) in
            [(74, 299, vec![]), (75, 0, vec![Severity::Warning]), (100, 360, vec![Severity::Error, Severity::Warning])]
        {
            let usage = Usage { connections, streams };
            let severities: Vec<_> = findings(usage, limits).iter().map(|finding| finding.severity).collect();
            assert_eq!(severities, expected);
        }
    }
}
