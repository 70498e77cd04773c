//! The components that run once per process. Those that start later get their dependencies from here.

use crate::api_server::Api;
use crate::atproto_relay::AtprotoRelay;
use crate::certificates::AutomaticCertificates;
use crate::cloud_account::CloudAccount;
use crate::config::Config;
use crate::link_endpoint::LinkHandover;
use crate::listen::SharedPorts;
use applications::Runtime;
use doctor::phases::Phases;
use remote_disks::RemoteDisks;
use replicas::Machines;
use server_base::findings::Checks;
use server_base::ownership::Ownership;
use server_base::peers::Peers;
use server_base::providers::NodeHost;
use server_base::stores::Storage;
use std::path::PathBuf;
use std::sync::Arc;
use transfers::Transfers;
use transport::certificates::CertificateSource;

/// The components that outlast a restart of the controllers. The module `wiring` starts them.
#[derive(Clone)]
pub(crate) struct Core {
    pub(crate) config: Arc<Config>,
    pub(crate) application: Runtime,
    pub(crate) storage: Storage,
    pub(crate) ports: SharedPorts,
    pub(crate) api: Api,
    pub(crate) link_handover: Arc<LinkHandover>,
    pub(crate) atproto_relay: Option<AtprotoRelay>,
    pub(crate) ownership: Ownership,
    pub(crate) peers: Peers,
    pub(crate) nodes: NodeResources,
    pub(crate) cloud: Option<CloudAccount>,
    pub(crate) transfers: Transfers,
    pub(crate) checks: Checks,
    pub(crate) phases: Phases,
    /// The source of automatic certificates, if they are enabled.
    pub(crate) certificates: Option<Arc<dyn CertificateSource>>,
    pub(crate) acme: AutomaticCertificates,
}

/// The VMs and files that this host provides to nodes.
#[derive(Clone)]
pub(crate) struct NodeResources {
    pub(crate) host: Arc<dyn NodeHost>,
    pub(crate) machines: Machines<dyn NodeHost>,
    pub(crate) images: images::Store,
    pub(crate) rented_disks: RemoteDisks,
    /// The path of the node agent.
    pub(crate) agent: PathBuf,
}
