//! The part of the deployment state machine that frees disk space. It reads a `View` (a service's stored state and
//! observations of the host) and returns a step that removes one unused workspace or old release.
//!
//! A workspace is the source tree of one build, which is needed only in a deployment's `Preparing` phase. A release is
//! in use if a deployment is rolling it out, the service runs it, or it is a static site's current or previous release.

use super::reconcile::first_runnable;
use super::view::View;
use super::{Effect, Phase, Step};

/// The number of releases to retain if no release is in use to supply the setting.
const DEFAULT_RETAINED_RELEASES: u8 = 2;

/// Removes unused source trees and releases.
pub(super) fn prune(view: &View<'_>) -> Option<Step> {
    remove_unused_workspaces(view).or_else(|| prune_old_releases(view))
}

fn remove_unused_workspaces(view: &View<'_>) -> Option<Step> {
    let building = view.state.deployment.as_ref().filter(|tx| tx.phase == Phase::Preparing).map(|tx| &tx.id);
    let unused = view.if_fresh(&view.observed.workspaces)?.iter().filter(|id| Some(*id) != building);
    first_runnable(view, unused.cloned().map(Effect::RemoveWorkspace))
}

/// Removes an unused release beyond the retention count. The observed list has the releases to retain first.
fn prune_old_releases(view: &View<'_>) -> Option<Step> {
    let state = view.state;
    let releases_in_use = || {
        // A static site needs its current release and the previous one, for rollback.
        let site = state.site.into_iter().flat_map(|site| [Some(site.current), site.previous]).flatten();
        let transactions = state.transactions().filter_map(|tx| tx.release);
        transactions.chain(state.current.map(|current| current.release)).chain(site)
    };
    let retained_count = releases_in_use()
        .map(|release_spec| release_spec.policy.retained_releases)
        .max()
        .unwrap_or(DEFAULT_RETAINED_RELEASES);
    let prunable = view.if_fresh(&view.observed.releases)?.iter().skip(usize::from(retained_count));
    let prunable = prunable.filter(|release| !releases_in_use().any(|release_spec| release_spec.id == **release));
    first_runnable(view, prunable.copied().map(Effect::Prune))
}
