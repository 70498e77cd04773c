//! Publishes the service discovery registry: a world-readable file that lists the processes (instances) that should be
//! running for each service (target). Schema names and messages call it the projection.
//!
//! An entry has the instance's spec, its certificate once it has started, and its write lease if it may write the
//! service's data. `idunn status` and Odin, the discovery service, compare these records with the signed health reports
//! of the running processes.

use super::shared::{BoxError, Daemon, lease_file};
use crate::build::BuiltRelease;
use crate::odin::{self, InstanceContext};
use crate::provision::read_trust_anchor;
use crate::release::instance;
use crate::store::{CachedFile, StoreError};
use cultcache::{CommitError, File, Options, Record};
use idunn_promotion::{RegistryEntry, TargetState};
use idunn_runtime::cultlib::PublishedAnchor;
use idunn_runtime::{Digest, IdentityBundle, InstanceCertificate, Issuer, Lease, ProcessSpec, TrustAnchor};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;

/// The index of a target's published records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct TargetIndex {
    entries: Vec<IndexEntry>,
}

/// The index entry of one instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct IndexEntry {
    key: String,
    release: Digest,
    instance: Digest,
    has_started: bool,
    /// The sequence number of the instance's write lease, if it holds one.
    epoch: Option<u64>,
}

// The names under which `cultcache`, the record file library, stores this type.
impl Record for TargetIndex {
    const TYPE: &'static str = "idunn.published_projection";
    const SCHEMA: &'static str = "idunn.published_projection.v1";
}

/// Opens the registry and stores the daemon's public key in it. A corrupt file is moved aside, because its content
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

impl Daemon {
    /// Returns the currently published instances of a target.
    pub(super) fn observe_registry(
        &self,
        state: &TargetState,
        releases_in_use: &[Arc<BuiltRelease>],
    ) -> Result<Vec<RegistryEntry>, BoxError> {
        let snapshot = self.registry_file.read()?;
        let published: Option<TargetIndex> = snapshot.get(state.target.as_str())?;
        let mut entries = Vec::new();
        for IndexEntry { key, release, instance, has_started, epoch } in
            published.into_iter().flat_map(|item| item.entries)
        {
            let lease_on_disk = match releases_in_use.iter().find(|built| built.release == release) {
                Some(built) if epoch.is_some() => lease_file(built).current()?,
                _ => None,
            };
            // A lost lease record is reissued with the same epoch, so compare the whole record.
            let lease_is_stale = lease_on_disk.is_some_and(|lease| {
                Some(lease.epoch) == epoch && snapshot.get::<Lease>(&key).ok().flatten().as_ref() != Some(&lease)
            });
            let context = snapshot.get::<InstanceContext>(&key).ok().flatten();
            let is_stale =
                lease_is_stale || context.is_none_or(|context| context.current_instance != current_instance(state));
            // No lease has epoch 0, so reporting it forces a republish.
            entries.push(RegistryEntry {
                release,
                instance,
                has_started,
                epoch: if is_stale { Some(0) } else { epoch },
            });
        }
        Ok(entries)
    }

