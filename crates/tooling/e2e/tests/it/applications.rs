//! Tests the objects that describe the servers: the *roots* Gateway, MarketRequester, SshGateway, MarketBidder and
//! MarketNetwork, and the Components, Services, Exposures and ComponentLinks that they own.

mod components;
mod market;
mod settings;

use anyhow::{Context, Result, ensure};
use e2e::gateway::{GatewayEnv, User, local_network, string};
use e2e::{Artifacts, Cli, IMAGE, Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::net::TcpStream;

const GATEWAY: &str = "gateway/gateway";
const REQUESTER: &str = "marketrequester/requester";
const BIDDER: &str = "marketbidder/bidder";
const NETWORK: &str = "marketnetwork/network";

fn try_patch(kubectl: &Kubectl, object: &str, spec: Value) -> Result<e2e::CommandOutput> {
    kubectl.run(&["patch", object, "--type=merge", "-p", &json!({"spec": spec}).to_string()])
}

pub(crate) fn patch(kubectl: &Kubectl, object: &str, spec: Value) -> Result<()> {
    try_patch(kubectl, object, spec)?.ok().map(drop)
}

/// Waits until an object exists and satisfies `predicate`, and returns it.
fn wait_for(kubectl: &Kubectl, object: &str, predicate: impl Fn(&Value) -> bool) -> Result<Value> {
    let mut last_seen = Value::Null;
    let result = until(object, WAIT_TIMEOUT, || {
        last_seen = kubectl.get(object).unwrap_or_default();
        Ok(!last_seen.is_null() && predicate(&last_seen))
    });
    result.with_context(|| format!("{object} is {last_seen:#}"))?;
    Ok(last_seen)
}

/// Waits until a root has applied its current spec and is in `phase`.
pub(crate) fn wait_for_phase(kubectl: &Kubectl, root: &str, phase: &str) -> Result<Value> {
    wait_for(kubectl, root, |root| {
        root["status"]["phase"] == phase && root["status"]["observedGeneration"] == root["metadata"]["generation"]
    })
}

pub(crate) fn wait_for_event(kubectl: &Kubectl, reason: &str, text: &str) -> Result<()> {
    let mut events = String::new();
    until(&format!("an Event {reason} with {text:?}"), WAIT_TIMEOUT, || {
        events = kubectl.output(&["get", "events"])?;
        Ok(events.lines().any(|line| line.contains(reason) && line.contains(text)))
    })
    .context(events)
}

pub(crate) fn create_pod(kubectl: &Kubectl) -> Result<()> {
    let overrides = r#"--overrides={"spec":{"terminationGracePeriodSeconds":1}}"#;
    kubectl.run_ok(&["run", "sleeper", "--image", IMAGE, overrides, "--command", "--", "sleep", "3600"])
}

fn link(name: &str, from: &str, to: &str) -> String {
    json!({
        "apiVersion": "apps.socialweb.computer/v1alpha1", "kind": "ComponentLink",
        "metadata": {"name": name}, "spec": {"from": from, "to": to},
    })
    .to_string()
}

#[test]
fn the_gateway_cannot_call_the_vault_without_a_link() -> Result<()> {
    let network = local_network()?;
    let gateway = GatewayEnv::with_mode(Mode::ChildProcess, &network, &["--allow-anyone"])?;
    User::create(&network, "user.test")?;
    let (root, session) = (gateway.env.root_kubectl(), gateway.sign_in("user.test")?);
    let is_signed_in = || anyhow::Ok(gateway.try_call(&session, "listClusters", &json!({}))?.status.is_success());
    ensure!(is_signed_in()?);

    // The objects exist only in the operator's workspace.
    gateway.call(&session, "createCluster", &json!({"name": "app"}))?;
    let workspace = string(&root.list(&["workspaces"])?[0]["metadata"]["name"])?;
    let address = string(&wait_for_phase(&root, GATEWAY, "Running")?["status"]["addresses"]["api"])?;
    let server = format!("--server=https://{address}/clusters/root:{workspace}");
    root.run_with(&[&server, "create", "-f", "-"], link("own", "gateway", "vault"))?
        .expect_error("only in the operator's root workspace")?;

    // The server starts without the link, so that the operator can restore it.
    patch(&root, GATEWAY, json!({"disabledLinks": ["gateway-to-vault"]}))?;
    gateway.env.crash();
    gateway.env.start()?;
    let degraded = wait_for_phase(&root, GATEWAY, "Degraded")?;
    ensure!(string(&degraded["status"]["message"])?.contains("no ComponentLink allows gateway to call vault"));
    ensure!(!is_signed_in()?);
    wait_for_event(&root, "LinkDenied", "gateway to call vault")?;

    root.apply(&link("reversed", "vault", "gateway"))?;
    wait_for(&root, "componentlink/reversed", |link| link["status"]["accepted"] == false)?;
    ensure!(!is_signed_in()?);
    root.apply(&link("own", "gateway", "vault"))?;
    wait_for_phase(&root, GATEWAY, "Running")?;
    ensure!(is_signed_in()?, "the session did not survive the denial");
    root.run_ok(&["delete", "componentlink/own"])?;
    wait_for_phase(&root, GATEWAY, "Degraded")?;
    ensure!(!is_signed_in()?);
    gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn suspending_a_network_suspends_its_members() -> Result<()> {
        let cli = Cli::new(Artifacts::from_environment()?)?;
        let status = cli.json("dev up -- --no-prepare")?;
        cli.output("dev login")?;
        cli.output("cluster create app")?;
        let (tenant, state) = (cli.kubectl("kubeconfig", "app")?, cli.state().join("dev"));
        let [root, first, second] = ["", "bidder1.test", "bidder2.test"]
            .map(|directory| tenant.with_kubeconfig(state.join(directory).join("admin.kubeconfig")));
        let network = wait_for_phase(&root, NETWORK, "Running")?;
        assert_eq!(format!("http://{}", string(&network["status"]["addresses"]["pds"])?), status["network"]["pds"]);

        patch(&second, BIDDER, json!({"suspend": true}))?;
        patch(&root, NETWORK, json!({"suspend": true}))?;
        let members = [(&root, GATEWAY), (&root, REQUESTER), (&first, BIDDER)];
        for (kubectl, member) in members {
            let member = wait_for_phase(kubectl, member, "Suspended")?;
            assert_eq!(member["status"]["conditions"][1]["reason"], "ParentSuspended");
        }
        let first_status = || cli.json("bidder status --state-dir state/socialweb-computer/dev/bidder1.test");
        assert_eq!(first_status()?["suspended"], true);

        // Resuming the network leaves a member's own suspension in place.
        patch(&root, NETWORK, json!({"suspend": false}))?;
        for (kubectl, member) in members {
            wait_for_phase(kubectl, member, "Running")?;
        }
        assert_eq!(first_status()?["suspended"], false);
        wait_for_phase(&second, BIDDER, "Suspended")?;
        cli.teardown()
    }

    #[test]
    fn a_gateway_reports_its_listeners_follows_its_flags_and_stays_suspended() -> Result<()> {
        let flags = ["--ingress-listen=127.0.0.1:0", "--ingress-listen=127.0.0.2:0"];
        let mut env = TestEnv::with_mode(Mode::ChildProcess, &flags)?;
        let root = env.root_kubectl();
        let gateway = wait_for_phase(&root, GATEWAY, "Running")?;
        for exposure in ["api", "gateway", "ingress-0", "ingress-1"] {
            let address = &gateway["status"]["addresses"][exposure];
            TcpStream::connect(string(address)?).with_context(|| format!("{exposure} is at {address}"))?;
            wait_for(&root, &format!("exposure/{exposure}"), |object| object["status"]["address"] == *address)?;
        }
        wait_for(&root, "appsvc/api", |api| {
            api["status"]["endpoints"] == json!([gateway["status"]["addresses"]["api"]])
        })?;
        let table = root.output(&["get", "applications"])?;
        ensure!(table.contains("5/5") && table.contains("ingress-to-nodes"), "{table}");
        assert_eq!(root.get("component/ingress")?["metadata"]["ownerReferences"][0]["uid"], gateway["metadata"]["uid"]);

        patch(&root, "exposure/ingress-0", json!({"listen": "127.0.0.1:1"}))?;
        wait_for(&root, "exposure/ingress-0", |exposure| exposure["spec"]["listen"] == "127.0.0.1:0")?;
        wait_for_event(&root, "ChildRestored", "Reverted an edit of the Exposure ingress-0")?;
        try_patch(&root, GATEWAY, json!({"profile": {"ingressListen": null}}))?
            .expect_error("change --ingress-listen and restart")?;
        try_patch(&root, GATEWAY, json!({"disabledLinks": ["ingress"]}))?.expect_error("ingress-to-nodes")?;
        let component = json!({
            "apiVersion": "apps.socialweb.computer/v1alpha1", "kind": "Component",
            "metadata": {"name": "extra"}, "spec": {"type": "Vault"},
        });
        root.run_with(&["create", "-f", "-"], component.to_string())?
            .expect_error("renders each Component from a root")?;

        // The restart omits the second address of the Ingress proxy, and keeps the suspension.
        patch(&root, GATEWAY, json!({"suspend": true}))?;
        env.crash();
        env.set_flags(&[]);
        env.start()?;
        wait_for(&root, GATEWAY, |gateway| gateway["status"]["readyComponents"] == "5/5")?;
        wait_for_phase(&root, GATEWAY, "Suspended")?;
        until("the removal of the Exposure", WAIT_TIMEOUT, || {
            Ok(root.names(&["applications"])?.iter().all(|name| !name.contains("ingress-1")))
        })?;
        let tenant = env.cluster("app", &[])?;
        create_pod(&tenant)?;
        wait_for_event(&tenant, "NotTriggerScaleUp", "spec.suspend of the Gateway")?;
        ensure!(env.machines()?.is_empty());
        tenant.run(&["get", "--raw", "/apis/apps.socialweb.computer/v1alpha1/gateways"])?.expect_error("NotFound")?;
        env.teardown()
    }
}
