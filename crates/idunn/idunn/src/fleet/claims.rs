//! Asks the followed hosts for their claims before a command changes the data of a target that does not run here.

use super::client::Client;
use super::config::{Config, MAX_HOSTS, Peer};
use super::hosts::Hosts;
use crate::system::paths::Paths;
use crate::util::parallel::parallel_map;
use idunn_runtime::{Name, Role, SigningKey};
use std::collections::BTreeSet;

/// Returns the targets that other hosts claimed in their last responses, except for the independent ones.
pub(crate) fn claimed_elsewhere(paths: &Paths, hosts: &Hosts) -> BTreeSet<Name> {
    // An invalid file exempts no target.
    let independent = Config::read_all(paths).unwrap_or_default().independent_targets;
    let responses = hosts.by_name.values().filter_map(|host| host.response.as_ref());
    responses.flat_map(|response| response.status.claims.difference(&independent)).cloned().collect()
}

/// Checks that no other host claims `target`, whose storage or external database it may share. If the caller holds the
/// lock of the write lease, that is this host's claim, so no other host starts the target afterwards.
pub(crate) fn check_unclaimed(paths: &Paths, target: &Name) -> Result<(), String> {
    let mut config = Config::read_all(paths)?;
    if config.independent_targets.contains(target) {
        return Ok(());
    }
    // A host has no key, and therefore no entry, until its daemon has run.
    if let Ok(key) = SigningKey::open(&paths.identity(), Role::Idunn) {
        config.hosts.retain(|_, peer| peer.identity != key.id());
    }
    if config.hosts.is_empty() {
        return Ok(());
    }
    let hosts: Vec<(Name, Peer)> = config.hosts.into_iter().collect();
    parallel_map(&hosts, MAX_HOSTS, |(name, peer)| check_host(name, *peer, target)).into_iter().collect()
}

fn check_host(name: &Name, peer: Peer, target: &Name) -> Result<(), String> {
    let unknown = |cause: &str| {
        format!(
            "cannot confirm that host {name} does not run {target}: {cause}; if that host is switched off for good, \
             remove it from fleet.toml"
        )
    };
    let (summary, _) = Client::new(peer).fetch().map_err(|cause| unknown(&cause))?;
    let status = summary.status.ok_or_else(|| unknown("it reports no status"))?;
    if status.claims.contains(target) {
        return Err(format!(
            "host {name} runs or deploys {target}, which may have only one writer: run this command there, or stop \
             {target} there first"
        ));
    }
    Ok(())
}
