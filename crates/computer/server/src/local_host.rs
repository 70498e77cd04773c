//! Starts the provider of the control plane's own nodes.

use crate::config::Config;
use anyhow::Result;
use runtime::TaskSet;
use server_base::machines::default_node_size;
use server_base::providers::NodeHost;
use server_base::tasks::spawn_until_shutdown;
use std::path::PathBuf;
use std::sync::Arc;

/// The provider of the control plane's own nodes.
pub(crate) struct LocalHost {
    pub(crate) provider: Arc<dyn NodeHost>,
    /// The path of the node agent.
    pub(crate) agent: PathBuf,
}

/// Adopts the running VMs, and prepares the guest image in the background.
pub(crate) async fn start(config: &Config, tasks: &mut TaskSet) -> Result<LocalHost> {
    let mut options = config.machines.host_options(&config.state_dir, &config.cache_dir)?;
    options.egress.relays = config.link.iter().flat_map(|link| &link.relays).map(ToString::to_string).collect();
    options.egress.public_endpoints.extend(crate::ingress::public_endpoints(config));
    options.insecure_registries.clone_from(&config.images.options.registries.insecure_registries);
    options.max_machines = config.max_local_nodes;
    let agent = options.agent_binary.clone();
    if let Some(provider) = config.providers.nodes.clone() {
        return Ok(LocalHost { provider, agent });
    }
    let provider = config.machines.open_provider(options).await?;
    if config.machines.prepare && config.max_local_nodes > 0 {
        let provider = provider.clone();
        spawn_until_shutdown(tasks, "guest image", move || {
            let provider = provider.clone();
            async move {
                // This is only a warning, because a cluster gets the same error when it requests a node.
                if let Err(error) = provider.prepare(default_node_size()).await {
                    tracing::warn!(error = runtime::error_chain(&error), "nodes cannot start on this host yet");
                }
                Ok(())
            }
        });
    }
    Ok(LocalHost { provider, agent })
}
