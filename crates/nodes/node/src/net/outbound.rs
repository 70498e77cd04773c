//! Keeps the node's rules equal to its cluster's [outbound setting](node_api::outbound), and reports the connections that
//! they refuse.

pub(super) mod rules;

use super::NetworkConfig;
use super::dns_names::RecentNames;
use crate::control_plane::ControlPlane;
use crate::node_object::heartbeat;
use crate::suspension;
use k8s_openapi::api::core::v1::Pod;
use node_api::outbound::{BlockedConnection, MAX_REPORTED_CONNECTIONS, PodReference, Request, Response, SERVICE};
use rules::Rules;
use runtime::{BoxError, error_chain};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::sync::{Mutex, watch};

/// The report of a connection should arrive before the failure of the command that has tried it.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The running instance, for the connections that the agent opens on behalf of Pods.
static CURRENT: OnceLock<Arc<Outbound>> = OnceLock::new();

/// Connects to a host that an object of the cluster names, such as that of a probe. The rules would not stop the agent.
pub(crate) async fn connect(target: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let mut addresses: Vec<SocketAddr> = tokio::net::lookup_host(target).await?.collect();
    if let Some(outbound) = CURRENT.get()
        && outbound.is_blocked()
    {
        addresses.retain(|address| rules::is_inside(&outbound.config, address.ip()));
        if addresses.is_empty() {
            let message = "the cluster opens no outside connections; allow them in its access settings \
                           (CLI: `cluster update NAME --outbound allow`)";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
        }
    }
    TcpStream::connect(addresses.as_slice()).await
}

/// The source and the destination of a connection.
type Connection = (Ipv4Addr, SocketAddrV4);

/// The traffic that the rules block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Coverage {
    Nothing,
    PodNetworks,
    /// Also the Pods that use the node's network.
    AllPods,
}

/// The outbound setting of a node.
pub(crate) struct Outbound {
    config: NetworkConfig,
    pods_cgroup: PathBuf,
    control_plane: ControlPlane,
    names: RecentNames,
    /// The last setting that the server has stated.
    is_blocked: watch::Sender<bool>,
    /// Held during a request, so that an earlier response cannot replace a later one.
    request_lock: Mutex<()>,
    /// The last Pod that has had each address. A short command can end before its connection is reported.
    pods: parking_lot::Mutex<BTreeMap<Ipv4Addr, PodReference>>,
    kernel: Arc<parking_lot::Mutex<Kernel>>,
}

struct Kernel {
    /// `None` after a failed write, which may have been applied.
    coverage: Option<Coverage>,
    rules: Option<Rules>,
    has_host_network_pods: bool,
}

impl Outbound {
    pub(crate) fn new(
        config: NetworkConfig,
        pods_cgroup: PathBuf,
        control_plane: ControlPlane,
        names: RecentNames,
        is_blocked: bool,
    ) -> Arc<Self> {
        let kernel = Kernel { coverage: Some(Coverage::Nothing), rules: None, has_host_network_pods: false };
        Arc::new(Self {
            config,
            pods_cgroup,
            control_plane,
            names,
            is_blocked: watch::Sender::new(is_blocked),
            request_lock: Mutex::default(),
            pods: Default::default(),
            kernel: Arc::new(kernel.into()),
        })
    }

    /// The last setting that the server has stated.
    pub(crate) fn is_blocked(&self) -> bool {
        *self.is_blocked.borrow()
    }

    /// Follows [`Self::is_blocked`].
    pub(crate) fn subscribe(&self) -> watch::Receiver<bool> {
        self.is_blocked.subscribe()
    }

    /// Returns when the rules cover a Pod, whose containers must not start before. A Pod without an `address` uses the
    /// node's network.
    pub(crate) async fn admit(&self, pod: &Pod, address: Option<Ipv4Addr>) -> Result<(), BoxError> {
        if let Some(address) = address {
            let metadata = &pod.metadata;
            let [namespace, name, uid] =
                [&metadata.namespace, &metadata.name, &metadata.uid].map(|field| field.clone().unwrap_or_default());
            self.pods.lock().insert(address, PodReference { namespace, name, uid });
        } else {
            self.kernel.lock().has_host_network_pods = true;
        }
        // The owner may have allowed the connections just before this Pod was created.
        if self.is_blocked() {
            self.refresh().await;
        }
        let written = self.write_rules().await;
        let is_covered = address.is_some() && self.kernel.lock().coverage == Some(Coverage::PodNetworks);
        if is_covered { Ok(()) } else { written }
    }

