//! The TCP ports of a node's Pods. A connection is a pipe in memory, so Pods bind no port of the host.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io::{self, ErrorKind};
use std::net::SocketAddrV4;
use std::sync::Arc;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;

const BUFFER_BYTES: usize = 64 << 10;
const BACKLOG: usize = 1024;

#[derive(Default)]
pub(crate) struct Network {
    listeners: Mutex<HashMap<SocketAddrV4, mpsc::Sender<DuplexStream>>>,
}

impl Network {
    pub(crate) fn listen(self: &Arc<Self>, address: SocketAddrV4) -> io::Result<Listener> {
        let (sender, connections) = mpsc::channel(BACKLOG);
        match self.listeners.lock().entry(address) {
            Entry::Occupied(_) => return Err(ErrorKind::AddrInUse.into()),
            Entry::Vacant(entry) => entry.insert(sender),
        };
        Ok(Listener { network: self.clone(), address, connections })
    }

    pub(crate) fn connect(&self, address: SocketAddrV4) -> io::Result<DuplexStream> {
        let (client, server) = tokio::io::duplex(BUFFER_BYTES);
        let is_accepted = self.listeners.lock().get(&address).is_some_and(|sender| sender.try_send(server).is_ok());
        if is_accepted { Ok(client) } else { Err(ErrorKind::ConnectionRefused.into()) }
    }
}

/// Closes its port on drop.
pub(crate) struct Listener {
    network: Arc<Network>,
    address: SocketAddrV4,
    connections: mpsc::Receiver<DuplexStream>,
}

impl Listener {
    pub(crate) async fn accept(&mut self) -> DuplexStream {
        self.connections.recv().await.expect("the network holds the sender until the listener is dropped")
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.network.listeners.lock().remove(&self.address);
    }
}
