//! Health, metrics and the catalogue of incarnations, over HTTP on an address of this host.

use super::host::{Cause, Host};
use crate::http::{self, Response};
use crate::odin::{self, Watch};
use crate::store::Control;
use std::fmt::Write as _;
use std::net::TcpListener;
use std::sync::atomic::{AtomicU64, Ordering};

/// What the daemon did since it started.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) looks: AtomicU64,
    pub(super) effects: AtomicU64,
    pub(super) failures: AtomicU64,
}

/// Answers clients, as long as the daemon lives.
pub(super) fn run(host: &Host, listener: &TcpListener) {
    // Of its own, so that strangers who ask hold up no decision.
    let watch = Watch::default();
    http::serve(listener, |path| {
        let json = path == "/catalogue.json";
        Ok(match path {
            "/metrics" => Response::ok(text(&host.control, &host.counts), false),
            "/healthz" => health(host).map(|()| Response::ok("ok\n", false))?,
            "/catalogue" | "/catalogue.json" => {
                Response::ok(odin::catalogue(&host.incarnations()?.correlate(&watch, None), json), json)
            }
            _ => Response::not_found("there is /metrics, /healthz, /catalogue and /catalogue.json\n"),
        })
    });
}

/// Whether decisions can be made and written down.
fn health(host: &Host) -> Result<(), Cause> {
    host.control.targets()?;
    Ok(host.options.paths.check_room()?)
}

/// The metrics in the text form of Prometheus.
fn text(control: &Control, counts: &Counts) -> String {
    let mut text = String::new();
    let mut family = |name: &str, kind: &str, help: &str, samples: &[(String, u64)]| {
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, value) in samples {
            let _ = writeln!(text, "{name}{labels} {value}");
        }
    };
    let states = control.targets().map(|listing| listing.records).unwrap_or_default();
    let each = |value: &dyn Fn(&idunn_promotion::State) -> u64| -> Vec<(String, u64)> {
        states.values().map(|state| (format!("{{target=\"{}\"}}", state.target), value(state))).collect()
    };
    // What an operator took down is not meant to serve.
    let admitted = each(&|state| u64::from(state.down.is_none() && (state.admitted.is_some() || state.site.is_some())));
    family("idunn_target_admitted", "gauge", "Whether a release of the target is admitted.", &admitted);
    let deploying = each(&|state| u64::from(state.deployment.as_ref().is_some_and(|tx| tx.phase.is_forward())));
    family("idunn_target_deploying", "gauge", "Whether a deployment is under way.", &deploying);
    let restarting = each(&|state| u64::from(state.restart.as_ref().is_some_and(|tx| tx.phase.is_forward())));
    family("idunn_target_restarting", "gauge", "Whether the admitted release is being restarted.", &restarting);
    let incidents = each(&|state| state.incidents.len() as u64);
    family("idunn_target_incidents", "gauge", "Open incidents.", &incidents);
    for (name, help, count) in [
        ("idunn_looks_total", "How often a target was looked at.", &counts.looks),
        ("idunn_effects_total", "What was done by drivers.", &counts.effects),
        ("idunn_effect_failures_total", "What drivers failed to do.", &counts.failures),
    ] {
        family(name, "counter", help, &[(String::new(), count.load(Ordering::Relaxed))]);
    }
    text
}
