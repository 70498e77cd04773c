//! The loopback multicast group that connects machines started by release 0.1.0.
//!
//! Such VMs keep running across an upgrade. Newer VMs reach the hub in their cluster's *network process*, a QEMU
//! without a guest. If a cluster still has an old VM, that process joins the multicast group, so
//! that old and new nodes reach each other.

use crate::HostOptions;
use crate::guest::RECORD_FILE;
use crate::record::Record;
use ring::digest::{SHA256, digest};
use std::net::Ipv4Addr;
use std::path::Path;

/// The start of the port range. It is above Linux's ephemeral ports, which avoids accidental collisions.
const FIRST_PORT: u16 = 61_000;
const PORT_COUNT: u16 = 4096;

/// The network of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MulticastGroup {
    group: Ipv4Addr,
    port: u16,
}

impl MulticastGroup {
    /// Derives the multicast group from the state directory and the cluster name.
    pub(crate) fn new(state_dir: &Path, cluster: &str) -> Self {
        // Neither part can contain the NUL separator.
        let key = [state_dir.as_os_str().as_encoded_bytes(), cluster.as_bytes()].join(&0);
        let hash = digest(&SHA256, &key);
        let hash = hash.as_ref();
        Self {
            group: Ipv4Addr::new(239, hash[0], hash[1], hash[2]),
            port: FIRST_PORT + u16::from_be_bytes([hash[3], hash[4]]) % PORT_COUNT,
        }
    }

    /// Returns QEMU's `-netdev` argument.
    pub(crate) fn netdev_argument(&self) -> String {
        format!("socket,id=n1,mcast={}:{},localaddr=127.0.0.1", self.group, self.port)
    }
}

/// Whether a recorded machine of this host runs with `netdev_argument` among its arguments.
pub(super) fn is_in_use(options: &HostOptions, netdev_argument: &str) -> bool {
    let machines = std::fs::read_dir(options.machines_dir()).into_iter().flatten().flatten();
    let records = machines.filter_map(|machine| Record::read(&machine.path().join(RECORD_FILE)).ok()?);
    records.filter(|record| record.network_process.is_none()).filter_map(|record| record.process).any(|process| {
        let arguments = std::fs::read(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
        arguments.split(|byte| *byte == 0).any(|argument| argument == netdev_argument.as_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cluster_has_its_own_multicast_group() {
        let segment = |dir: &str, cluster| MulticastGroup::new(Path::new(dir), cluster);
        let first = segment("/a", "demo-1");
        assert_eq!(first, segment("/a", "demo-1"));
        for other in [segment("/a", "demo-2"), segment("/b", "demo-1"), segment("/ad", "emo-1")] {
            assert_ne!(first.netdev_argument(), other.netdev_argument());
        }
        assert!(first.group.is_multicast() && (FIRST_PORT..FIRST_PORT + PORT_COUNT).contains(&first.port));
    }
}
