//! Adds the programs that a requester's opentunnel units call.

use compute_api::vm::TOOLS_PROGRAM;
use market_protocol::cloud_config::CloudConfig;
use market_protocol::opentunnel::{REPORT_SCRIPT_PATH, UNIT_PREFIX};

const PROGRAM_PATH: &str = "/usr/local/bin/opentunnel";
const REPORT_SCRIPT: &str = "#!/bin/sh\nexec /usr/local/bin/socialweb-guest-agent report-url \"$@\"\n";

/// Adds them if `config` has such a unit, except for those that the requester supplies.
pub(super) fn add_programs(config: &mut CloudConfig) {
    let unit_prefix = format!("/etc/systemd/system/{UNIT_PREFIX}");
    if !config.file_paths().any(|path| path.starts_with(&unit_prefix)) {
        return;
    }
    if !config.has_file(REPORT_SCRIPT_PATH) {
        config.add_file(REPORT_SCRIPT_PATH, 0o755, REPORT_SCRIPT);
    }
    // The requester's image or user data may have the original.
    config.prepend_command(&["sh", "-c", &format!("[ -e {PROGRAM_PATH} ] || ln -s {TOOLS_PROGRAM} {PROGRAM_PATH}")]);
}