    /// Runs until cancelled.
    pub(crate) async fn run(self: Arc<Self>) {
        CURRENT.get_or_init(|| self.clone());
        tokio::join!(self.follow_setting(), self.report_connections());
    }

    async fn follow_setting(&self) {
        let mut heartbeats = heartbeat::subscribe();
        let mut resumes = suspension::subscribe_to_resumes();
        loop {
            // The containers of a resumed node stay frozen until its rules are current.
            let _thaw_guard = tokio::select! {
                _ = heartbeats.changed() => {
                    let stated = heartbeats.borrow_and_update().blocks_outbound();
                    if stated.is_some_and(|stated| stated != self.is_blocked()) {
                        self.refresh().await;
                    }
                    None
                }
                guard = resumes.recv() => {
                    self.refresh().await;
                    guard.ok()
                }
            };
            if let Err(error) = self.write_rules().await {
                tracing::warn!(error = error_chain(&*error), "cannot write the rules for outbound connections");
            }
        }
    }

    /// Reads the setting. After a failure the node keeps the last one, until the next heartbeat shows a difference.
    async fn refresh(&self) {
        if let Err(error) = self.call(&Request::default()).await {
            tracing::warn!(error = error_chain(&*error), "cannot read the cluster's outbound setting");
        }
    }

    async fn call(&self, request: &Request) -> Result<(), BoxError> {
        let call = async {
            let _lock = self.request_lock.lock().await;
            let response: Response = self.control_plane.call(SERVICE, request).await?;
            let stated = response.blocks_outbound;
            self.is_blocked.send_if_modified(|is_blocked| std::mem::replace(is_blocked, stated) != stated);
            Ok(())
        };
        tokio::time::timeout(REQUEST_TIMEOUT, call).await?
    }

    async fn write_rules(&self) -> Result<(), BoxError> {
        let kernel = self.kernel.clone();
        let is_blocked = self.is_blocked.subscribe();
        let config = self.config.clone();
        let pods_cgroup = self.pods_cgroup.clone();
        let write = move || {
            let mut kernel = kernel.lock();
            let coverage = match (*is_blocked.borrow(), kernel.has_host_network_pods) {
                (false, _) => Coverage::Nothing,
                (true, false) => Coverage::PodNetworks,
                (true, true) => Coverage::AllPods,
            };
            if kernel.coverage == Some(coverage) {
                return io::Result::Ok(());
            }
            kernel.coverage = None;
            let written = match coverage {
                Coverage::Nothing => Rules::allow(),
                Coverage::PodNetworks => Rules::block(&config, None),
                Coverage::AllPods => Rules::block(&config, Some(&pods_cgroup)),
            };
            if written.is_err() && coverage == Coverage::AllPods {
                // A kernel without `nft_socket` can still block the other Pods.
                kernel.rules = Some(Rules::block(&config, None)?);
                kernel.coverage = Some(Coverage::PodNetworks);
            }
            kernel.rules = Some(written?);
            kernel.coverage = Some(coverage);
            Ok(())
        };
        Ok(runtime::spawn_blocking(write).await??)
    }

    async fn report_connections(&self) {
        let mut is_blocked = self.is_blocked.subscribe();
        let mut reported = BTreeSet::new();
        loop {
            // `self` holds the sender, so this cannot fail.
            let _ = is_blocked.wait_for(|is_blocked| *is_blocked).await;
            tokio::time::sleep(REPORT_INTERVAL).await;
            suspension::until_online().await;
            match self.report_new(&reported).await {
                Ok(connections) => reported = connections,
                Err(error) => {
                    tracing::debug!(error = error_chain(&*error), "cannot report the blocked connections");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Reports some of the refused connections that are not in `reported`, and returns all refused ones.
    async fn report_new(&self, reported: &BTreeSet<Connection>) -> Result<BTreeSet<Connection>, BoxError> {
        let kernel = self.kernel.clone();
        let list = move || kernel.lock().rules.as_ref().map_or(Ok(Vec::new()), Rules::refused_connections);
        let refused = BTreeSet::from_iter(runtime::spawn_blocking(list).await??);
        let describe = |(source, destination): &Connection| BlockedConnection {
            destination: format!("{}:{}", self.names.host(*destination.ip()), destination.port()),
            pod: self.pods.lock().get(source).cloned(),
        };
        let blocked: Vec<_> = refused.difference(reported).take(MAX_REPORTED_CONNECTIONS).map(describe).collect();
        if !blocked.is_empty() {
            self.call(&Request { blocked }).await?;
            self.write_rules().await?;
        }
        Ok(refused)
    }
}
