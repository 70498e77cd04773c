//! Tests the network access of a rented node.
//!
//! The node's VM runs on another host (the *bidder*). It reaches its cluster's server (the *gateway*) only through a
//! *relay*, which forwards their encrypted packets.

use crate::FAST_SCALE_DOWN;
use anyhow::{Result, ensure};
use e2e::market::Market;
use e2e::{WAIT_TIMEOUT, until};
use std::io::ErrorKind;
use std::net::TcpListener;

const POD: &str = r#"{apiVersion: v1, kind: Pod, metadata: {name: client}, spec: {terminationGracePeriodSeconds: 1,
  containers: [{name: main, image: "localhost/busybox:1", command: [sleep, "3600"]}]}}"#;

/// Succeeds if the `kubernetes` Service answers plain text with a TLS alert, whose record type is 21.
pub(crate) const PROBE_API_SERVER: &str =
    "[ $( (echo plain text; sleep 2) | nc $KUBERNETES_SERVICE_HOST 443 | od -A n -t u1 -N 1) = 21 ]";

mod long {
    use super::*;

    #[test]
    fn pod_reaches_the_api_server_again_after_gateway_bidder_and_relay_are_killed() -> Result<()> {
        let market = Market::start(1)?;
        let kubectl = market.cluster("guest", FAST_SCALE_DOWN)?;
        kubectl.apply(POD)?;
        kubectl.wait(&["pod/client"], "--for=condition=Ready")?;
        let exec = |script: &str| kubectl.run(&["exec", "client", "--", "sh", "-c", script]);
        let wait_for_api = || until("API access", WAIT_TIMEOUT, || Ok(exec(PROBE_API_SERVER)?.status.success()));
        wait_for_api()?;

        // The VM may connect to the relay on the host's loopback interface, but not to other ports there.
        let host_listener = TcpListener::bind("127.0.0.1:0")?;
        host_listener.set_nonblocking(true)?;
        exec(&format!("! nc -w 2 10.0.2.2 {} </dev/null", host_listener.local_addr()?.port()))?.ok()?;
        let is_unreached = host_listener.accept().is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        ensure!(is_unreached, "a Pod reached a loopback port of the bidder's host");

        // A restarted container would lose this file.
        exec("touch /marker")?.ok()?;
        market.gateway.env.crash();
        market.bidders[0].crash();
        market.relay.crash();
        market.relay.restart()?;
        market.gateway.env.start()?;
        // The node reconnects without its bidder.
        wait_for_api()?;
        market.bidders[0].start()?;
        exec("cat /marker")?.ok()?;

        kubectl.run_ok(&["delete", "pod", "client"])?;
        market.teardown()
    }
}
