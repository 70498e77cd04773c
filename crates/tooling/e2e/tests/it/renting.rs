//! Clusters whose nodes are rented on the compute market.
//!
//! The *gateway* hosts the clusters of the *tenant*, and *bidders* run the VMs. A *rental*, in a Cluster's status, is
//! one attempt to rent a node. Its *contract* consists of public records in the parties' AT Protocol repositories.

mod doctor;
mod explanations;
mod extended;
mod provider;
mod restore;
mod sessions;
mod store_outage;
mod vault_outage;
pub(crate) mod volumes;

use crate::{FAST_SCALE_DOWN, WEB};
use anyhow::{Context, Result};
use e2e::gateway::{Credential, block_on, string};
use e2e::market::{Account, Launch, Market, MarketOptions};
use e2e::{IMAGE, Kubectl, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::path::Path;

pub(crate) const CLUSTER: &str = "private-name";
const VM_COLLECTION: &str = "com.publicdomainrelay.temp.compute.vm";

pub(crate) fn start_market(bidder_count: usize, gateway_flags: &[&str]) -> Result<Market> {
    Market::with_options(MarketOptions {
        gateway: Launch::with_flags(gateway_flags),
        ..MarketOptions::new(bidder_count)
    })
}

pub(crate) fn create_pod(kubectl: &Kubectl) -> Result<()> {
    let overrides = r#"--overrides={"spec":{"terminationGracePeriodSeconds":1}}"#;
    kubectl.run_ok(&["run", "sleeper", "--image", IMAGE, overrides, "--command", "--", "sleep", "3600"])
}

fn wait_for_pod(kubectl: &Kubectl) -> Result<()> {
    kubectl.wait(&["pod/sleeper"], "--for=condition=Ready")
}

/// Waits for a rental that satisfies `predicate`, and returns it.
fn wait_for_rental(market: &Market, predicate: impl Fn(&Value) -> bool) -> Result<Value> {
    let find = |rentals: &Value| rentals.as_array()?.iter().find(|rental| predicate(rental)).cloned();
    let mut rentals = Value::Null;
    let result = until("a matching rental", WAIT_TIMEOUT, || {
        let mut output = market.gateway.call(&market.session, "getCluster", &json!({"name": CLUSTER}))?;
        rentals = output["cluster"]["status"]["rentals"].take();
        Ok(find(&rentals).is_some())
    });
    result.with_context(|| format!("the rentals are {rentals:#}"))?;
    find(&rentals).context("no rental matches")
}

/// Waits until the cluster has a node that expires, and returns the earliest expiry.
fn wait_for_expiry(market: &Market) -> Result<jiff::Timestamp> {
    let mut seconds = 0;
    until("an expiry in the cluster's status", WAIT_TIMEOUT, || {
        let output = market.gateway.call(&market.session, "getCluster", &json!({"name": CLUSTER}))?;
        seconds = output["cluster"]["status"]["nodeExpiry"].as_i64().unwrap_or(0);
        Ok(seconds > 0)
    })?;
    Ok(jiff::Timestamp::from_second(seconds)?)
}

fn step_names(rental: &Value) -> Vec<&str> {
    rental["steps"].as_array().into_iter().flatten().filter_map(|step| step["name"].as_str()).collect()
}

/// Waits until the cluster has an Event with this reason whose message contains `text`.
pub(crate) fn wait_for_event(kubectl: &Kubectl, reason: &str, text: &str) -> Result<()> {
    let mut events = String::new();
    until(&format!("an Event {reason} with {text:?}"), WAIT_TIMEOUT, || {
        events = kubectl.output(&["get", "events"])?;
        Ok(events.lines().any(|line| line.contains(reason) && line.contains(text)))
    })
    .context(events)
}

/// Ends the tenant's browser and CLI sessions.
pub(crate) fn sign_out(market: &Market) -> Result<()> {
    market.gateway.call(&market.session, "deleteOtherSessions", &json!({}))?;
    market.gateway.call(&market.session, "deleteSession", &json!({})).map(drop)
}

/// Waits until the gateway has used the tenant's OAuth tokens to publish a request for a VM.
pub(crate) fn wait_for_public_request(market: &Market) -> Result<()> {
    until("a published request", WAIT_TIMEOUT, || Ok(!market.tenant.records(VM_COLLECTION)?.is_empty()))
}

/// Waits until no VM, contract or published request remains, and stops all processes.
fn teardown(market: Market) -> Result<()> {
    let root = market.gateway.env.root_kubectl();
    until("the end of all contracts", WAIT_TIMEOUT, || Ok(root.names(&["computecontracts"])?.is_empty()))?;
    assert_eq!(json!(market.tenant.records(VM_COLLECTION)?), json!([]));
    market.teardown()
}

/// Opens the secret storage of a stopped server.
pub(crate) fn open_vault(state_dir: &Path) -> Result<vault::Embedded> {
    let encryption = vault::Encryption::new(state_dir.join("store"), state_dir.join("encryption.key"), &["vault/"]);
    Ok(vault::Embedded::new(encryption.open()?))
}

/// Returns every record of an account as JSON text.
fn public_records(account: &Account) -> Result<String> {
    let describe = atproto::xrpc::Call::query("com.atproto.repo.describeRepo").param("repo", &account.did);
    let description: Value = block_on(account.pds.call(&describe))?;
    let collections = description["collections"].as_array().context("the PDS listed no collections")?;
    collections.iter().map(|collection| Ok(json!(account.records(&string(collection)?)?).to_string())).collect()
}

/// The gateway keeps its secrets in a remote OpenBao, and the bidder runs its own. The other tests use embedded vaults.
#[test]
fn a_pod_runs_on_a_rented_vm_and_the_cluster_returns_to_zero() -> Result<()> {
    // The gateway cannot run VMs itself: it has neither local capacity nor QEMU.
    let launcher = ["env", "PATH=/nonexistent"].map(String::from).into();
    let gateway = Launch { launcher, ..Launch::with_flags(&["--max-local-nodes=0"]) };
    let mut bao = e2e::openbao::OpenBao::start_with_tls()?;
    let gateway = gateway.with_defaults(&crate::openbao::approle_flags(&bao)?);
    let bidders = vec![Launch::default().with_defaults(&crate::openbao::server_flags()?)];
    let market = Market::with_options(MarketOptions { gateway, bidders, ..MarketOptions::new(1) })?;
    crate::openbao::wait_for_condition(&market.bidders[0].kubectl(), "openbaoservers", "Ready", "Ready")?;
    let bidder = &market.bidders[0].account;
    let kubectl = market.cluster(CLUSTER, FAST_SCALE_DOWN)?;
    create_pod(&kubectl)?;
    wait_for_pod(&kubectl)?;
    assert_eq!(kubectl.output(&["exec", "sleeper", "--", "echo", "hello"])?.trim(), "hello");
    assert_eq!((market.machines()?.len(), market.gateway.env.machines()?.len()), (1, 0));

    let rental = wait_for_rental(&market, |rental| step_names(rental).contains(&"Joined"))?;
    assert_eq!(rental["bids"], json!([{"bidder": bidder.did, "result": "Won", "cost": 0}]));
    let expiry = wait_for_expiry(&market)?;
    assert!(expiry > jiff::Timestamp::now() + jiff::SignedDuration::from_hours(29 * 24), "{expiry}");
    for table in [
        market.cli.output(&format!("cluster get {CLUSTER}"))?,
        market.gateway.env.root_kubectl().output(&["get", "computecontracts"])?,
        market.bidders[0].kubectl().output(&["get", "bids"])?,
    ] {
        assert!(table.contains(&expiry.to_string()), "{table}");
    }
    let node = kubectl.get(&format!("node/{}", string(&rental["node"])?))?;
    let label = string(&node["metadata"]["labels"]["socialweb.computer/bidder"])?;
    assert_eq!(format!("did:plc:{label}"), bidder.did.as_str());
    wait_for_event(&kubectl, "BidAccepted", bidder.did.as_str())?;
    wait_for_event(&kubectl, "RentedNodeJoined", "WinnerSelected +")?;
    let description = market.cli.output(&format!("cluster get {CLUSTER}"))?;
    assert!(description.contains(&format!("{} (bidder1.test) Won: free", bidder.did)), "{description}");

    // The records contain no JWT, PEM block or session token, and do not name the cluster.
    let records = public_records(&market.tenant)? + &public_records(bidder)?;
    assert!(records.contains("#cloud-config") && records.contains("market.receipt"), "{records}");
    let private_text = regex::Regex::new(&format!(r"eyJ[\w-]+\.[\w-]+\.|-----BEGIN|swc_|{CLUSTER}"))?;
    assert_eq!(private_text.find(&records), None);

    let user_data = string(&market.tenant.records(VM_COLLECTION)?[0]["value"]["user_data"])?;
    let boot = node_api::cloud_config::recognise(&user_data, node_api::Architecture::Amd64)
        .context("the user data is not a node's")?;
    let options = atproto::HttpOptions {
        max_response_bytes: 256 << 20,
        timeout: WAIT_TIMEOUT,
        ..atproto::HttpOptions::loopback()
    };
    let request = atproto::http::Request::new(http::Method::GET, boot.agent_url.parse()?);
    let download = block_on(atproto::HttpClient::new(options).send(request))?;
    assert_eq!(data_encoding::HEXLOWER.encode(&atproto::sha256(&download.body)), boot.agent_sha256);
    let other_agent = boot.agent_url.replace(&boot.agent_sha256, &"0".repeat(64));
    assert_eq!(market.gateway.get(&Credential::Anonymous, &other_agent)?.status, 404);

    vault_outage::check_outages(&market, &kubectl, &mut bao)?;
    kubectl.run_ok(&["delete", "pod", "sleeper"])?;
    let rental = wait_for_rental(&market, |rental| step_names(rental).contains(&"Released"))?;
    assert_eq!(rental["outcome"], "Complete");
    assert!(step_names(&rental).ends_with(&["Confirmed", "Joined", "Releasing", "Released"]), "{rental}");
    until("zero nodes", WAIT_TIMEOUT, || Ok(kubectl.names(&["nodes"])?.is_empty()))?;
    teardown(market)
}

mod long {
    use super::*;

    #[test]
    fn the_console_shows_bids_and_changes_the_market_settings() -> Result<()> {
        let market = Market::simulated(1, &["--market-bid-window=8s"])?;
        let input = json!({
            "origin": atproto::http::origin(&market.gateway.url),
            "pds": "local",
            "handle": market.tenant.handle,
            "password": e2e::gateway::PASSWORD,
            "kubectl": market.gateway.env.root_kubectl().program(),
            "directory": market.gateway.env.directory(),
            "screenshots": format!("{}/console/rent-node", env!("CARGO_TARGET_TMPDIR")),
        });
        e2e::interop::run_script("console/rent-node.ts", &input)?;
        teardown(market)
    }

    #[test]
    fn local_first_rents_above_the_local_limit_and_both_nodes_share_a_network() -> Result<()> {
        let market = start_market(1, &["--max-local-nodes=1"])?;
        let kubectl = market.cluster(CLUSTER, &["--node-provider=local-first", "--pods-per-node=1"])?;
        let machine_counts = || anyhow::Ok((market.gateway.env.machines()?.len(), market.machines()?.len()));
        kubectl.apply(WEB)?;
        kubectl.wait(&["deployment/web"], "--for=condition=Available")?;
        assert_eq!(machine_counts()?, (1, 0));
        create_pod(&kubectl)?;
        wait_for_pod(&kubectl)?;
        assert_eq!(machine_counts()?, (1, 1));

        let wait_for_page = |client: &str, url: &str, text: &str| {
            until(url, WAIT_TIMEOUT, || {
                let output = kubectl.run(&["exec", client, "--", "timeout", "5", "wget", "-qO-", url])?;
                Ok(output.ok().is_ok_and(|page| page.contains(text)))
            })
        };
        wait_for_page("sleeper", "http://web", "a page from a ConfigMap")?;
        kubectl.run_ok(&["exec", "sleeper", "--", "httpd", "-p", "8080", "-h", "/etc"])?;
        let rented_pod_ip = string(&kubectl.get("pod/sleeper")?["status"]["podIP"])?;
        wait_for_page("deployment/web", &format!("http://{rented_pod_ip}:8080/hosts"), "sleeper")?;

        // The deletion of the contract waits until the cluster has given up the node.
        market.gateway.env.root_kubectl().run_ok(&["delete", "computecontracts", "--all"])?;
        assert_eq!(market.machines()?.len(), 0);
        wait_for_rental(&market, |rental| rental["outcome"] == "Complete")?;
        until("the removal of the rented node", WAIT_TIMEOUT, || Ok(kubectl.names(&["nodes"])?.len() == 1))?;
        market.cli.output(&format!("cluster delete {CLUSTER}"))?;
        teardown(market)
    }
}
