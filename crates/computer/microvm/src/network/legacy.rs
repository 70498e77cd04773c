//! The loopback multicast group that connects machines started by release 0.1.0.
//!
//! Such machines keep running across an upgrade. If a cluster has one, its network process joins the group, so that old
//! and new nodes reach each other.

use crate::HostOptions;
use crate::guest::RECORD;
use crate::record::Record;
use ring::digest::{SHA256, digest};
use std::net::Ipv4Addr;
use std::path::Path;

/// Above Linux's ephemeral port range, which avoids accidental collisions.
const FIRST_PORT: u16 = 61_000;
const PORTS: u16 = 4096;

/// The network of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    group: Ipv4Addr,
    port: u16,
}

impl Segment {
    /// Derives the multicast group from the state directory and the cluster name.
    pub(crate) fn new(state_dir: &Path, cluster: &str) -> Self {
        // Neither part can contain the NUL separator.
        let network = [state_dir.as_os_str().as_encoded_bytes(), cluster.as_bytes()].join(&0);
        let network = digest(&SHA256, &network);
        let network = network.as_ref();
        Self {
            group: Ipv4Addr::new(239, network[0], network[1], network[2]),
            port: FIRST_PORT + u16::from_be_bytes([network[3], network[4]]) % PORTS,
        }
    }

    /// Returns QEMU's `-netdev` argument.
    pub(crate) fn backend(&self) -> String {
        format!("socket,id=n1,mcast={}:{},localaddr=127.0.0.1", self.group, self.port)
    }
}

/// Whether a recorded machine of this host runs with `backend` among its arguments.
pub(super) fn is_in_use(options: &HostOptions, backend: &str) -> bool {
    let machines = std::fs::read_dir(options.machines_dir()).into_iter().flatten().flatten();
    let records = machines.filter_map(|machine| Record::read(&machine.path().join(RECORD)).ok()?);
    records.filter(|record| record.network.is_none()).filter_map(|record| record.process).any(|process| {
        let arguments = std::fs::read(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
        arguments.split(|byte| *byte == 0).any(|argument| argument == backend.as_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cluster_has_its_own_multicast_group() {
        let segment = |dir: &str, cluster| Segment::new(Path::new(dir), cluster);
        let one = segment("/a", "demo-1");
        assert_eq!(one, segment("/a", "demo-1"));
        for other in [segment("/a", "demo-2"), segment("/b", "demo-1"), segment("/ad", "emo-1")] {
            assert_ne!(one.backend(), other.backend());
        }
        assert!(one.group.is_multicast() && (FIRST_PORT..FIRST_PORT + PORTS).contains(&one.port));
    }
}
