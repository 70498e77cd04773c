//! Checks the user data of a plain VM, and adds the bidder's part to it.
//!
//! The requester may be another implementation, which relies on the files, programs and systemd units that are added
//! here. All of the programs are symbolic links to the bidder's own executable, which the guest mounts from a read-only
//! drive.

#[cfg(test)]
mod tests;

use atproto::Secret;
use compute_api::vm::{MAX_USER_DATA_BYTES, TOOLS_PROGRAM};
use market_protocol::bidder::guest::{BIDDER_CONFIG_PATH, BIND_SECRET_PATH, BidderConfig};
use market_protocol::cloud_config::CloudConfig;
use market_protocol::records::{Accept, Vm, WorkloadIdentity};
use market_protocol::{Record, RecordType, StrongRef};
use serde_json::json;

/// An empty file in this directory asks for the program of the same name.
const GUEST_TOOLS_DIRECTORY: &str = "/etc/socialweb-computer/guest-tools/";
const GUEST_TOOLS: [&str; 1] = ["socialweb-computer"];
/// The prefixes of the files that ask for a program that this bidder does not have, and that program.
const UNSUPPORTED_FILES: [(&str, &str); 2] =
    [("/etc/systemd/system/guest-tunnel-", "opentunnel"), ("/etc/socialweb-guest-agent/agent.json", "atirc")];
/// Every guest image has these packages. Listing one would only make cloud-init download the package index.
const PREINSTALLED_PACKAGES: [&str; 5] = ["bash", "ca-certificates", "curl", "jq", "openssh-server"];
/// More than the size of the additions, apart from the copy of the request in `accept.json`.
const ADDITIONS_BYTES: usize = 128 << 10;
const MAX_HOSTNAME_BYTES: usize = 63;

const SETUP_SCRIPT_PATH: &str = "/usr/local/bin/setup-guest-binaries.sh";
const AGENT_UNIT: &str = "socialweb-guest-agent.service";
const UNITS: [(&str, &str); 3] = [
    (AGENT_UNIT, include_str!("user_data/socialweb-guest-agent.service")),
    ("guest-login.service", include_str!("user_data/guest-login.service")),
    ("setup-guest-binaries.service", include_str!("user_data/setup-guest-binaries.service")),
];

/// A requester's cloud-config that this bidder can serve.
#[derive(Debug)]
pub(crate) struct UserData(CloudConfig);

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
        let config = CloudConfig::parse(&vm.user_data).map_err(|error| error.to_string())?;
        for path in config.file_paths() {
            if let Some(tool) = path.strip_prefix(GUEST_TOOLS_DIRECTORY)
                && !GUEST_TOOLS.contains(&tool)
            {
                return Err(format!("this bidder has no guest tool \"{tool:.64}\"; it has {}", GUEST_TOOLS.join(", ")));
            }
            if let Some((_, program)) = UNSUPPORTED_FILES.iter().find(|(prefix, _)| path.starts_with(prefix)) {
                return Err(format!(
                    "user_data writes {path:.128}, which needs {program}; this bidder does not have it"
                ));
            }
        }
        // Quoting the request as a YAML string at most doubles its size.
        if config.render().len() + 2 * json!(vm).to_string().len() + ADDITIONS_BYTES > MAX_USER_DATA_BYTES {
            return Err(format!("user_data exceeds {} KiB with this bidder's additions", MAX_USER_DATA_BYTES >> 10));
        }
        Ok(Self(config))
    }

    /// Returns the user data that the guest boots with. It contains the bind secret.
    pub(crate) fn render(self, additions: &Additions<'_>) -> market_protocol::Result<String> {
        let Self(mut config) = self;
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

        config.remove_packages(&PREINSTALLED_PACKAGES);
        config.add_file(&identity.accept_path, 0o600, contract.to_string());
        config.add_file(&identity.url_path, 0o600, base_url);
        config.add_file(BIND_SECRET_PATH, 0o600, additions.bind_secret.expose());
        config.add_file(BIDDER_CONFIG_PATH, 0o644, json!(bidder_config).to_string());
        config.add_file("/usr/local/bin/guest-login.sh", 0o755, include_str!("user_data/guest-login.sh"));
        let setup_script = include_str!("user_data/setup-guest-binaries.sh").replace("@PROGRAM@", TOOLS_PROGRAM);
        config.add_file(SETUP_SCRIPT_PATH, 0o755, setup_script);
        for (name, unit) in UNITS {
            config.add_file(&format!("/etc/systemd/system/{name}"), 0o644, unit);
        }
        // These run before the requester's commands, in the opposite order.
        config.prepend_command(&["systemctl", "start", "--no-block", AGENT_UNIT]);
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
