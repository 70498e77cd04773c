//! Publishes the projection: a world-readable file that lists the expected incarnations (releases with their
//! configuration), their activations (process starts) and their write leases.
//!
//! The daemon writes it for each target (service). `idunn status` and Odin, the discovery service, compare it with the
//! signed health reports (presence responses) of the running processes, using each service's public key (trust anchor).
//! A write lease lets one process write the service's data, and its epoch numbers the grants. The admitted instance is
//! the deployed process, and a candidate is its intended replacement.

use super::host::{BoxError, Host, lease_file};
use crate::build::BuiltRelease;
use crate::odin::{self, Context};
use crate::release::incarnation;
use crate::store::{CachedFile, StoreError};
use cultcache::{CommitError, File, Options, Record};
use idunn_promotion::{Projected, State};
use idunn_runtime::{Activation, Bundle, Digest, Expected, Issuer, Lease, TrustAnchor};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;

/// The index of a target's published records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct TargetIndex {
    entries: Vec<IndexEntry>,
}

/// The index entry of one incarnation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct IndexEntry {
    key: String,
    release: Digest,
    instance: Digest,
    activated: bool,
    epoch: Option<u64>,
}

impl Record for TargetIndex {
    const TYPE: &'static str = "idunn.published_projection";
    const SCHEMA: &'static str = "idunn.published_projection.v1";
}

/// Opens the projection and stores the daemon's public key in it. A corrupt file is moved aside, because its content
/// can be republished.
pub(super) fn open(path: &Path, issuer: Issuer) -> Result<CachedFile, StoreError> {
    let file = File::new(path, Options { mode: 0o644, ..Options::default() });
    if path.exists()
        && let Some(recovery) = file.recover()?
    {
        tracing::error!("{} is corrupt; republishing the projection", recovery.set_aside.display());
    }
    let cached = CachedFile::new(file);
    let snapshot = cached.read()?;
    if snapshot.get(Issuer::KEY).ok().flatten() != Some(issuer) {
        let mut change = snapshot.change();
        change.put(Issuer::KEY, &issuer)?;
        cached.commit(change)?;
    }
    Ok(cached)
}

impl Host {
    /// Returns the currently published incarnations of a target.
    pub(super) fn observe_projection(
        &self,
        state: &State,
        releases_in_use: &[Arc<BuiltRelease>],
    ) -> Result<Vec<Projected>, BoxError> {
        let snapshot = self.projection_file.read()?;
        let published: Option<TargetIndex> = snapshot.get(state.target.as_str())?;
        let mut projected = Vec::new();
        for IndexEntry { key, release, instance, activated, epoch } in
            published.into_iter().flat_map(|item| item.entries)
        {
            let built = releases_in_use.iter().find(|built| built.release == release).filter(|_| epoch.is_some());
            let current = built.map(|built| lease_file(built).current()).transpose()?.flatten();
            // A lost lease record is reissued with the same epoch, so compare the whole record.
            let is_stale = current.is_some_and(|lease| {
                Some(lease.epoch) == epoch && snapshot.get::<Lease>(&key).ok().flatten().as_ref() != Some(&lease)
            });
            let context = snapshot.get::<Context>(&key).ok().flatten();
            let is_stale = is_stale || context.is_none_or(|context| context.admitted != admitted_instance(state));
            // No lease has epoch 0, so reporting it forces a republish.
            projected.push(Projected { release, instance, activated, epoch: if is_stale { Some(0) } else { epoch } });
        }
        Ok(projected)
    }

