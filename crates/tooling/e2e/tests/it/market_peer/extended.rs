//! The rentals with the test peer that boot VMs or wait for a real timeout.

use super::driver::{self, Guests, Peer};
use super::{check_late_receipt, start};
use crate::cloud_init::image::{CloudImage, VmOptions};
use anyhow::{Context, Result, ensure};
use atproto::Url;
use e2e::gateway::string;
use e2e::market::{Bidder, Launch, LinkRelay, Market, MarketOptions, Network};
use e2e::{Artifacts, WAIT_TIMEOUT, rental, until};
use serde_json::json;
use std::net::Ipv4Addr;
use std::time::Duration;

const BOOT_TIMEOUT: Duration = Duration::from_secs(1200);

const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: hello}
spec:
  restartPolicy: Never
  containers: [{name: main, image: "localhost/busybox:1", command: [echo, hello]}]
"#;

#[test]
fn a_receipt_after_the_timeout_is_answered_with_a_delete_event() -> Result<()> {
    let (env, mut peer) = start()?;
    check_late_receipt(&env, &mut peer, |_| Ok(()))?;
    peer.teardown()?;
    env.teardown()
}

#[test]
fn the_peers_node_joins_from_our_vm_and_another_vm_gets_sealed_secrets() -> Result<()> {
    let (artifacts, network) = (Artifacts::from_environment()?, Network::local()?);
    let relay = LinkRelay::start(&artifacts, Ipv4Addr::LOCALHOST.into(), &Launch::default())?;
    let host = network.account("host.test")?;
    let mut peer = Peer::requester(&network, &relay, &driver::account(&network, &host)?, Guests::Vms)?;
    peer.timeout = rental::timeout();
    let mut flags = network.flags();
    flags.extend([
        format!("--link-relay={}", relay.url),
        // The peer's tickets name their relay, so no lookup is made.
        format!("--link-discovery={}", relay.url),
        format!("--guest-image={}", rental::guest_image()?.display()),
        format!("--node-allow-host-port={}", peer.port("requester")?),
        "--public-listen=127.0.0.1:0".into(),
        "--no-prepare".into(),
    ]);
    let bidder = Bidder::with_password(&artifacts, host, &Launch { flags, ..Launch::default() })?;

    let orders = [
        (json!({"name": "node", "secrets": "direct", "node": true}), "getSecrets"),
        (json!({"name": "sealed", "secrets": "sealed"}), "sealed"),
    ];
    for (order, source) in orders {
        let name = string(&order["name"])?;
        peer.rent(&bidder.account, order)?;
        assert_eq!(peer.call("waitUntilHeld", name.as_str())?, source);
        peer.call("release", name.as_str())?;
        assert_eq!(peer.call("waitUntilTerminated", name)?, "deleted_on_request");
    }
    peer.teardown()?;
    bidder.teardown()?;
    relay.teardown()
}

#[test]
fn our_node_joins_from_the_peers_vm() -> Result<()> {
    let image = CloudImage::build(&rental::cache_dir()?)?;
    let gateway = Launch::with_flags(&[&format!("--market-join-timeout={}s", BOOT_TIMEOUT.as_secs())]);
    let market = Market::with_options(MarketOptions { gateway, ..MarketOptions::new(0) })?;
    let account = driver::account(&market.network, &market.tenant)?;
    let mut peer = Peer::bidder(&market.network, &market.relay, &account, Guests::Vms)?;
    let kubectl = market.cluster("app", &[])?;
    kubectl.apply(POD)?;

    let port = |url: &Url| url.port().context("the URL has no port");
    let options = VmOptions {
        user_data: &string(&peer.call("firstUserData", ())?)?,
        // The gateway's URL names the host's loopback interface.
        vendor_data: "#!/bin/sh\necho 'connect-to = \"127.0.0.1::10.0.2.2:\"' > /root/.curlrc\n",
        memory_mib: 1024,
        host_ports: &[peer.port("guest")?, port(&market.relay.url.parse()?)?, port(&market.gateway.url)?],
    };
    let console = tempfile::NamedTempFile::new()?;
    let mut vm = image.boot(&options, console.path())?;
    until("the Pod to finish", BOOT_TIMEOUT, || {
        ensure!(vm.is_running(), "the VM has stopped; its console output is above");
        let wait = ["wait", "pod/hello", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=10s"];
        Ok(kubectl.run(&wait)?.status.success())
    })?;
    assert_eq!(kubectl.output(&["logs", "hello"])?.trim(), "hello");

    // The contract outlasts the peer's default of one day, and the node is removed when it does expire.
    assert_eq!(peer.call("expire", 25)?, json!([]));
    drop(vm);
    assert_eq!(peer.call("expire", 365 * 24)?.as_array().map(Vec::len), Some(1));
    until("the removal of the Node", WAIT_TIMEOUT, || Ok(kubectl.names(&["nodes"])?.is_empty()))?;
    peer.teardown()?;
    market.teardown()
}