    /// Replaces a target's published instances with `desired`.
    pub(super) fn publish(&self, state: &TargetState, desired: &[RegistryEntry]) -> Result<(), BoxError> {
        let target = &state.target;
        let mut records = Vec::new();
        for entry in desired {
            records.push(self.records_of(state, *entry)?);
        }
        loop {
            let snapshot = self.registry_file.read()?;
            let mut change = snapshot.change();
            let old_index: Option<TargetIndex> = snapshot.get(target.as_str())?;
            for IndexEntry { key, .. } in old_index.iter().flat_map(|old_index| &old_index.entries) {
                change.remove::<ProcessSpec>(key)?;
                change.remove::<InstanceCertificate>(key)?;
                change.remove::<Lease>(key)?;
                change.remove::<InstanceContext>(key)?;
            }
            // An earlier format keyed records by target name. Remove those that are readable.
            let legacy_key = target.as_str();
            let _ = (
                change.remove::<ProcessSpec>(legacy_key),
                change.remove::<InstanceCertificate>(legacy_key),
                change.remove::<Lease>(legacy_key),
            );
            for InstanceRecords { index_entry, spec, certificate, lease, anchor, context } in &records {
                change.put(&index_entry.key, spec)?;
                change.put(&index_entry.key, context)?;
                if let Some(certificate) = certificate {
                    change.put(&index_entry.key, certificate)?;
                }
                if let Some(lease) = lease {
                    change.put(&index_entry.key, lease)?;
                }
                if spec.is_for_cultlib() {
                    change.put(&anchor.id, &PublishedAnchor::from(anchor.clone()))?;
                } else {
                    change.put(&anchor.id, anchor)?;
                }
            }
            let entries = records.iter().map(|entry| entry.index_entry.clone()).collect();
            change.put(target.as_str(), &TargetIndex { entries })?;
            match self.registry_file.commit(change) {
                Err(CommitError::Conflict(_)) => {}
                result => return Ok(result?),
            }
        }
    }

    /// Collects the records to publish for one instance. They come from the process's identity files
    /// (`IdentityBundle`), or are derived from the release if the process has not been started yet.
    fn records_of(&self, state: &TargetState, entry: RegistryEntry) -> Result<InstanceRecords, BoxError> {
        let RegistryEntry { release, instance, has_started, epoch } = entry;
        let built = self.release_store.get(&state.target, &release)?;
        let anchor = read_trust_anchor(built.plan.binding())?;
        let (spec, certificate) = match IdentityBundle::read(&self.options.paths.instance(&state.target, &instance)) {
            Ok(IdentityBundle { spec, certificate }) => (spec, Some(certificate)),
            Err(_) if !has_started => {
                // Find the port that the unfinished deployment or restart has assigned to its new process.
                let candidates = state.transactions().filter_map(idunn_promotion::Transaction::candidate_backend);
                let backend = candidates.into_iter().find(|backend| backend.instance == instance);
                let port_index = backend.ok_or("the candidate has no address yet")?.port_index;
                let mut spec = instance::process_spec(&built, port_index, anchor.signer);
                if instance::cultlib::is_used_by(&built.plan) {
                    spec = instance::cultlib::adapt_spec(spec, &built.plan)?;
                }
                (spec, None)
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
        let index_entry = IndexEntry { key: spec.key(), release, instance, has_started, epoch };
        let context = InstanceContext {
            current_instance: current_instance(state),
            external: odin::external_providers(&built.plan).into_iter().collect(),
        };
        Ok(InstanceRecords {
            context,
            index_entry,
            spec,
            certificate: certificate.filter(|_| has_started),
            lease,
            anchor,
        })
    }
}

fn current_instance(state: &TargetState) -> Option<Digest> {
    state.serving().map(|current| current.backend.instance)
}

struct InstanceRecords {
    context: InstanceContext,
    index_entry: IndexEntry,
    spec: ProcessSpec,
    certificate: Option<InstanceCertificate>,
    lease: Option<Lease>,
    anchor: TrustAnchor,
}

#[cfg(test)]
mod tests {

    use super::{Digest, IndexEntry, TargetIndex};

    #[test]
    fn contexts_match_the_golden_file() {
        crate::store::golden::check(&[super::InstanceContext {
            current_instance: Some(Digest::of("instance")),
            external: Vec::new(),
        }]);
    }

    #[test]
    fn registry_indexes_match_the_golden_file() {
        let entry = |epoch: Option<u64>| IndexEntry {
            key: "ledger".to_owned(),
            release: Digest::of("release"),
            instance: Digest::of("instance"),
            has_started: epoch.is_some(),
            epoch,
        };
        crate::store::golden::check(&[TargetIndex { entries: vec![entry(None), entry(Some(3))] }]);
    }
}
