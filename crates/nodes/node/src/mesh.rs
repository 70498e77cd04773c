//! Joins the Pod mesh, the encrypted network that carries Pod traffic between hosts.
//!
//! A *local* node runs on the control plane's host, and a *rented* node runs elsewhere. The local nodes of one host reach
//! each other over a virtual Ethernet, so they join the mesh only once their cluster has a rented node, or a node on the
//! host of another replica of the control plane. Each member publishes its *ticket* (its public key and relay servers) on
//! its Node. The routes stay in place while the API server is unreachable.

mod interface;
mod members;

use crate::control_plane::ControlPlane;
use crate::link;
use crate::node_object::WatchedNode;
use crate::watch::{WatchOptions, list_and_watch};
use controller_runtime::{ApiKind, Client, ListOptions, Patch};
use interface::Interface;
use k8s_openapi::api::core::v1::Node;
use members::{HOST_ANNOTATION, Members, OwnNode, RELAY_CA_ANNOTATION, TICKET_ANNOTATION};
use node_api::BootConfig;
use node_api::mesh::MeshHost;
use runtime::BoxError;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::mpsc;

const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Returns the task that keeps the mesh in sync with the cluster's Nodes. Its watch also updates `watched_node`.
pub(crate) fn sync_task(
    client: Client,
    config: &BootConfig,
    watched_node: WatchedNode,
) -> Result<impl Future<Output = ()> + use<>, BoxError> {
    let own = OwnNode {
        name: config.node_name.clone(),
        pod_cidr: config.pod_cidr.parse()?,
        cluster_cidr: config.cluster_cidr.parse()?,
        is_rented: link::is_rented(),
        host: None,
    };
    let (sender, mut changes) = mpsc::channel(64);
    let watch = list_and_watch(client.clone(), ListOptions::default(), WatchOptions::default(), sender);
    let mut controller = Controller {
        client,
        own,
        members: Members::default(),
        host: None,
        checked_nodes: BTreeSet::new(),
        interface: None,
    };
    let apply_changes = async move {
        let mut needs_retry = false;
        loop {
            tokio::select! {
                Some(change) = changes.recv() => {
                    watched_node.apply(&change);
                    controller.members.apply(change);
                }
                () = tokio::time::sleep(RETRY_DELAY), if needs_retry => {}
                else => return,
            }
            let result = controller.reconcile().await;
            needs_retry = result.is_err();
            if let Err(error) = result {
                tracing::warn!(error = runtime::error_chain(&*error), "cannot update the Pod mesh");
            }
        }
    };
    Ok(async {
        tokio::join!(watch, apply_changes);
    })
}

struct Controller {
    client: Client,
    own: OwnNode,
    members: Members,
    /// The host of a local node, if the control plane runs on several.
    host: Option<MeshHost>,
    /// The other local nodes at the time of the last request for `host`.
    checked_nodes: BTreeSet<String>,
    /// Created when the first peer appears.
    interface: Option<Interface>,
}

impl Controller {
    async fn reconcile(&mut self) -> Result<(), BoxError> {
        // The routes must not depend on the control plane, which may be unreachable.
        let published = self.publish_host().await;
        self.update_peers().await.and(published)
    }

    /// Asks for this node's host when another local node appears, and publishes the answer.
    async fn publish_host(&mut self) -> Result<(), BoxError> {
        if self.own.is_rented {
            return Ok(());
        }
        let local_nodes = self.members.other_local_nodes(&self.own);
        if self.host.is_none() && !local_nodes.is_subset(&self.checked_nodes) {
            let control_plane = ControlPlane::new(self.client.clone(), &self.own.name);
            self.host = control_plane.call(node_api::mesh::SERVICE, &()).await?;
            self.own.host = self.host.as_ref().map(|host| host.id.clone());
            self.checked_nodes = local_nodes;
        }
        if self.members.needs_host(&self.own) {
            self.annotate(json!({HOST_ANNOTATION: self.own.host})).await?;
        }
        Ok(())
    }

    async fn annotate(&mut self, annotations: Value) -> Result<(), BoxError> {
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        self.client.dynamic(ApiKind::of::<Node>()).patch("", &self.own.name, &patch).await?;
        Ok(())
    }

    async fn update_peers(&mut self) -> Result<(), BoxError> {
        let peers = self.members.peers_of(&self.own);
        // `link` is this node's endpoint for encrypted connections. A local node creates it for its first peer.
        let link = match (link::current(), peers.values().next()) {
            (Some(link), _) => link,
            // All rented nodes use the control plane's relays, which the host's egress filter lets local nodes reach.
            (None, Some(ticket)) => {
                link::bind(ticket.relays().cloned().collect(), self.members.relay_ca_of(ticket)).await?
            }
            (None, None) => {
                let Some(host) = self.host.clone().filter(|_| self.members.spans_hosts(&self.own)) else {
                    return Ok(());
                };
                let relays = host.relays.iter().map(|url| url.parse()).collect::<Result<_, _>>()?;
                link::bind(relays, host.relay_ca_pem).await?
            }
        };
        if self.interface.is_none() && !peers.is_empty() {
            let pod_cidr = self.own.pod_cidr;
            self.interface = Some(runtime::spawn_blocking(move || Interface::create(link, pod_cidr)).await??);
        }
        if let Some(interface) = &mut self.interface {
            interface.set_peers(peers)?;
        }
        let ticket = link.endpoint.ticket();
        if self.members.needs_ticket(&self.own.name, &ticket) {
            let relay_ca = &link.endpoint.options().relay_ca_pem;
            self.annotate(json!({TICKET_ANNOTATION: ticket, RELAY_CA_ANNOTATION: relay_ca})).await?;
        }
        Ok(())
    }
}
