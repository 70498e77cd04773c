//! What Odin and whoever else may know: who is expected, who was started, and who may write.

use super::host::{Cause, Host, lease};
use crate::build::Built;
use crate::incarnation;
use crate::odin::{self, Context};
use crate::store::{Kept, StoreError};
use cultcache::{CommitError, File, Options, Record};
use idunn_promotion::{Projected, State};
use idunn_runtime::{Activation, Bundle, Digest, Expected, Issuer, Lease, TrustAnchor};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;

/// What was published of a target last, and under which keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Published {
    shown: Vec<Shown>,
}

/// One incarnation of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Shown {
    key: String,
    release: Digest,
    instance: Digest,
    activated: bool,
    epoch: Option<u64>,
}

impl Record for Published {
    const TYPE: &'static str = "idunn.published_projection";
    const SCHEMA: &'static str = "idunn.published_projection.v1";
}

/// The file, which everybody may read, with the key that everything in it is checked by. One that cannot be understood is
/// set aside, since all of it is published again.
pub(super) fn open(path: &Path, issuer: Issuer) -> Result<Kept, StoreError> {
    let file = File::new(path, Options { mode: 0o644, ..Options::default() });
    if path.exists()
        && let Some(recovery) = file.recover()?
    {
        tracing::error!("{} could not be understood; it is published anew", recovery.set_aside.display());
    }
    let kept = Kept::new(file);
    let snapshot = kept.read()?;
    if snapshot.get(Issuer::KEY).ok().flatten() != Some(issuer) {
        let mut change = snapshot.change();
        change.put(Issuer::KEY, &issuer)?;
        kept.commit(change)?;
    }
    Ok(kept)
}

impl Host {
    /// What is published of a target.
    pub(super) fn projected(&self, state: &State, named: &[Arc<Built>]) -> Result<Vec<Projected>, Cause> {
        let all = self.topology.read()?;
        let published: Option<Published> = all.get(state.target.as_str())?;
        let mut projected = Vec::new();
        for Shown { key, release, instance, activated, epoch } in published.into_iter().flat_map(|one| one.shown) {
            let built = named.iter().find(|built| built.release == release).filter(|_| epoch.is_some());
            let current = built.map(|built| lease(built).current()).transpose()?.flatten();
            // One whose record was lost is granted again under its old number, and the service proves the new one.
            let is_old = current.is_some_and(|lease| {
                Some(lease.epoch) == epoch && all.get::<Lease>(&key).ok().flatten().as_ref() != Some(&lease)
            });
            let context = all.get::<Context>(&key).ok().flatten();
            let is_old = is_old || context.is_none_or(|context| context.admitted != admitted(state));
            // No lease has the number 0, so this is published anew.
            projected.push(Projected { release, instance, activated, epoch: if is_old { Some(0) } else { epoch } });
        }
        Ok(projected)
    }

    /// Publishes this of a target, and nothing else.
    pub(super) fn publish(&self, state: &State, wanted: &[Projected]) -> Result<(), Cause> {
        let target = &state.target;
        let mut entries = Vec::new();
        for projected in wanted {
            entries.push(self.entry(state, *projected)?);
        }
        loop {
            let snapshot = self.topology.read()?;
            let mut change = snapshot.change();
            let before: Option<Published> = snapshot.get(target.as_str())?;
            for Shown { key, .. } in before.iter().flat_map(|before| &before.shown) {
                change.remove::<Expected>(key)?;
                change.remove::<Activation>(key)?;
                change.remove::<Lease>(key)?;
                change.remove::<Context>(key)?;
            }
            // Under its bare name a target had one incarnation, in an earlier form of this file. What cannot be read stays.
            let bare = target.as_str();
            let _ = (change.remove::<Expected>(bare), change.remove::<Activation>(bare), change.remove::<Lease>(bare));
            for Entry { shown, expected, activation, lease, anchor, context } in &entries {
                change.put(&shown.key, expected)?;
                change.put(&shown.key, context)?;
                if let Some(activation) = activation {
                    change.put(&shown.key, activation)?;
                }
                if let Some(lease) = lease {
                    change.put(&shown.key, lease)?;
                }
                change.put(&anchor.id, anchor)?;
            }
            let shown = entries.iter().map(|entry| entry.shown.clone()).collect();
            change.put(target.as_str(), &Published { shown })?;
            match self.topology.commit(change) {
                Err(CommitError::Conflict(_)) => {}
                result => return Ok(result?),
            }
        }
    }

    fn entry(&self, state: &State, projected: Projected) -> Result<Entry, Cause> {
        let Projected { release, instance, activated, epoch } = projected;
        let built = self.built.get(&state.target, &release)?;
        let anchor = anchor(built.plan.binding().trust_anchor().as_path())?;
        let (expected, activation) = match Bundle::read(&self.options.paths.instance(&state.target, &instance)) {
            Ok(Bundle { expected, activation }) => (expected, Some(activation)),
            Err(_) if !activated => {
                let places = state.transactions().filter_map(idunn_promotion::Transaction::membership);
                let place = places.into_iter().find(|member| member.instance == instance);
                let slot = place.ok_or("the candidate has no address yet")?.slot;
                (incarnation::expected(&built, slot, anchor.signer), None)
            }
            Err(error) => return Err(error.into()),
        };
        let lease = match epoch {
            Some(epoch) => {
                let granted =
                    lease(&built).current()?.filter(|lease| (lease.epoch, lease.instance) == (epoch, instance));
                Some(granted.ok_or("the write lease is not granted yet")?)
            }
            None => None,
        };
        let shown = Shown { key: expected.key(), release, instance, activated, epoch };
        let context = Context { admitted: admitted(state), external: odin::outside(&built.plan).into_iter().collect() };
        Ok(Entry { context, shown, expected, activation: activation.filter(|_| activated), lease, anchor })
    }
}

fn admitted(state: &State) -> Option<Digest> {
    state.serving().map(|admitted| admitted.member.instance)
}

struct Entry {
    context: Context,
    shown: Shown,
    expected: Expected,
    activation: Option<Activation>,
    lease: Option<Lease>,
    anchor: TrustAnchor,
}

/// Whose signature a service's answers must have, as the operator bound it.
pub(super) fn anchor(path: &Path) -> Result<TrustAnchor, Cause> {
    let snapshot = File::new(path, Options::default()).read()?;
    let mut anchors = snapshot.list::<TrustAnchor>().records.into_values();
    match (anchors.next(), anchors.next()) {
        (Some(anchor), None) => Ok(anchor),
        _ => Err(format!("{} has no trust anchor: `idunn-provision target` makes it", path.display()).into()),
    }
}

#[cfg(test)]
mod tests {
    //! What others read of all incarnations.

    use super::{Digest, Published, Shown};

    #[test]
    fn contexts_have_the_committed_form() {
        crate::golden::check(&[super::Context { admitted: Some(Digest::of("instance")), external: Vec::new() }]);
    }

    #[test]
    fn projections_have_the_committed_form() {
        let shown = |epoch: Option<u64>| Shown {
            key: "ledger".to_owned(),
            release: Digest::of("release"),
            instance: Digest::of("instance"),
            activated: epoch.is_some(),
            epoch,
        };
        crate::golden::check(&[Published { shown: vec![shown(None), shown(Some(3))] }]);
    }
}
