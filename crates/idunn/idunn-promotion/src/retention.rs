//! What is kept on disk: releases in use and a few more, and the source trees of what is being built.

use super::standing::first_that_may_be_tried;
use super::view::View;
use super::{Effect, Phase, Step};

/// How many releases are kept where no plan says it.
const RETAIN: u8 = 2;

/// Removes releases and source trees that nothing needs any more.
pub(super) fn next(view: &View<'_>) -> Option<Step> {
    workspaces(view).or_else(|| releases(view))
}

fn workspaces(view: &View<'_>) -> Option<Step> {
    let building = view.state.deployment.as_ref().filter(|tx| tx.phase == Phase::Sealing).map(|tx| &tx.id);
    let left = view.fresh(&view.observed.workspaces)?.iter().filter(|id| Some(*id) != building);
    first_that_may_be_tried(view, left.cloned().map(Effect::RemoveWorkspace))
}

fn releases(view: &View<'_>) -> Option<Step> {
    let state = view.state;
    let used = || {
        let site = state.site.into_iter().flat_map(|site| [Some(site.shown), site.before]).flatten();
        let transactions = state.transactions().filter_map(|tx| tx.sealed);
        transactions.chain(state.admitted.map(|admitted| admitted.sealed)).chain(site)
    };
    let retain = used().map(|sealed| sealed.terms.retain).max().unwrap_or(RETAIN);
    let old = view.fresh(&view.observed.releases)?.iter().skip(usize::from(retain));
    let old = old.filter(|release| !used().any(|sealed| sealed.release == **release));
    first_that_may_be_tried(view, old.copied().map(Effect::Prune))
}
