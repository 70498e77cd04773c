//! The AppArmor profile that lets a server confine its VMs in user namespaces, on hosts that restrict those.
//!
//! Ubuntu 24.04 takes all capabilities from a process that creates a user namespace, unless its executable has a
//! profile with the rule `userns,`. The profile restricts nothing.

use crate::account::Account;
use crate::error::{Error, Result};
use crate::files;
use crate::layout::{PROGRAM, ServiceLayout};
use runtime::IoContext;
use std::path::{Path, PathBuf};
use std::process::Command;

const RESTRICTION_FILE: &str = "proc/sys/kernel/apparmor_restrict_unprivileged_userns";
/// Earlier versions of AppArmor do not know the rule.
const ABI_FILE: &str = "etc/apparmor.d/abi/4.0";
const PARSER: &str = "/usr/sbin/apparmor_parser";

/// Writes and loads the profile if the account needs one. Returns whether it changed, in which case a running server
/// does not have it yet.
pub(crate) fn install(layout: &ServiceLayout, account: Account) -> Result<bool> {
    let is_restricted =
        files::read(&layout.root.join(RESTRICTION_FILE))?.is_some_and(|value| value.trim_ascii() == b"1");
    if !layout.id.kind().runs_vms() || account.uid == 0 || !is_restricted || !layout.root.join(ABI_FILE).exists() {
        return Ok(false);
    }
    let (file, text) = (profile_file(layout), profile_text(layout));
    let is_changed = files::read(&file)?.as_deref() != Some(text.as_bytes());
    if is_changed {
        files::replace(&file, text.as_bytes(), 0o644)?;
    }
    // An unchanged profile is loaded too, because an earlier command may have been interrupted.
    if layout.is_system()
        && let Err(error) = run_parser("--replace", &file)
    {
        files::remove(&file)?;
        return Err(Error::Refused(format!(
            "cannot load the AppArmor profile that lets the {} confine its VMs: {}\nInstall the package apparmor, or \
             install the service with --user root, which needs no profile",
            layout.id,
            runtime::error_chain(&error)
        )));
    }
    Ok(is_changed)
}

/// Unloads and removes the profile, if there is one.
pub(crate) fn uninstall(layout: &ServiceLayout) -> Result<()> {
    let file = profile_file(layout);
    if layout.is_system() && file.exists() {
        // This fails if the profile is not loaded. One that stays loaded matches no executable.
        let _ = run_parser("--remove", &file);
    }
    files::remove(&file).map(drop)
}

fn profile_file(layout: &ServiceLayout) -> PathBuf {
    layout.root.join(format!("etc/apparmor.d/{PROGRAM}-{}", layout.id.label()))
}

/// The profile covers all releases. AppArmor matches the path of an executable after resolving symbolic links.
fn profile_text(layout: &ServiceLayout) -> String {
    let id = &layout.id;
    let label = id.label();
    let releases = layout.releases_dir();
    let releases = releases.canonicalize().unwrap_or(releases);
    let releases = releases.display();
    format!(
        "# Written by `{PROGRAM} install {id}`. It lets the server confine its VMs in user namespaces.
abi <abi/4.0>,
include <tunables/global>

profile {PROGRAM}-{label} \"{releases}/*/{PROGRAM}\" flags=(unconfined) {{
  userns,

  include if exists <local/{PROGRAM}-{label}>
}}
"
    )
}

fn run_parser(action: &str, file: &Path) -> Result<()> {
    let output = Command::new(PARSER).args([action, "--skip-cache"]).arg(file).output();
    let output = output.path_context("run", Path::new(PARSER))?;
    if output.status.success() {
        return Ok(());
    }
    Err(Error::Refused(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ServerKind;

    #[test]
    fn a_profile_is_written_only_where_it_is_needed() {
        let root = tempfile::tempdir().unwrap();
        let layout = ServiceLayout::new(root.path(), ServerKind::Bidder);
        let write = |name: &str, content: &str| {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, content).unwrap();
        };
        let install_for = |uid| install(&layout, Account { uid, gid: uid }).unwrap();
        write(ABI_FILE, "");
        assert!(!install_for(999));
        write(RESTRICTION_FILE, "0\n");
        assert!(!install_for(999));
        write(RESTRICTION_FILE, "1\n");
        assert!(!install_for(0) && !profile_file(&layout).exists());

        assert!(install_for(999));
        let profile = std::fs::read_to_string(root.path().join("etc/apparmor.d/socialweb-computer-bidder")).unwrap();
        let attachment =
            "/opt/socialweb-computer/bidder/releases/*/socialweb-computer\" flags=(unconfined) {\n  userns,";
        assert!(profile.contains(attachment), "{profile}");
        assert!(!install_for(999), "a repeated installation must not restart the server");
        uninstall(&layout).unwrap();
        assert!(!profile_file(&layout).exists());
    }
}
