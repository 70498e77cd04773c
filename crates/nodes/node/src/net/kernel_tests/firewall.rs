//! The limits on new connections, and the state of the firewall after a failed write.

use super::*;
use crate::net::connection_limits::{self, Limit};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

#[test]
fn a_connection_limit_slows_only_the_flooding_pod() {
    let Some(mut cluster) = TestCluster::new() else { return };
    let flooder = cluster.add_pod(0, "default", "flooder", json!([]));
    let neighbour = cluster.add_pod(0, "default", "neighbour", json!([]));
    let node = &cluster.nodes[0];
    let set_limit = |limit: Limit| node.host.enter(|| connection_limits::apply(limit, node.config.cluster_cidr, 4096));
    let node_server = "10.244.0.1:7000";
    for _ in 0..100 {
        assert_eq!(cluster.connect(&flooder, node_server), "node from 10.244.0.2");
    }

    assert_eq!(set_limit(Limit::PerSecond(2)).unwrap(), [node.pods[0].address]);
    assert_eq!(cluster.probe(&flooder, node_server), "node from 10.244.0.2");
    assert!((0..100).any(|_| cluster.probe(&flooder, node_server) == "dropped"), "the flood is not limited");

    set_limit(Limit::Blocked).unwrap();
    assert_eq!(cluster.probe(&flooder, node_server), "dropped");
    assert_eq!(cluster.connect(&neighbour, node_server), "node from 10.244.0.3");
    assert_eq!(cluster.connect(&node.host, "10.244.0.2:8080"), "flooder from 10.244.0.1");

    set_limit(Limit::Unlimited).unwrap();
    assert_eq!(cluster.connect(&flooder, node_server), "node from 10.244.0.2");
}

#[test]
fn the_previous_rules_are_written_again_after_a_failed_write() {
    let Some(mut cluster) = TestCluster::new() else { return };
    let Node { host, config, state, firewall, .. } = &mut cluster.nodes[0];
    let previous = state.ruleset(config);
    assert!(firewall.is_known_to_have(&previous));

    let failed = host.enter(|| {
        // This affects only the thread that `enter` has started.
        let mut sets = capabilities(None).unwrap();
        sets.effective = CapabilitySet::empty();
        set_capabilities(None, sets).unwrap();
        firewall.apply(NetworkState::default().ruleset(config))
    });
    assert_eq!(failed.unwrap_err().kind(), ErrorKind::PermissionDenied);
    assert!(!firewall.is_known_to_have(&previous));

    host.enter(|| firewall.apply(state.ruleset(config))).unwrap();
    assert!(firewall.is_known_to_have(&previous));
}
