//! Checks the user data of a plain VM, and adds the bidder's part to it.
//!
//! The requester may be another implementation, which relies on the files, programs and systemd units that are added
//! here. Except for pinned guest tools, the programs are symbolic links to the bidder's own executable, which the guest
//! mounts from a read-only drive.

mod opentunnel;
mod requirements;
mod services;
#[cfg(test)]
mod tests;

pub(crate) use requirements::PublicIssuer;

use crate::{GuestToolError, GuestTools};
use atproto::Secret;
use compute_api::vm::{MAX_USER_DATA_BYTES, TOOLS_PROGRAM};
use market_protocol::bidder::guest::{BIDDER_CONFIG_PATH, BIND_SECRET_PATH, BidderConfig};
use market_protocol::cloud_config::CloudConfig;
use market_protocol::guest_tools::Download;
use market_protocol::records::{Accept, Vm, WorkloadIdentity};
use market_protocol::{Record, RecordType, StrongRef};
use requirements::{PEER_NODE_CONFIG_PATH, Requirements};
use serde_json::json;

/// Every guest image has these packages. Listing one would only make cloud-init download the package index.
const PREINSTALLED_PACKAGES: [&str; 6] = ["bash", "ca-certificates", "curl", "iptables", "jq", "openssh-server"];
/// More than the size of the additions, apart from the copy of the request in `accept.json`.
const ADDITIONS_BYTES: usize = 128 << 10;
const MAX_HOSTNAME_BYTES: usize = 63;

/// Other implementations configure their nodes with the resolver that their own hosts provide.
const PEER_RESOLVER: &str = "nameserver 172.30.0.1";
const OWN_RESOLVER: &str = "nameserver 10.0.2.3";

/// A requester may also run this script and start the agent, before `runcmd` does.
const SETUP_SCRIPT_PATH: &str = "/usr/local/bin/setup-guest-binaries.sh";
const AGENT_UNIT: &str = "socialweb-guest-agent.service";
/// Becomes active when the secrets are written. The units of other implementations are ordered after it.
const SECRETS_UNIT: &str = "socialweb-guest-secrets.service";
const UNITS: [(&str, &str); 3] = [
    (AGENT_UNIT, include_str!("user_data/socialweb-guest-agent.service")),
    ("guest-login.service", include_str!("user_data/guest-login.service")),
    ("setup-guest-binaries.service", include_str!("user_data/setup-guest-binaries.service")),
];

/// A requester's cloud-config that this bidder can serve.
#[derive(Debug)]
pub(crate) struct UserData {
    config: CloudConfig,
    requirements: Requirements,
}

/// The data about one contract that the guest receives.
pub(crate) struct Additions<'a> {
    pub(crate) config: BidderConfig,
    /// Lets the guest register its SSH host key.
    pub(crate) bind_secret: &'a Secret,
    /// The RFP, the bid on it, and the accept.
    pub(crate) rfp: &'a StrongRef,
    pub(crate) bid: &'a StrongRef,
    pub(crate) accept: &'a StrongRef,
    /// The [`WorkloadIdentity`] record, in which the bid promised the paths of the guest's files.
    pub(crate) identity: &'a Record,
    /// The record of the requested VM.
    pub(crate) vm: Record,
}

impl UserData {
    /// Parses the user data of a request, or explains to the requester why this bidder cannot serve it.
    pub(crate) fn parse(vm: &Vm) -> Result<Self, String> {
        let parse = |text: &str| CloudConfig::parse(text).map_err(|error| error.to_string());
        let mut config = parse(&vm.user_data)?;
        if config.has_file(PEER_NODE_CONFIG_PATH) {
            config = parse(&vm.user_data.replace(PEER_RESOLVER, OWN_RESOLVER))?;
        }
        let requirements = Requirements::of(&config)?;
        // Quoting the request as a YAML string at most doubles its size.
        if config.render().len() + 2 * json!(vm).to_string().len() + ADDITIONS_BYTES > MAX_USER_DATA_BYTES {
            return Err(format!("user_data exceeds {} KiB with this bidder's additions", MAX_USER_DATA_BYTES >> 10));
        }
        Ok(Self { config, requirements })
    }

