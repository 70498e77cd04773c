//! Connects the server to the `applications` crate, which describes it as a Gateway, a MarketRequester and an SshGateway.
//!
//! These *root* objects are built from the configuration and stored in the operator's workspace. Each owns Component objects,
//! one per part of the server.

use crate::Config;
use applications::{
    ComponentHandle, GatewayProfile, GatewaySpec, MarketRequesterSpec, Root, SshGatewaySpec, SshProfile,
};
use async_trait::async_trait;
use compute_api::pricing::{Bill, Offering};
use compute_api::{
    Accepted, Architecture, MachineId, MachineState, NodeProvider, NodeRequest, ProvisionError, ProvisionOptions,
};
use std::sync::Arc;

const NODES_SUSPENDED: &str =
    "the operator has suspended the start of new nodes (spec.components or spec.suspend of the Gateway)";

impl Config {
    /// Returns the root objects that describe this server.
    pub fn roots(&self) -> Vec<Root> {
        let profile = GatewayProfile {
            listen: self.api.listen.map(|address| address.to_string()),
            gateway_listen: Some(self.gateway.listen.to_string()),
            ingress_listen: self.ingress.listen.iter().map(ToString::to_string).collect(),
            link: self.link.is_some(),
        };
        let mut roots = vec![Root::Gateway(GatewaySpec {
            profile,
            sign_in: Some(self.gateway.sign_in.clone()),
            account_limits: Some(self.api.account_limits),
            scaling: Some(self.clusters.scaling),
            ..GatewaySpec::default()
        })];
        if self.renting.is_enabled() {
            roots.push(Root::Requester(MarketRequesterSpec {
                settings: self.renting.settings,
                profile: self.renting.profile.clone(),
                sources: Some(self.renting.sources.clone()),
                default_node_provider: Some(self.renting.default_node_source),
                max_vms_per_account: Some(self.renting.max_vms_per_account.try_into().unwrap_or(u32::MAX)),
                ..MarketRequesterSpec::default()
            }));
        }
        if let Some(ssh) = &self.ssh {
            roots.push(Root::Ssh(SshGatewaySpec {
                sessions: Some(ssh.sessions),
                profile: SshProfile { listen: ssh.listen.to_string() },
                ..SshGatewaySpec::default()
            }));
        }
        roots
    }
}

/// A provider that declines new machines while the `nodes` Component is suspended.
pub(super) struct SuspendableNodes {
    pub(super) inner: Arc<dyn NodeProvider>,
    pub(super) component: ComponentHandle,
}

#[async_trait]
impl NodeProvider for SuspendableNodes {
    async fn provision(&self, request: &NodeRequest, options: &ProvisionOptions) -> Result<Accepted, ProvisionError> {
        // A repeated request for an existing machine must succeed, or its caller would release the machine.
        if self.component.spec().suspend
            && !self.inner.list().await.map_err(ProvisionError::Failed)?.contains(&request.id)
        {
            return Err(ProvisionError::Declined(NODES_SUSPENDED.to_owned()));
        }
        self.inner.provision(request, options).await
    }

    fn architectures(&self) -> Vec<Architecture> {
        self.inner.architectures()
    }

    async fn observe(&self, id: &MachineId) -> MachineState {
        self.inner.observe(id).await
    }

    fn is_rented(&self, id: &MachineId) -> bool {
        self.inner.is_rented(id)
    }

    async fn cloud_offerings(&self) -> Option<Vec<Offering>> {
        self.inner.cloud_offerings().await
    }

    fn bill(&self, id: &MachineId) -> Option<Bill> {
        self.inner.bill(id)
    }

    async fn joined(&self, id: &MachineId) {
        self.inner.joined(id).await;
    }

    async fn release(&self, id: &MachineId) -> Result<(), String> {
        self.inner.release(id).await
    }

    async fn list(&self) -> Result<Vec<MachineId>, String> {
        self.inner.list().await
    }
}
