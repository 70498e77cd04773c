//! Shares the pulls that a registry allows to the host among the tenants' accounts.
//!
//! Docker Hub counts pulls without a tenant's own credential against the host's address or the operator's login.

use oci::RegistryAuth;
use oci::registry::{Allowance, canonical_host};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A pull is forgotten after this time, whichever window a registry reports.
const MAX_WINDOW: Duration = Duration::from_secs(24 * 3600);
/// The number of pulls that are remembered for one account. Tenants can name registries of their own.
const MAX_PULLS_PER_ACCOUNT: usize = 1024;

/// Returns the account that owns a cluster, or `None` for a cluster of the operator.
pub type AccountOf = fn(&str) -> Option<&str>;

/// Settings for the pulls that use no tenant's credential.
#[derive(Clone, Debug)]
pub struct SharedPulls {
    credentials: BTreeMap<String, RegistryAuth>,
    pub(crate) account_of: AccountOf,
}

impl SharedPulls {
    /// Limits each account to its share of a registry's allowance.
    pub fn new(account_of: AccountOf) -> Self {
        Self { credentials: BTreeMap::new(), account_of }
    }

    /// Downloads public images from a registry or mirror with the operator's credential.
    pub fn credential(mut self, host: String, credential: RegistryAuth) -> Self {
        self.credentials.insert(canonical_host(&host).to_owned(), credential);
        self
    }

    pub(crate) fn login(&self, host: &str) -> Option<&RegistryAuth> {
        self.credentials.get(canonical_host(host))
    }
}

/// The recent pulls of each account, with their hosts and the times at which they stop counting.
#[derive(Debug, Default)]
pub(crate) struct Usage(Mutex<BTreeMap<String, Vec<(String, Instant)>>>);

impl Usage {
    /// Counts a pull, unless the account has already used as many as remain for all accounts.
    pub(crate) fn try_count(&self, account: &str, host: &str, allowance: Allowance) -> bool {
        let (mut accounts, now) = (self.0.lock(), Instant::now());
        accounts.retain(|_, pulls| {
            pulls.retain(|(_, end)| *end > now);
            !pulls.is_empty()
        });
        let pulls = accounts.entry(account.to_owned()).or_default();
        let used = pulls.iter().filter(|(pulled_from, _)| pulled_from == host).count();
        // Without any use, the account gets the registry's own answer.
        let is_within_share = used == 0 || used < allowance.remaining as usize;
        let is_counted = is_within_share && pulls.len() < MAX_PULLS_PER_ACCOUNT;
        if is_counted {
            pulls.push((host.to_owned(), now + allowance.window.min(MAX_WINDOW)));
        }
        is_counted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_and_a_mirror_of_docker_hub_apply_under_each_of_its_names() {
        const NAMES: [&str; 3] = ["docker.io", "index.docker.io", "registry-1.docker.io"];
        for configured in NAMES {
            let shared = SharedPulls::new(|_| None).credential(configured.into(), RegistryAuth::Bearer("t".into()));
            let mirrors = [(configured.to_owned(), vec!["mirror.test".to_owned()])].into();
            let options = oci::ImageOptions { mirrors, ..oci::ImageOptions::default() };
            for name in NAMES {
                assert!(shared.login(name).is_some(), "{configured} for {name}");
                assert_eq!(options.mirrors_of(name), ["mirror.test"], "{configured} for {name}");
            }
            assert!(shared.login("hub.docker.io").is_none() && options.mirrors_of("hub.docker.io").is_empty());
        }
    }
}
