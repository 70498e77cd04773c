//! Selects accounts that are spread evenly over the replicas and their shards.
//!
//! The shard of an account is random. Thousands of accounts would balance the replicas, but a hundred do not.

use super::deployment::{Deployment, REPLICAS};
use anyhow::Result;
use api::account::workspace_name;
use e2e::gateway::{Credential, string};
use e2e::market::Account;
use replicas::Shard;
use std::collections::BTreeMap;

/// An account that has signed in.
pub(super) struct Tenant {
    pub(super) account: Account,
    pub(super) session: Credential,
    /// The index of its replica.
    pub(super) owner: usize,
}

pub(super) struct Accounts<'a> {
    deployment: &'a Deployment,
    max_per_shard: usize,
    count_by_shard: BTreeMap<Shard, usize>,
    unused_by_replica: [Vec<Tenant>; REPLICAS],
}

impl<'a> Accounts<'a> {
    /// The caller takes at most `per_replica` accounts of each replica.
    pub(super) fn new(deployment: &'a Deployment, per_replica: usize) -> Self {
        let max_per_shard = per_replica / (usize::from(Shard::COUNT) / REPLICAS) + 1;
        Self { deployment, max_per_shard, count_by_shard: BTreeMap::new(), unused_by_replica: Default::default() }
    }

    pub(super) fn next_of(&mut self, replica: usize) -> Result<Tenant> {
        loop {
            if let Some(tenant) = self.unused_by_replica[replica].pop() {
                return Ok(tenant);
            }
            self.sign_in()?;
        }
    }

    fn sign_in(&mut self) -> Result<()> {
        let number: usize = self.count_by_shard.values().sum();
        let account = self.deployment.network.account(&format!("tenant{number}.test"))?;
        let gateway = self.deployment.gateway();
        let session = gateway.sign_in(&account.handle)?;
        let workspace =
            gateway.env.root_kubectl().get(&format!("workspace/{}", workspace_name(account.did.as_str())))?;
        let shard = Shard::of(&string(&workspace["spec"]["cluster"])?);
        let count = self.count_by_shard.entry(shard).or_default();
        *count += 1;
        if *count <= self.max_per_shard {
            let owner = self.deployment.initial_owner(shard)?;
            self.unused_by_replica[owner].push(Tenant { account, session, owner });
        }
        Ok(())
    }
}
