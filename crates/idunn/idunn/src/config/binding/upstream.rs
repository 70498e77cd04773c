//! The fields and values of GameCult's bindings that the public types cannot represent. See `docs/idunn/upstream.md`.

#[cfg(test)]
mod tests;

use super::{Binding, Deadlines, RouteDriver};
use crate::config::document::extension::read_fields;
use crate::config::document::text::{AbsolutePath, IpAddress, LeafName};
use crate::config::document::{Document, Findings, Problem};
use schemars::JsonSchema;
use serde::Deserialize;
use toml::{Table, Value};

/// The field of `[repository]` that [`super::Repository`] lacks.
#[derive(Default, Deserialize, JsonSchema)]
pub(super) struct RepositoryFields {
    /// Marks a binding in upstream's format, in which every runner with a network may use external inputs.
    /// Idunn does not use the directory.
    checkout: Option<AbsolutePath>,
}

/// The field of `[workload]` that [`super::Workload`] lacks.
#[derive(Default, Deserialize, JsonSchema)]
pub(super) struct WorkloadFields {
    /// The isolation of a service.
    hardening: Option<Hardening>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Hardening {
    /// The sandbox of the workload driver, which is also the default.
    Strict,
}

/// The fields of `[route]` that [`super::Route`] lacks.
#[derive(Default, Deserialize, JsonSchema)]
pub(super) struct RouteFields {
    /// The address on which instances listen. Must be `127.0.0.1`.
    private_host: Option<IpAddress>,
    /// The systemd unit of nginx in upstream's bindings. Idunn signals the process in `--nginx-pid-file` instead.
    reload_unit: Option<LeafName>,
}

/// Upstream's names for the fields of [`Deadlines`].
#[derive(Default, Deserialize, JsonSchema)]
pub(super) struct DeadlineFields {
    /// Another name for `fencing`.
    #[schemars(range(min = 1, max = 86_400))]
    fencing_seconds: Option<u32>,
    /// The minimum of `fencing`, which is also the timeout for granting the write lease.
    #[schemars(range(min = 1, max = 86_400))]
    leasing_seconds: Option<u32>,
    /// Another name for `ready`.
    #[schemars(range(min = 1, max = 86_400))]
    awaiting_ready_seconds: Option<u32>,
    /// Another name for `routing`.
    #[schemars(range(min = 1, max = 86_400))]
    routing_seconds: Option<u32>,
    /// The minimum of `routing`, which is also the timeout of the final readiness check.
    #[schemars(range(min = 1, max = 86_400))]
    committing_seconds: Option<u32>,
}

impl Deadlines {
    /// Applies the timeouts that the binding's text gives under upstream's names.
    pub(super) fn apply_upstream_fields(&mut self, text: &str) {
        let fields: DeadlineFields = read_fields(text, &["deadlines"]);
        self.fencing = fields.fencing_seconds.unwrap_or(self.fencing).max(fields.leasing_seconds.unwrap_or(0));
        self.ready = fields.awaiting_ready_seconds.unwrap_or(self.ready);
        self.routing = fields.routing_seconds.unwrap_or(self.routing).max(fields.committing_seconds.unwrap_or(0));
    }
}

impl Document<Binding> {
    /// Whether the binding was written for GameCult's Idunn, which requires `repository.checkout`.
    pub(crate) fn has_upstream_format(&self) -> bool {
        self.extension::<RepositoryFields>(&["repository"]).checkout.is_some()
    }

    /// Whether `route.driver` is `nginx-stream-udp`, which parses as [`RouteDriver::L4`].
    fn names_nginx_udp(&self) -> bool {
        self.extension::<String>(&["route", "driver"]) == "nginx-stream-udp"
    }

    /// Lists the valid settings whose effect differs from upstream's.
    pub(crate) fn upstream_notes(&self) -> Vec<Problem> {
        let mut notes = Findings::default();
        notes.add_if(
            self.has_upstream_format(),
            &["repository", "checkout"],
            "is not written to: Idunn keeps its Git mirrors in its own state directory; with this field, \
             every runner with a network may download `external_inputs` over the host's network",
        );
        if self.names_nginx_udp() {
            notes.add(
                &["route", "driver"],
                "Idunn's own proxy serves this route, because nginx drops UDP sessions on every reload; \
                 `config_path` and `reload_unit` are not used",
            );
        } else if self.extension::<RouteFields>(&["route"]).reload_unit.is_some() {
            notes.add(&["route", "reload_unit"], "is not used: Idunn reloads the nginx that `--nginx-pid-file` names");
        }
        notes.in_file(self.name(), self.text())
    }

    pub(super) fn check_upstream_fields(&self, findings: &mut Findings) {
        findings.add_if(
            self.is_site() && self.extension::<WorkloadFields>(&["workload"]).hardening.is_some(),
            &["workload", "hardening"],
            "applies only to services, not to static releases",
        );
        let deadlines: Table = self.extension(&["deadlines"]);
        for (name, alias) in
            [("fencing", "fencing_seconds"), ("ready", "awaiting_ready_seconds"), ("routing", "routing_seconds")]
        {
            if deadlines.contains_key(name) && deadlines.contains_key(alias) {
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
        let fields: RouteFields = self.extension(&["route"]);
        if fields.private_host.is_some_and(|host| host.as_str() != "127.0.0.1") {
            findings.add(&["route", "private_host"], unsupported("choice of a loopback address", "use `127.0.0.1`"));
        }
        if self.names_nginx_udp() {
            findings.add_if(
                !route.stable_endpoint.is_udp(),
                &["route", "stable_endpoint"],
                "must begin with `rudp://` or `udp://` for the driver `nginx-stream-udp`",
            );
        } else if route.driver == RouteDriver::L4 {
            findings.add_if(route.config_path.is_some(), &["route", "config_path"], "requires an nginx driver");
            findings.add_if(fields.reload_unit.is_some(), &["route", "reload_unit"], "requires an nginx driver");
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
