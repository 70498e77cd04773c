//! Prepares the agent to run as a systemd service on an ordinary cloud image.
//!
//! [`node_api::cloud_config`] installs the unit. The distribution keeps control of the uplink, the resolver, the clock
//! and kernel modules. The agent stores its state on the root disk and creates cgroups only within its unit.
//!
//! A machine joins only once, because its key is in memory and its containers stop with the unit. A later start fails,
//! which makes systemd power the machine off, and the cluster replaces the node.

use super::init::STATE_DIR;
use durable_files::ignore_not_found;
use node_api::LinkBoot;
use node_api::cloud_config::LINK_BOOT_PATH;
use node_api::enrolment::{self, Enrolment};
use runtime::BoxError;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

const UNIT_NAME: &str = "socialweb-node.service";

/// A file in the state directory that exists once the machine has tried to join.
const JOINED_FILE: &str = "joined";

static IS_SERVICE: AtomicBool = AtomicBool::new(false);

/// Whether the agent runs as a systemd service.
pub(crate) fn is_active() -> bool {
    IS_SERVICE.load(Ordering::Relaxed)
}

/// Reads the settings for reaching the cluster's control plane, which cloud-init has written.
pub(crate) fn read_link_boot() -> Result<LinkBoot, BoxError> {
    let read = || -> Result<LinkBoot, BoxError> { Ok(serde_json::from_slice(&fs::read(LINK_BOOT_PATH)?)?) };
    read()
        .map_err(|error| format!("cannot read {LINK_BOOT_PATH}, which the node's cloud-config writes: {error}").into())
}

/// Reads the secret of a cloud node. Returns `None` on a node that is rented from the market.
pub(crate) fn read_enrolment() -> Result<Option<Enrolment>, BoxError> {
    let path = enrolment::FILE_PATH;
    let content = ignore_not_found(fs::read(path)).map_err(|error| format!("cannot read {path}: {error}"))?;
    let Some(content) = content else { return Ok(None) };
    // The parser's message could quote the secret.
    serde_json::from_slice(&content).map_err(|_| format!("{path} is invalid").into())
}

/// Creates the state directory, and returns the cgroup that systemd has delegated to the unit.
pub(crate) fn prepare() -> Result<PathBuf, BoxError> {
    let unit_cgroup = parse_unit_cgroup(&fs::read_to_string("/proc/self/cgroup")?)?;
    if Path::new(STATE_DIR).join(JOINED_FILE).exists() {
        return Err("the agent was restarted, but a machine can join only once; the cluster will replace it".into());
    }
    IS_SERVICE.store(true, Ordering::Relaxed);
    let created = DirBuilder::new().recursive(true).mode(0o700).create(STATE_DIR);
    created.map_err(|error| format!("cannot create {STATE_DIR}: {error}"))?;
    // A cgroup that contains processes cannot enable controllers for its children.
    let agent_cgroup = unit_cgroup.join("agent");
    fs::create_dir_all(&agent_cgroup)
        .and_then(|()| fs::write(agent_cgroup.join("cgroup.procs"), "0"))
        .map_err(|error| format!("cannot move into the cgroup {}: {error}", agent_cgroup.display()))?;
    Ok(unit_cgroup)
}

/// Makes later calls of [`prepare`] on this machine fail.
pub(crate) fn record_join_attempt() -> Result<(), BoxError> {
    let path = Path::new(STATE_DIR).join(JOINED_FILE);
    fs::write(&path, "").map_err(|error| format!("cannot create {}: {error}", path.display()).into())
}

/// Returns the directory of the unit's cgroup, given the content of `/proc/self/cgroup`.
fn parse_unit_cgroup(memberships: &str) -> Result<PathBuf, String> {
    // Any version 1 hierarchies are listed first.
    let Some(path) = memberships.trim_end().strip_prefix("0::/") else {
        return Err("the agent needs cgroup v2; boot with systemd.unified_cgroup_hierarchy=1".to_owned());
    };
    let mut ancestors = Path::new(path).ancestors();
    let unit_path = ancestors.find(|ancestor| ancestor.ends_with(UNIT_NAME));
    let unit_path = unit_path.ok_or_else(|| format!("this command must be started by the systemd unit {UNIT_NAME}"))?;
    Ok(Path::new("/sys/fs/cgroup").join(unit_path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_requires_its_own_unit_on_cgroup_v2() {
        let unit = "/system.slice/socialweb-node.service";
        assert_eq!(parse_unit_cgroup(&format!("0::{unit}\n")), Ok(format!("/sys/fs/cgroup{unit}").into()));
        assert!(parse_unit_cgroup(&format!("3:memory:{unit}\n0::{unit}\n")).unwrap_err().contains("needs cgroup v2"));
        assert!(parse_unit_cgroup("0::/user.slice/session-1.scope\n").unwrap_err().contains("by the systemd unit"));
    }
}
