//! The user data of a rented node: a cloud-config that installs the agent on an ordinary cloud image.
//!
//! The server that hosts the node's cluster calls [`render`] and publishes the result. A bidder (the host that rents
//! out the VM) either passes it to cloud-init, or calls [`recognise`] and starts its own VM image with the agent built
//! in, which is faster. A `LinkBoot` holds the public settings with which the agent finds its cluster's server.
//!
//! The script and the unit are constant for each architecture. All variable values are in data files, so no shell or unit parser sees them.
//! Bidders compare the whole text, so any change to it needs a new [`LinkBoot::VERSION`].

#[cfg(test)]
mod tests;

use crate::Architecture;
use crate::enrolment::{self, Enrolment};
use crate::rented::{InvalidLinkBoot, LinkBoot};

/// The file from which the agent reads its [`LinkBoot`] when it runs as a systemd service.
pub const LINK_BOOT_PATH: &str = "/etc/socialweb/node/link.json";

/// The indentation of a file's content in the YAML document.
const CONTENT_INDENT: &str = "      ";

/// `MACHINE` stands for the name of the architecture.
const INSTALL_SCRIPT: &str = r#"#!/bin/sh
set -eu
fail() { echo "socialweb-node: fatal: $1" >&2; exit 1; }
[ "$(uname -m)" = MACHINE ] || fail "the node agent needs an MACHINE machine, but this one is $(uname -m)"
agent=/usr/local/bin/socialweb-node
read -r url < /etc/socialweb/node/agent.url
read -r digest < /etc/socialweb/node/agent.sha256
has_digest() { [ -f "$1" ] && [ "$(sha256sum < "$1")" = "$digest  -" ]; }
if has_digest "$agent"; then exit 0; fi
# The digest authenticates the download, so the server may have a private CA.
curl --fail --silent --show-error --location --globoff --insecure --proto =http,https \
  --connect-timeout 20 --speed-time 60 --max-filesize 268435456 --retry 8 --retry-all-errors \
  --output "$agent.download" --url "$url" || fail "cannot download the node agent"
has_digest "$agent.download" || fail "the downloaded node agent does not have the SHA-256 digest $digest"
chmod 755 "$agent.download"
mv "$agent.download" "$agent"
"#;

const UNIT: &str = "[Unit]
Description=socialweb-computer node agent
Wants=network-online.target
After=network-online.target
# Powering off ends the contract, so that the cluster replaces the node.
FailureAction=poweroff

[Service]
ExecStartPre=+/bin/sh /etc/socialweb/node/install.sh
ExecStart=/usr/local/bin/socialweb-node service
TimeoutStartSec=15min
StandardOutput=journal+console
Delegate=yes
KillMode=mixed
OOMPolicy=continue
TasksMax=infinity
LimitNOFILE=1048576
PrivateMounts=yes
# Containers can reach the executable through /proc.
ReadOnlyPaths=-/usr/local/bin/socialweb-node

[Install]
WantedBy=multi-user.target
";

const COMMANDS: &str = "runcmd:
  - [systemctl, enable, --now, --no-block, socialweb-node.service]
";

/// Returns the cloud-config for a node. `boot` must name an agent of this architecture.
pub fn render(boot: &LinkBoot, architecture: Architecture) -> Result<String, InvalidLinkBoot> {
    boot.validate()?;
    let install_script = INSTALL_SCRIPT.replace("MACHINE", architecture.machine_name());
    let boot_json = serde_json::to_string(boot).expect("strings and integers always serialize");
    let files = [
        (LINK_BOOT_PATH, boot_json.as_str()),
        ("/etc/socialweb/node/agent.url", &boot.agent_url),
        ("/etc/socialweb/node/agent.sha256", &boot.agent_sha256),
        ("/etc/socialweb/node/install.sh", &install_script),
        ("/etc/systemd/system/socialweb-node.service", UNIT),
    ];
    let mut text = "#cloud-config\nwrite_files:\n".to_owned();
    for (path, content) in files {
        // A literal block has no escape sequences, and validation has excluded the characters that YAML forbids.
        text.extend(["  - path: ", path, "\n    content: |\n"]);
        for line in content.lines() {
            text.extend([if line.is_empty() { "" } else { CONTENT_INDENT }, line, "\n"]);
        }
    }
    Ok(text + COMMANDS)
}

/// Like [`render`], for a VM in the operator's cloud account. The result contains a secret.
pub fn render_for_cloud(
    boot: &LinkBoot,
    architecture: Architecture,
    enrolment: &Enrolment,
) -> Result<String, InvalidLinkBoot> {
    let public_text = render(boot, architecture)?;
    let files = public_text.strip_suffix(COMMANDS).expect("the commands come last");
    let json = serde_json::to_string(enrolment).expect("strings always serialize");
    let path = enrolment::FILE_PATH;
    Ok(format!("{files}  - path: {path}\n    permissions: '0600'\n    content: |\n{CONTENT_INDENT}{json}\n{COMMANDS}"))
}

/// Returns the settings in the output of [`render_for_cloud`].
pub fn parse_for_cloud(user_data: &str) -> Option<(LinkBoot, Enrolment)> {
    let mut content_lines = user_data.lines().filter_map(|line| line.strip_prefix(CONTENT_INDENT));
    let boot = serde_json::from_str(content_lines.next()?).ok()?;
    let enrolment = serde_json::from_str(content_lines.next_back()?).ok()?;
    Some((boot, enrolment))
}

/// Returns the settings in `user_data` if it is exactly the output of [`render`]. Any other text may ask for
/// something that the bidder's own image would not do.
pub fn recognise(user_data: &str, architecture: Architecture) -> Option<LinkBoot> {
    let first_file = user_data.lines().find_map(|line| line.strip_prefix(CONTENT_INDENT))?;
    let boot = serde_json::from_str(first_file).ok()?;
    (render(&boot, architecture).ok()? == user_data).then_some(boot)
}
