//! Replicas within one process, for tests.

use super::{Handler, Location, Owners, Pending};
use crate::tcp::{FramedStream, Stream};
use parking_lot::Mutex;
use runtime::{Shutdown, TaskSet};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

const STREAM_BUFFER_BYTES: usize = 64 << 10;

/// A set of replicas with one view of the owners. Clones share the same state.
#[derive(Clone, Default)]
pub struct Replicas(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The owner of each cluster, and the end of its ownership.
    owners: BTreeMap<String, (Arc<str>, Shutdown)>,
    /// By replica and service.
    handlers: BTreeMap<(Arc<str>, &'static str), Service>,
    reports_resets: bool,
}

/// A handler, and the signal that stops it.
type Service = (Arc<Handler>, Shutdown);

impl std::fmt::Debug for Replicas {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replicas").finish_non_exhaustive()
    }
}

impl Replicas {
    /// Returns replicas whose streams fail if the peer drops its end without a shutdown, as TLS does.
    pub fn with_resets() -> Self {
        Self(Arc::new(Mutex::new(State { reports_resets: true, ..State::default() })))
    }

    /// Returns the handle of the replica whose address is `name`.
    pub fn replica(&self, name: &str) -> Arc<dyn Owners> {
        Arc::new(Replica { name: name.into(), replicas: self.clone() })
    }

    /// Makes a replica the owner of a cluster. A cluster that was never assigned has no owner.
    pub fn assign(&self, cluster: &str, replica: &str) {
        if let Some((_, ended)) = self.0.lock().owners.insert(cluster.to_owned(), (replica.into(), Shutdown::new())) {
            ended.trigger();
        }
    }
}

#[derive(Debug)]
struct Replica {
    name: Arc<str>,
    replicas: Replicas,
}

impl Owners for Replica {
    fn locate(&self, cluster: &str) -> Location {
        match self.replicas.0.lock().owners.get(cluster).cloned() {
            Some((address, _)) if address == self.name => Location::Local,
            Some((address, ended)) => Location::Remote { address, ended },
            None => Location::Unknown,
        }
    }

    fn connect<'a>(
        &'a self,
        address: &'a str,
        service: &'static str,
        client: IpAddr,
    ) -> Pending<'a, io::Result<Box<dyn Stream>>> {
        let registered = self.replicas.0.lock().handlers.get(&(Arc::from(address), service)).cloned();
        let reports_resets = self.replicas.0.lock().reports_resets;
        Box::pin(async move {
            let running = registered.filter(|(_, shutdown)| !shutdown.is_triggered());
            let (handler, _) = running.ok_or(io::ErrorKind::ConnectionRefused)?;
            let (near, far) = tokio::io::duplex(STREAM_BUFFER_BYTES);
            let (near, far): (Box<dyn Stream>, Box<dyn Stream>) = if reports_resets {
                (Box::new(FramedStream::new(near)), Box::new(FramedStream::new(far)))
            } else {
                (Box::new(near), Box::new(far))
            };
            runtime::spawn(handler(far, client));
            Ok(near)
        })
    }

    fn serve(&self, service: &'static str, tasks: &TaskSet, handler: Handler) {
        let entry = (Arc::new(handler), tasks.shutdown().clone());
        self.replicas.0.lock().handlers.insert((self.name.clone(), service), entry);
    }
}
