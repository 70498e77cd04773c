//! Builds the specification of a node's contract.
//!
//! The VM's description and the policy become public records, so they contain no secrets and no names of clusters or
//! nodes.

use crate::{Agent, Options};
use api::market::MarketSettings;
use atproto::Did;
use compute_api::{NodeRequest, ProvisionOptions};
use market_protocol::records::{Policy, Vm};
use market_protocol::requester::Spec;
use node_api::rented::LinkBoot;

/// Parses a Cluster's `spec.market.policy`. It is either the name of a built-in policy, or a workflow.
///
/// # Errors
/// A message for the user if the name is unknown, or the workflow is invalid or too large.
pub fn parse_policy(text: &str) -> Result<Policy, String> {
    market::policy::parse(text).map_err(|error| error.message)
}

/// Returns the audience of the token with which a VM requests its join credential.
pub(crate) fn token_audience(owner: &str) -> String {
    format!("api://ATProto?actx={owner}")
}

pub(crate) fn build(
    options: &Options,
    agent: &Agent,
    owner: &Did,
    settings: &MarketSettings,
    request: &NodeRequest,
    provision_options: &ProvisionOptions,
) -> Result<Spec, String> {
    let boot = LinkBoot {
        version: LinkBoot::VERSION,
        ticket: options.ticket.clone(),
        relay_ca_pem: options.relay_ca_pem.clone(),
        contract: request.id.0.clone(),
        audience: token_audience(owner.as_str()),
        agent_url: agent.url.clone(),
        agent_sha256: agent.sha256.clone(),
    };
    let vm = Vm {
        // `role` becomes part of the subject of the VM's workload token, so it must be unique.
        role: format!("node-{}", request.id),
        user_data: node_api::cloud_config::render(&boot, agent.architecture).map_err(|error| error.to_string())?,
        cpus: Some(request.cpus),
        mem: Some(format_size(request.memory_mib)),
        disk: provision_options.disk_mib.map(format_size),
        kind: Vm::kind_for(agent.architecture),
        ..Vm::default()
    };
    let mut spec = Spec::new(boot.contract, vm);
    if let Some(policy) = &settings.policy {
        spec.policy = parse_policy(policy).map_err(|error| format!("spec.market.policy is invalid: {error}"))?;
    }
    spec.bidder_dids = parse_dids(&settings.bidders)?;
    spec.deny_bidder_dids = parse_dids(&settings.denied_bidders)?;
    spec.token_audiences = vec![boot.audience];
    // The node opens all connections, so its address is not needed.
    spec.wait_for_network = false;
    Ok(spec)
}

fn format_size(mib: u32) -> String {
    if mib.is_multiple_of(1024) { format!("{}G", mib / 1024) } else { format!("{mib}M") }
}

fn parse_dids(texts: &[String]) -> Result<Vec<Did>, String> {
    texts
        .iter()
        .map(|text| text.parse().map_err(|error| format!("spec.market lists an invalid bidder: {error}")))
        .collect()
}
