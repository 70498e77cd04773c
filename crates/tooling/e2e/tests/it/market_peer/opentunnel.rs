//! Tests opentunnel clients against the server in `tests/interop/opentunnel`, alone and in VMs of the peer's bidder.

use super::start;
use crate::rental::infra_sync::workspace_kubectl;
use anyhow::{Context, Result, ensure};
use e2e::gateway::string;
use e2e::{Artifacts, Streaming, WAIT_TIMEOUT, interop, until};
use serde_json::json;
use std::path::{Path, PathBuf};

fn check_client(program: &Path) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let input = json!({"program": program, "directory": directory.path()});
    let output = interop::run_script("opentunnel/check-client.ts", &input)?;
    ensure!(output.trim_end().ends_with("passed"), "{output}");
    Ok(())
}

/// Gets URLs with `vm run` and with an Infra from the peer, which installs `program` in its VMs.
fn check_rentals(program: &Path) -> Result<()> {
    let (env, mut peer) = start()?;
    peer.call("setOpentunnelProgram", json!(program))?;
    let mut tunnel = peer.call("startOpentunnel", "report-site")?;

    let flags =
        format!("--tunnel web:{}:opentunnel --opentunnel-server {}", tunnel["port"], string(&tunnel["server"])?);
    let command = Streaming::start(&mut env.cli().client_command(&format!("vm run --hold --name box {flags}")))?;
    peer.call("boot", json!({"ticket": peer.ticket()}))?;
    let url = command.wait_for_rest_of_line("Tunnel web: ", WAIT_TIMEOUT).with_context(|| peer.output())?;
    assert_eq!(peer.call("visit", url.trim())?, "the site");
    let (status, output) = command.wait(WAIT_TIMEOUT)?;
    ensure!(status.success(), "{output}");

    let relay = env.cli().stream("relay ingress --listen 127.0.0.1:0 --log error")?;
    let line = relay.wait_for_rest_of_line("The ingress relay ", WAIT_TIMEOUT)?;
    tunnel["transport"] = "opentunnel".into();
    let mut relay_tunnel = tunnel.clone();
    relay_tunnel["server"] = line.split_whitespace().next().context("the relay printed no URL")?.into();
    let kubectl = workspace_kubectl(env.market()?)?;
    let infra = json!({
        "apiVersion": "socialweb.computer/v1alpha1", "kind": "Infra", "metadata": {"name": "shop"},
        "spec": {"contracts": [
            {"name": "open", "state": "Requested", "vmName": "open", "tunnels": [tunnel]},
            {"name": "relay", "state": "Requested", "vmName": "relay", "tunnels": [relay_tunnel]},
        ]},
    });
    kubectl.apply(&infra.to_string())?;
    peer.boot("open")?;
    let path = "-o=jsonpath={.status.contracts[*].addresses[?(@.tag=='report-site')].address}";
    let read_url = || kubectl.output(&["get", "infra", "shop", path]);
    until("the URL in the status", WAIT_TIMEOUT, || Ok(!read_url()?.is_empty())).with_context(|| peer.output())?;
    assert_eq!(peer.call("visit", read_url()?)?, "the site");

    // An Infra that names an ingress relay as its server still asks for a tunnel through that relay.
    until("the request for the ingress relay", WAIT_TIMEOUT, || {
        let records = env.tenant.records("com.publicdomainrelay.temp.compute.vm")?;
        let mut requests = records.iter().filter(|record| record["value"]["role"] == "relay");
        Ok(requests.any(|record| record.to_string().contains("tunnels.json")))
    })?;
    drop(relay);
    peer.teardown()?;
    env.teardown()
}

mod real_opentunnel {
    use super::*;

    #[test]
    fn the_original_works_with_the_tests_server_and_our_user_data() -> Result<()> {
        let original = std::env::var_os(test_artifacts::OPENTUNNEL_VARIABLE).map(PathBuf::from);
        let original = original.context("run this test with `cargo xtask e2e real-opentunnel`")?;
        check_client(&original)?;
        check_rentals(&original)
    }
}

mod long {
    use super::*;

    #[test]
    fn a_command_and_an_infra_get_urls_from_the_peer() -> Result<()> {
        check_rentals(&Artifacts::from_environment()?.program)
    }

    #[test]
    fn the_guests_client_follows_the_protocol() -> Result<()> {
        check_client(&Artifacts::from_environment()?.program)
    }
}
