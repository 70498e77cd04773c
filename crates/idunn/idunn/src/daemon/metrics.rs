//! The daemon's HTTP endpoints: health, metrics, the fleet documents, and the catalogue, which lists each running release
//! and its readiness. The service discovery module, `odin`, produces the catalogue.
//!
//! Gauges are labelled by target (a service or site). In metric names, "admitted" means deployed. The counters track
//! the reconcile loops: an observation reads a target's actual state, and an effect is an action such as starting a
//! process.

use super::shared::{BoxError, Daemon};
use super::webhook;
use crate::fleet::wire;
use crate::odin::{self, Prober};
use crate::store::StateStore;
use crate::store::failures::FailureRecord;
use crate::util::http::{self, Response};
use idunn_runtime::{CONTENT_TYPE, PROBE_PATH};
use std::fmt::Write as _;
use std::net::TcpListener;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counters since the daemon started.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) observations: AtomicU64,
    pub(super) effects: AtomicU64,
    pub(super) effect_failures: AtomicU64,
}

/// Serves requests until the daemon exits.
pub(super) fn run(daemon: &Daemon, listener: &TcpListener) {
    // Use a separate prober, so that HTTP clients cannot delay deployment decisions.
    let prober = Prober::default();
    let max_bytes = |path: &str| path.starts_with(webhook::PATH_PREFIX).then_some(webhook::MAX_REQUEST_BYTES);
    http::serve(listener, max_bytes, |request| {
        let path = request.path.as_str();
        if let Some(target) = path.strip_prefix(webhook::PATH_PREFIX) {
            return webhook::respond(daemon, target, request);
        }
        let as_json = path == "/catalogue.json";
        Ok(match path {
            "/metrics" => {
                // The monitor logs an unreadable incident log, which must not hide all other metrics.
                let failures = daemon.incidents.open_failures().unwrap_or_default();
                Response::text(render_metrics(&daemon.state_store, &failures, &daemon.counters))
            }
            "/healthz" => check_health(daemon).map(|()| Response::text("ok\n"))?,
            "/catalogue" | "/catalogue.json" => {
                Response::ok(odin::catalogue(&daemon.registry()?.check_readiness(&prober, None), as_json), as_json)
            }
            "/fleet.json" => Response::ok(
                serde_json::to_string_pretty(&daemon.fleet(&prober)?.summary(daemon.signing_key.id())?)? + "\n",
                true,
            ),
            "/fleet.cc" => Response::bytes(daemon.fleet(&prober)?.into_file(&daemon.signing_key)?, CONTENT_TYPE),
            PROBE_PATH => match wire::respond(daemon.fleet(&prober)?, &request.body, &daemon.signing_key)? {
                Some(response) => Response::bytes(response, CONTENT_TYPE),
                None => Response::bad_request("post a cultnet.snapshot_request.v0 in MessagePack\n"),
            },
            _ => Response::not_found("use /metrics, /healthz, /catalogue, /catalogue.json, /fleet.json or /fleet.cc\n"),
        })
    });
}

/// Checks that the store is readable and writable.
fn check_health(daemon: &Daemon) -> Result<(), BoxError> {
    daemon.state_store.targets()?;
    Ok(daemon.options.paths.check_free_space()?)
}

/// Renders the metrics in the Prometheus text format.
fn render_metrics(state_store: &StateStore, failures: &[FailureRecord], counters: &Counters) -> String {
    let mut text = String::new();
    let mut write_family = |name: &str, kind: &str, help: &str, samples: &[(String, u64)]| {
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, value) in samples {
            let _ = writeln!(text, "{name}{labels} {value}");
        }
    };
    let states = state_store.targets().map(|listing| listing.records).unwrap_or_default();
    let per_target = |value: &dyn Fn(&idunn_promotion::TargetState) -> u64| -> Vec<(String, u64)> {
        states.values().map(|state| (format!("{{target=\"{}\"}}", state.target), value(state))).collect()
    };
    // A target that the operator took down does not count as deployed.
    let current = per_target(&|state| u64::from(!state.is_down() && (state.current.is_some() || state.site.is_some())));
    write_family("idunn_target_admitted", "gauge", "Whether a release of the target is admitted.", &current);
    let deploying = per_target(&|state| u64::from(state.deployment.as_ref().is_some_and(|tx| tx.phase.is_advancing())));
    write_family("idunn_target_deploying", "gauge", "Whether a deployment is in progress.", &deploying);
    let restarting = per_target(&|state| u64::from(state.restart.as_ref().is_some_and(|tx| tx.phase.is_advancing())));
    write_family("idunn_target_restarting", "gauge", "Whether the admitted release is being restarted.", &restarting);
    let incidents = per_target(&|state| {
        let failure_count = failures.iter().filter(|record| record.target == state.target).count();
        (state.incidents.len() + failure_count) as u64
    });
    write_family("idunn_target_incidents", "gauge", "Open incidents.", &incidents);
    for (name, help, counter) in [
        ("idunn_looks_total", "Number of target observations.", &counters.observations),
        ("idunn_effects_total", "Number of effects attempted.", &counters.effects),
        ("idunn_effect_failures_total", "Number of effects that failed.", &counters.effect_failures),
    ] {
        write_family(name, "counter", help, &[(String::new(), counter.load(Ordering::Relaxed))]);
    }
    text
}
