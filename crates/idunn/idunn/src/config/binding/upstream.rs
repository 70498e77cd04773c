//! The fields and values of GameCult's bindings, and their rules. See `docs/idunn/upstream.md`.

#[cfg(test)]
mod tests;

use super::{Binding, RouteDriver};
use crate::config::document::{Document, Findings, Problem};
use toml::{Table, Value};

impl Document<Binding> {
    /// Lists the valid settings whose effect differs from upstream's.
    pub(crate) fn upstream_notes(&self) -> Vec<Problem> {
        let mut notes = Findings::default();
        notes.add_if(
            self.has_upstream_format(),
            &["repository", "checkout"],
            "is not written to: Idunn keeps its Git mirrors in its own state directory; with this field, \
             every runner with a network may download `external_inputs` over the host's network",
        );
        let route = self.route.as_ref();
        if route.is_some_and(|route| route.driver == RouteDriver::NginxStreamUdp) {
            notes.add(
                &["route", "driver"],
                "Idunn's own proxy serves this route, because nginx drops UDP sessions on every reload; \
                 `config_path` and `reload_unit` are not used",
            );
        } else if route.is_some_and(|route| route.reload_unit.is_some()) {
            notes.add(&["route", "reload_unit"], "is not used: Idunn reloads the nginx that `--nginx-pid-file` names");
        }
        notes.in_file(self.name(), self.text())
    }
}

impl Binding {
    /// Whether the binding was written for GameCult's Idunn, which requires `repository.checkout`.
    pub(crate) fn has_upstream_format(&self) -> bool {
        self.repository.checkout.is_some()
    }

    pub(super) fn check_upstream_fields(&self, findings: &mut Findings) {
        findings.add_if(
            self.is_site() && self.workload.hardening.is_some(),
            &["workload", "hardening"],
            "applies only to services, not to static releases",
        );
        let deadlines = &self.deadlines;
        for (name, alias, has_both) in [
            ("fencing", "fencing_seconds", deadlines.fencing.is_some() && deadlines.fencing_seconds.is_some()),
            (
                "ready",
                "awaiting_ready_seconds",
                deadlines.ready.is_some() && deadlines.awaiting_ready_seconds.is_some(),
            ),
            ("routing", "routing_seconds", deadlines.routing.is_some() && deadlines.routing_seconds.is_some()),
        ] {
            if has_both {
                findings.add(&["deadlines", alias], format!("is another name for `{name}`: remove one of them"));
            }
        }
        for (index, external) in self.external_capabilities.iter().enumerate() {
            if external.endpoint.is_rudp() {
                let fix = "name a `tcp://` or `http://` endpoint, which Idunn can probe";
                let path = ["external_capabilities", &index.to_string(), "endpoint"];
                findings.add(&path, unsupported("external RUDP provider", fix));
            }
        }
        let Some(route) = &self.route else { return };
        if route.private_host.as_ref().is_some_and(|host| host.as_str() != "127.0.0.1") {
            findings.add(&["route", "private_host"], unsupported("choice of a loopback address", "use `127.0.0.1`"));
        }
        if route.driver == RouteDriver::NginxStreamUdp {
            findings.add_if(
                !route.stable_endpoint.is_udp(),
                &["route", "stable_endpoint"],
                "must begin with `rudp://` or `udp://` for the driver `nginx-stream-udp`",
            );
        } else if route.driver == RouteDriver::L4 {
            findings.add_if(route.config_path.is_some(), &["route", "config_path"], "requires an nginx driver");
            findings.add_if(route.reload_unit.is_some(), &["route", "reload_unit"], "requires an nginx driver");
        }
    }
}

/// Reports the features of upstream that Idunn lacks. `text` need not match the schema.
pub(super) fn find_unsupported(text: &str, findings: &mut Findings) {
    let Ok(root) = text.parse::<Table>() else { return };
    let has_driver = |table: &Value, name: &str| table.get("driver").and_then(Value::as_str) == Some(name);
    if root.get("workload").is_some_and(|workload| has_driver(workload, "host-actuator")) {
        let fix = "run the service on a Linux host with its own `idunn serve`";
        findings.add(&["workload", "driver"], unsupported("Windows host actuator", fix));
    }
    for (name, runner) in root.get("runners").and_then(Value::as_table).into_iter().flatten() {
        if has_driver(runner, "host-native") {
            let fix = "use `sandbox`, which also runs the host's programs";
            findings.add(&["runners", name.as_str(), "driver"], unsupported("runner without a sandbox", fix));
        }
    }
    if root.get("route").is_some_and(|route| route.get("member").is_some()) {
        let fix = "declare a `[program]`, whose clients use `stable_endpoint`";
        findings.add(&["route", "member"], unsupported("member listener", fix));
    }
}

fn unsupported(feature: &str, fix: &str) -> String {
    format!("upstream's {feature} is not supported: {fix} (see docs/idunn/upstream.md)")
}
