//! Disk retention: keeps releases in use, a few recent ones, and the source tree of the current build.

use super::reconcile::first_runnable;
use super::view::View;
use super::{Effect, Phase, Step};

/// Number of releases retained when no plan specifies it.
const DEFAULT_RETAINED_RELEASES: u8 = 2;

/// Removes unused source trees and releases.
pub(super) fn next(view: &View<'_>) -> Option<Step> {
    workspaces(view).or_else(|| releases(view))
}

fn workspaces(view: &View<'_>) -> Option<Step> {
    let building = view.state.deployment.as_ref().filter(|tx| tx.phase == Phase::Sealing).map(|tx| &tx.id);
    let unused = view.fresh(&view.observed.workspaces)?.iter().filter(|id| Some(*id) != building);
    first_runnable(view, unused.cloned().map(Effect::RemoveWorkspace))
}

fn releases(view: &View<'_>) -> Option<Step> {
    let state = view.state;
    let used = || {
        let site = state.site.into_iter().flat_map(|site| [Some(site.shown), site.before]).flatten();
        let transactions = state.transactions().filter_map(|tx| tx.sealed);
        transactions.chain(state.admitted.map(|admitted| admitted.sealed)).chain(site)
    };
    let retain = used().map(|sealed| sealed.terms.retain).max().unwrap_or(DEFAULT_RETAINED_RELEASES);
    let old = view.fresh(&view.observed.releases)?.iter().skip(usize::from(retain));
    let old = old.filter(|release| !used().any(|sealed| sealed.release == **release));
    first_runnable(view, old.copied().map(Effect::Prune))
}