    /// Explains to the requester why it could not verify this VM's workload tokens, if that is so.
    pub(crate) fn check_issuer(&self, issuer: &PublicIssuer) -> Result<(), String> {
        self.requirements.check_issuer(issuer)
    }

    /// Whether the VM dials tickets that hold only a key, as another implementation's node does to reach its cluster.
    pub(crate) fn needs_link_discovery(&self) -> bool {
        self.config.has_file(PEER_NODE_CONFIG_PATH)
    }

    /// Returns the pinned tools that the VM needs.
    pub(crate) fn downloads(&self, tools: &GuestTools) -> Result<Vec<Download>, GuestToolError> {
        services::required_pins(&self.config).iter().map(|name| tools.find(name)).collect()
    }

    /// Returns the user data that the guest boots with. It contains the bind secret.
    pub(crate) fn render(self, additions: &Additions<'_>) -> market_protocol::Result<String> {
        let Self { mut config, requirements } = self;
        let identity: WorkloadIdentity = additions.identity.parse()?;
        let base_url = &additions.config.base;
        let contract = json!({
            "$type": Accept::NSID,
            "accept": additions.accept,
            "rfp": additions.rfp,
            "bid": additions.bid,
            "bid_config": additions.identity,
            "vm": additions.vm,
            "guest_onnetwork_url": format!("{base_url}/v1/events"),
        });
        let mut bidder_config = additions.config.clone();
        bidder_config.accept_path.clone_from(&identity.accept_path);
        bidder_config.token_path = identity.token_path;

        // A requester's own image may lack them.
        if additions.vm.value["image"].is_null() {
            config.remove_packages(&PREINSTALLED_PACKAGES);
        }
        config.add_file(&identity.accept_path, 0o600, contract.to_string());
        config.add_file(&identity.url_path, 0o600, base_url);
        config.add_file(BIND_SECRET_PATH, 0o600, additions.bind_secret.expose());
        config.add_file(BIDDER_CONFIG_PATH, 0o644, json!(bidder_config).to_string());
        config.add_file("/usr/local/bin/guest-login.sh", 0o755, include_str!("user_data/guest-login.sh"));
        let mut setup_script = include_str!("user_data/setup-guest-binaries.sh").replace("@PROGRAM@", TOOLS_PROGRAM);
        if !bidder_config.tools.is_empty() {
            setup_script.push_str("\n./socialweb-guest-agent install-tools\n");
        }
        config.add_file(SETUP_SCRIPT_PATH, 0o755, setup_script);
        for (name, unit) in UNITS {
            config.add_file(&format!("/etc/systemd/system/{name}"), 0o644, unit);
        }
        opentunnel::add_programs(&mut config);
        let mut start_units = vec!["systemctl", "start", "--no-block", AGENT_UNIT];
        if requirements.needs_secrets_unit {
            let unit = include_str!("user_data/socialweb-guest-secrets.service");
            config.add_file(&format!("/etc/systemd/system/{SECRETS_UNIT}"), 0o644, unit);
            start_units.push(SECRETS_UNIT);
        }
        // These run before the requester's commands, in the opposite order.
        config.prepend_command(&start_units);
        config.prepend_command(&[SETUP_SCRIPT_PATH]);
        Ok(config.render())
    }
}

/// Converts the requester's name for a VM to a DNS label.
pub(crate) fn hostname(name: &str) -> String {
    let replace = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let label: String = name.chars().map(replace).take(MAX_HOSTNAME_BYTES).collect();
    match label.trim_matches('-') {
        "" => "guest".into(),
        label => label.into(),
    }
}