    /// Replaces a target's published incarnations with `desired`.
    pub(super) fn publish(&self, state: &State, desired: &[Projected]) -> Result<(), BoxError> {
        let target = &state.target;
        let mut records = Vec::new();
        for projected in desired {
            records.push(self.records_of(state, *projected)?);
        }
        loop {
            let snapshot = self.projection_file.read()?;
            let mut change = snapshot.change();
            let old_index: Option<TargetIndex> = snapshot.get(target.as_str())?;
            for IndexEntry { key, .. } in old_index.iter().flat_map(|old_index| &old_index.entries) {
                change.remove::<Expected>(key)?;
                change.remove::<Activation>(key)?;
                change.remove::<Lease>(key)?;
                change.remove::<Context>(key)?;
            }
            // An earlier format keyed records by target name. Remove those that are readable.
            let legacy_key = target.as_str();
            let _ = (
                change.remove::<Expected>(legacy_key),
                change.remove::<Activation>(legacy_key),
                change.remove::<Lease>(legacy_key),
            );
            for IncarnationRecords { index_entry, expected, activation, lease, anchor, context } in &records {
                change.put(&index_entry.key, expected)?;
                change.put(&index_entry.key, context)?;
                if let Some(activation) = activation {
                    change.put(&index_entry.key, activation)?;
                }
                if let Some(lease) = lease {
                    change.put(&index_entry.key, lease)?;
                }
                change.put(&anchor.id, anchor)?;
            }
            let entries = records.iter().map(|entry| entry.index_entry.clone()).collect();
            change.put(target.as_str(), &TargetIndex { entries })?;
            match self.projection_file.commit(change) {
                Err(CommitError::Conflict(_)) => {}
                result => return Ok(result?),
            }
        }
    }

    /// Collects the records to publish for one incarnation. They come from the process's identity files (`Bundle`), or
    /// are derived from the release if the process has not been started yet.
    fn records_of(&self, state: &State, projected: Projected) -> Result<IncarnationRecords, BoxError> {
        let Projected { release, instance, activated, epoch } = projected;
        let built = self.release_store.get(&state.target, &release)?;
        let anchor = read_trust_anchor(built.plan.binding().trust_anchor().as_path())?;
        let (expected, activation) = match Bundle::read(&self.options.paths.instance(&state.target, &instance)) {
            Ok(Bundle { expected, activation }) => (expected, Some(activation)),
            Err(_) if !activated => {
                let members = state.transactions().filter_map(idunn_promotion::Transaction::membership);
                let member = members.into_iter().find(|member| member.instance == instance);
                let slot = member.ok_or("the candidate has no address yet")?.slot;
                (incarnation::expected(&built, slot, anchor.signer), None)
            }
            Err(error) => return Err(error.into()),
        };
        let lease = match epoch {
            Some(epoch) => {
                let granted =
                    lease_file(&built).current()?.filter(|lease| (lease.epoch, lease.instance) == (epoch, instance));
                Some(granted.ok_or("the write lease is not granted yet")?)
            }
            None => None,
        };
        let index_entry = IndexEntry { key: expected.key(), release, instance, activated, epoch };
        let context = Context {
            admitted: admitted_instance(state),
            external: odin::external_providers(&built.plan).into_iter().collect(),
        };
        Ok(IncarnationRecords {
            context,
            index_entry,
            expected,
            activation: activation.filter(|_| activated),
            lease,
            anchor,
        })
    }
}

fn admitted_instance(state: &State) -> Option<Digest> {
    state.serving().map(|admitted| admitted.member.instance)
}

struct IncarnationRecords {
    context: Context,
    index_entry: IndexEntry,
    expected: Expected,
    activation: Option<Activation>,
    lease: Option<Lease>,
    anchor: TrustAnchor,
}

/// Reads the trust anchor, whose key must sign the service's presence responses.
pub(super) fn read_trust_anchor(path: &Path) -> Result<TrustAnchor, BoxError> {
    let snapshot = File::new(path, Options::default()).read()?;
    let mut anchors = snapshot.list::<TrustAnchor>().records.into_values();
    match (anchors.next(), anchors.next()) {
        (Some(anchor), None) => Ok(anchor),
        _ => Err(format!("{} has no trust anchor: `idunn-provision target` creates it", path.display()).into()),
    }
}

#[cfg(test)]
mod tests {

    use super::{Digest, IndexEntry, TargetIndex};

    #[test]
    fn contexts_match_the_golden_file() {
        crate::store::golden::check(&[super::Context { admitted: Some(Digest::of("instance")), external: Vec::new() }]);
    }

    #[test]
    fn projections_match_the_golden_file() {
        let entry = |epoch: Option<u64>| IndexEntry {
            key: "ledger".to_owned(),
            release: Digest::of("release"),
            instance: Digest::of("instance"),
            activated: epoch.is_some(),
            epoch,
        };
        crate::store::golden::check(&[TargetIndex { entries: vec![entry(None), entry(Some(3))] }]);
    }
}
