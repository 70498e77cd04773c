//! Keeps the services of one host from sharing a state directory or a bidder's account.

use crate::config;
use crate::error::{Error, Result};
use crate::installation::Installation;
use crate::layout::ServiceLayout;
use crate::service_id::{ServerKind, ServiceId};
use std::path::{Path, PathBuf};

/// Opens the other installations. The gateway and the bidder without a name are exempt from each other, because the
/// state of `bidder run` is inside that of `serve` by default.
fn other_installations(layout: &ServiceLayout) -> Result<Vec<Installation>> {
    let mut installations = Vec::new();
    for other in ServiceLayout::list(&layout.root)? {
        let is_exempt = is_gateway_or_default_bidder(&layout.id) && is_gateway_or_default_bidder(&other.id);
        if other.id != layout.id && !is_exempt {
            installations.extend(other.open()?);
        }
    }
    Ok(installations)
}

fn is_gateway_or_default_bidder(id: &ServiceId) -> bool {
    id.kind() != ServerKind::Requester && id.name().is_none()
}

/// Fails if `directory` contains the state directory of another service, or is inside it. A server would otherwise
/// adopt the other's VMs, and its removal would kill them.
pub(crate) fn check_directory(layout: &ServiceLayout, directory: &Path, fix: &str) -> Result<()> {
    let resolved = resolve_links(directory);
    for other in other_installations(layout)? {
        let state_dir = resolve_links(other.state_dir());
        if resolved.starts_with(&state_dir) || state_dir.starts_with(&resolved) {
            return Err(Error::Refused(format!(
                "{} overlaps the state directory of the {}; {fix}",
                directory.display(),
                other.layout.id
            )));
        }
    }
    Ok(())
}

/// Resolves the symbolic links in the part of `path` that exists.
fn resolve_links(path: &Path) -> PathBuf {
    let resolve = |ancestor: &Path| Some(ancestor.canonicalize().ok()?.join(path.strip_prefix(ancestor).ok()?));
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned())
}

/// Fails if the configuration of a bidder names the account of another. Each would replace the other's offering.
pub(crate) fn check_account(layout: &ServiceLayout, config: &[u8]) -> Result<()> {
    let (ServerKind::Bidder, Some(account)) = (layout.id.kind(), account_in(config)) else { return Ok(()) };
    for other in other_installations(layout)?.iter().filter(|other| other.layout.id.kind() == ServerKind::Bidder) {
        let other_account = account_in(&config::read(&other.layout.config_file())?);
        if other_account.as_ref() == Some(&account) {
            return Err(Error::Refused(format!(
                "the {} already bids as {account}, and an account has only one offering; use another account",
                other.layout.id
            )));
        }
    }
    Ok(())
}

fn account_in(config: &[u8]) -> Option<String> {
    let (_, table) = config::edit::parse(config)?;
    let (_, value) = table.iter().find(|(key, _)| key.get_ref() == "account")?;
    Some(value.get_ref().as_str()?.trim().trim_start_matches('@').to_ascii_lowercase())
}
