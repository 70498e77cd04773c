//! The request with which a cloud VM reports that its agent has failed.
//!
//! The VM then powers off and is deleted, and a cloud may keep no log of its console. A script sends the report to the
//! origin of the agent's download, so that it also works without an agent or a link.

use crate::enrolment;

/// The path of the `POST` request, beside the directories of the agents.
pub const PATH: &str = "/agent/failure";
/// The header with the token that identifies the VM.
pub const TOKEN_HEADER: &str = "x-failure-token";
/// The header with the end of the unit's log, in base64.
pub const LOG_HEADER: &str = "x-failure-log";

/// The download is not authenticated by TLS, and neither is this request. Its token can only end this VM's own use.
const SCRIPT: &str = r#"#!/bin/sh
[ "$SERVICE_RESULT" != success ] || exit 0
read -r url < /etc/socialweb/node/agent.url
journalctl --sync
log=$(journalctl --quiet --boot --unit=socialweb-node --output=cat --lines=10 | tail -c 1500 | base64 -w 0)
curl --fail --silent --show-error --globoff --insecure --proto =http,https --max-time 15 --retry 2 --request POST \
  --header @/etc/socialweb/node/failure.header --header "x-failure-log: $log" --url "${url%/*/*}/failure"
"#;

const UNIT_DROP_IN: &str = "[Service]\nExecStopPost=-+/bin/sh /etc/socialweb/node/report-failure.sh\n";

/// Adds the script to the output of [`render_for_cloud`](crate::cloud_config::render_for_cloud). `token` is hexadecimal.
pub fn add_to_user_data(user_data: &str, token: &str) -> String {
    let header = format!("{TOKEN_HEADER}: {token}");
    let files = [
        ("/etc/socialweb/node/failure.header", "0600", header.as_str()),
        ("/etc/socialweb/node/report-failure.sh", "0644", SCRIPT),
        ("/etc/systemd/system/socialweb-node.service.d/report-failure.conf", "0644", UNIT_DROP_IN),
    ];
    let mut entries = String::new();
    for (path, mode, content) in files {
        entries.extend(["  - path: ", path, "\n    permissions: '", mode, "'\n    content: |\n"]);
        for line in content.lines() {
            entries.extend(["      ", line, "\n"]);
        }
    }
    // The enrolment stays the last file.
    let last_entry = format!("  - path: {}\n", enrolment::FILE_PATH);
    user_data.replacen(&last_entry, &format!("{entries}{last_entry}"), 1)
}

/// Returns the token in the output of [`add_to_user_data`].
pub fn token_in(user_data: &str) -> Option<&str> {
    user_data.lines().find_map(|line| line.trim_start().strip_prefix(TOKEN_HEADER)?.strip_prefix(": "))
}
