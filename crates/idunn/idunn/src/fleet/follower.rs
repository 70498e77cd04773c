//! Follows the fleet documents of other hosts' daemons, for Odin.

use super::Summary;
use super::client::Client;
use super::config::{MAX_HOSTS, Peer, Transport};
use crate::util::http::Result;
use crate::util::parallel::parallel_map;
use idunn_runtime::unix_millis;
use parking_lot::Mutex;
use serde::Serialize;
use std::net::SocketAddr;

/// The variable that lists the hosts, as `[rudp://]IP:PORT=IDENTITY` separated by spaces.
pub(crate) const HOSTS_VARIABLE: &str = "ODIN_FOLLOW";

/// The followed hosts and their latest documents.
pub(crate) struct Follower(Vec<Host>);

struct Host {
    peer: Peer,
    status: Mutex<HostStatus>,
}

#[derive(Clone, Serialize)]
struct HostStatus {
    address: SocketAddr,
    /// The latest verified documents, which stay while the host is unreachable.
    fleet: Option<Summary>,
    /// The time at which they were received, in Unix milliseconds.
    received_at: Option<u64>,
    /// The reason that the latest request failed.
    error: Option<String>,
}

impl Follower {
    /// Parses the value of [`HOSTS_VARIABLE`].
    pub(crate) fn new(hosts: &str) -> Result<Self> {
        let parse = |entry: &str| {
            let (address, identity) = entry.split_once('=')?;
            let transport = if address.starts_with("rudp://") { Transport::Rudp } else { Transport::Http };
            let address = address.trim_start_matches("rudp://").parse().ok()?;
            let status = Mutex::new(HostStatus { address, fleet: None, received_at: None, error: None });
            Some(Host { peer: Peer { address, identity: identity.parse().ok()?, transport }, status })
        };
        let entries = hosts.split([' ', ',', '\n', '\t']).filter(|entry| !entry.is_empty());
        let hosts = entries.map(parse).collect::<Option<Vec<_>>>().filter(|hosts| hosts.len() <= MAX_HOSTS);
        Ok(Self(hosts.ok_or_else(|| {
            format!("{HOSTS_VARIABLE} must list at most {MAX_HOSTS} entries `IP:PORT=IDENTITY`; /fleet.json of each daemon shows its identity")
        })?))
    }

    /// Polls each host until the process exits. Returns at once if there is none.
    pub(crate) fn run(&self) {
        parallel_map(&self.0, MAX_HOSTS, |host| {
            let mut client = Client::new(host.peer);
            loop {
                host.refresh(&mut client);
                client.wait_for_change();
            }
        });
    }

    /// Returns the status of every host as JSON.
    pub(crate) fn to_json(&self) -> Result<String> {
        let hosts: Vec<HostStatus> = self.0.iter().map(|host| host.status.lock().clone()).collect();
        Ok(serde_json::to_string_pretty(&serde_json::json!({ "hosts": hosts }))? + "\n")
    }
}

impl Host {
    fn refresh(&self, client: &mut Client) {
        let result = client.fetch();
        let mut status = self.status.lock();
        match result {
            Ok((fleet, _)) => {
                status.fleet = Some(fleet);
                status.received_at = Some(unix_millis());
                status.error = None;
            }
            Err(error) => status.error = Some(error),
        }
    }
}
