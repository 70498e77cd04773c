//! Tests of recipes and bindings in the format of GameCult's Idunn.

use crate::config::admission::admit;
use crate::config::binding::RouteDriver;
use crate::config::document::{Document, Problems};
use crate::config::plan::Plan;

const RECIPE: &str = r#"
schema = "gamecult.idunn.target_declaration.v1"
target = "atlas"
[[external_inputs]]
id = "download"
url = "https://example.org/@maps/atlas?version=1"
sha256 = "0000000000000000000000000000000000000000000000000000000000000000"
runner = "fetch"
destination = "atlas"
[[artifacts]]
id = "atlas"
source_kind = "runner-output"
runner = "fetch"
source = "atlas"
destination = "atlas"
executable = true
[[artifacts]]
id = "tools"
source_kind = "worktree-tree"
source = "tools"
destination = "tools"
executable_members = ["bin/render"]
[service]
executable_artifact = "atlas"
arguments = [{ kind = "binding", name = "state_root" }]
transport = "rudp"
route_required = true
required_environment = ["GAMECULT_IDUNN_CANDIDATE_BIND"]
health.contract = "atlas.health"
[state]
schema_generation = "g1"
[[state.slots]]
id = "tiles"
relative_path = "map"
kind = "external-directory"
schema = "png"
writer = "none"
recovery = "preserve"
startup = "open-at-start"
"#;

const BINDING: &str = r#"
schema = "gamecult.idunn.operator_binding.v2"
target = "atlas"
[repository]
origin = "https://example.org/atlas.git"
minimum_revision = "0000000000000000000000000000000000000000"
checkout = "/srv/atlas/source"
[runners.fetch]
driver = "sandbox"
allowed_programs = ["tar"]
network_profile = "host"
[workload]
driver = "systemd-transient"
hardening = "strict"
state_group = "atlas"
argument_bindings.state_root = "/srv/atlas/state"
[route]
driver = "nginx-stream-udp"
stable_endpoint = "rudp://127.0.0.1:7000"
private_host = "127.0.0.1"
private_port_start = 7010
private_port_end = 7011
config_path = "/etc/nginx/atlas.conf"
reload_unit = "nginx.service"
[deadlines]
fencing_seconds = 5
leasing_seconds = 7
awaiting_ready_seconds = 9
routing_seconds = 13
committing_seconds = 11
"#;

const RUDP_PROVIDER: &str = r#"[[external_capabilities]]
provider_id = "a"
capability = "a"
schema = "a"
compatibility = "1"
endpoint = "rudp://127.0.0.1:7001"
[deadlines]"#;

fn parse_and_admit(recipe: &str, binding: &str) -> Result<Plan, Problems> {
    admit(&Document::read("recipe", recipe.as_bytes())?, &Document::read("binding", binding.as_bytes())?)
}

#[test]
fn upstream_fields_survive_in_a_stored_plan() {
    let stored = serde_json::to_string(&parse_and_admit(RECIPE, BINDING).unwrap()).unwrap();
    let plan: Plan = serde_json::from_str(&stored).unwrap();
    let recipe = plan.recipe();
    assert_eq!(recipe.service.as_ref().unwrap().transport, crate::config::recipe::Transport::Rudp);
    assert!(recipe.artifacts[0].executable_members.is_empty());
    assert_eq!(recipe.artifacts[1].executable_members.first().unwrap().as_str(), "bin/render");
    let binding = plan.binding();
    assert_eq!(binding.route.as_ref().unwrap().driver, RouteDriver::NginxStreamUdp);
    assert_eq!([binding.deadlines.fencing(), binding.deadlines.ready(), binding.deadlines.routing()], [7, 9, 13]);
    let noted: Vec<String> = binding.upstream_notes().into_iter().map(|note| note.field).collect();
    assert_eq!(noted, ["repository.checkout", "route.driver"]);
}

#[test]
fn refusals_name_the_cause() {
    for (from, to, expected) in [
        ("systemd-transient", "host-actuator", "upstream's Windows host actuator is not supported"),
        ("sandbox", "host-native", "runners.fetch.driver: upstream's runner"),
        ("[deadlines]", "[route.member]\n[deadlines]", "route.member: upstream's member listener"),
        ("CANDIDATE_BIND", "MEMBER_BIND", "required_environment: upstream's member listener"),
        ("\"127.0.0.1\"", "\"127.0.0.2\"", "route.private_host: upstream's"),
        ("rudp://", "udp://", "does not have the transport"),
        ("rudp://", "tcp://", "must begin with `rudp://`"),
        ("nginx-stream-udp", "l4", "route.reload_unit: requires an nginx driver"),
        ("[deadlines]", RUDP_PROVIDER, "external_capabilities.0.endpoint: upstream's"),
        ("strict", "loose", "workload.hardening: unknown value"),
        ("[deadlines]", "[deadlines]\nready = 1", "is another name for `ready`"),
        ("leasing_seconds", "lease_seconds", "deadlines.lease_seconds: unknown field"),
        ("/srv/atlas/state", "/srv/other", "must equal `workload.state_root`"),
        ("network_profile", "# network_profile", "cannot use external inputs"),
        ("checkout", "# checkout", "cannot use external inputs"),
        ("executable_members", "executable = true\nexecutable_members", "is for a directory"),
        ("bin/render", "../render", "expected a relative path"),
    ] {
        let error = parse_and_admit(&RECIPE.replace(from, to), &BINDING.replace(from, to)).unwrap_err().to_string();
        assert!(error.contains(expected), "{expected}:\n{error}");
    }
}
