//! `idunn up profile:NAME`: starts those targets of a profile that are not there yet, providers first.

use super::arguments::Up;
use super::follow::{self, Interruption};
use super::orders::{asked_by, submit};
use super::{CommandError, Records, Result, say};
use crate::admission::admit_commit;
use crate::command::{Bounds, Cancel};
use crate::incarnation;
use crate::odin::{Member, Start, client, order};
use crate::plan::Plan;
use crate::source::Sources;
use crate::together::each;
use idunn_promotion::{Kind, State};
use idunn_runtime::Name;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Sources that are fetched at once.
const FETCHES: usize = 8;

/// Starts what is missing of these targets, and follows it to its end.
pub(super) fn up(records: &Records, interruption: &Interruption, targets: &[Name], up: &Up) -> Result<u8> {
    let states = records.control.targets()?.records;
    let there = admitted_members(records, &states);
    let is_there = |target: &&Name| {
        states.get(target.as_str()).is_some_and(|state| state.serving().is_some() || state.site.is_some())
    };
    let (old, new): (Vec<&Name>, Vec<&Name>) = targets.iter().partition(is_there);
    // What is wrong with one recipe refuses the whole, before anything begins.
    let order = order(&recipes(records, &new)?.into_iter().collect::<Result<Vec<_>>>()?, &there)?;
    old.iter().try_for_each(|target| say(&format!("{target} is admitted already, and stays as it is\n")))?;
    for (spare, other) in &order.spare {
        say(&format!("{spare} is not started: {other} provides the same, and is shared\n"))?;
    }
    let (begin, limit) = (Instant::now(), Duration::from_secs(up.timeout_seconds));
    let (mut admitted, mut ended) = (BTreeSet::new(), Vec::new());
    for (number, round) in order.rounds.iter().enumerate() {
        let (mut begun, mut ids) = (Vec::new(), Vec::new());
        for start in round {
            // Without anybody who waits here, the daemon holds each until its providers are ready.
            if let Some(why) = start.is_held(&admitted).filter(|_| !up.no_wait) {
                say(&format!("{} is not started: {why}; the same command starts it then\n", start.target))?;
                ended.push(Some(false));
                continue;
            }
            let under_way = states.get(start.target.as_str()).and_then(under_way);
            let by = asked_by(up.requested_by.as_deref());
            ids.push(under_way.map_or_else(|| submit(records, &start.target, Kind::Deploy, &by), Ok)?);
            begun.push(start.target.clone());
        }
        if up.no_wait {
            ids.iter().try_for_each(|id| say(&format!("{id}\n")))?;
            continue;
        }
        let later = order.rounds[number + 1..].iter().flatten().map(|start| start.target.clone());
        interruption.leaves(&ids, later.collect());
        let results = follow::follow(records, &ids, begin, limit)?;
        admitted.extend(begun.into_iter().zip(&results).filter(|(_, ended)| **ended == Some(true)).map(|(one, _)| one));
        ended.extend(results);
    }
    Ok(follow::code(&ended))
}

fn admitted_members(records: &Records, states: &BTreeMap<String, State>) -> Vec<Member> {
    let mut there = Vec::new();
    for state in states.values() {
        // A release that cannot be read concerns its target alone; it only provides nothing here.
        let release = state.serving().map(|admitted| admitted.sealed.release);
        let built = release.and_then(|release| records.built.get(&state.target, &release).ok());
        there.extend(built.map(|built| member(&built.plan)));
    }
    there
}

/// The host's managed Odin, if it was never admitted. One that an operator took down stays down.
pub(super) fn missing_odin(records: &Records) -> Result<Option<Name>> {
    let Some(odin) = client::configured(&records.paths).map_err(CommandError::Other)? else { return Ok(None) };
    Ok(records
        .control
        .target(&odin)?
        .is_none_or(|state| state.admitted.is_none() && state.down.is_none())
        .then_some(odin))
}

/// The bound services that `target` needs and that were never admitted. One that an operator took down stays down.
pub(super) fn missing_providers(records: &Records, target: &Name) -> Result<Vec<Name>> {
    let (states, bindings) = (records.control.targets()?.records, records.bindings.all()?.bindings);
    let is_new = |name: &&Name| {
        *name != target
            && states
                .get(name.as_str())
                .is_none_or(|state| state.admitted.is_none() && state.site.is_none() && state.down.is_none())
    };
    let new: Vec<&Name> = bindings.iter().map(|binding| &binding.target).filter(is_new).collect();
    if new.is_empty() {
        return Ok(Vec::new());
    }
    // A recipe that cannot be read is reported by its own deployment.
    let own = recipes(records, &[target])?.into_iter().flatten().find(|own| !own.dependencies.is_empty());
    let Some(own) = own else { return Ok(Vec::new()) };
    let candidates: Vec<Member> = recipes(records, &new)?.into_iter().flatten().collect();
    Ok(own.missing_providers(&admitted_members(records, &states), &candidates))
}

/// What each of these targets would provide and need, by the source that would be deployed now.
fn recipes(records: &Records, targets: &[&Name]) -> Result<Vec<Result<Member>>> {
    records.paths.make()?;
    let (bindings, sources) = (records.bindings.all()?, Sources::open(&records.paths.mirrors())?);
    let fetched = each(targets, FETCHES, |target| -> Result<Member> {
        let binding = bindings.of(target)?;
        let limit = Duration::from_secs(binding.repository.timeout_seconds.into());
        let (facts, recipe) = sources.select(target, &binding.repository, &Bounds::new(limit, Cancel::default()))?;
        Ok(member(&admit_commit(&facts.revision, &recipe, binding)?))
    });
    Ok(fetched)
}

fn member(plan: &Plan) -> Member {
    Member {
        target: plan.target().clone(),
        capabilities: incarnation::capabilities(plan),
        dependencies: incarnation::dependencies(plan),
    }
}

/// The deployment that somebody has ordered already, if nothing else was ordered after it.
fn under_way(state: &State) -> Option<Name> {
    let begun = state.deployment.iter().filter(|tx| tx.phase.is_forward()).map(|tx| (tx.kind, &tx.id));
    let (kind, id) = begun.chain(state.queue.iter().map(|waiting| (waiting.kind, &waiting.id))).last()?;
    matches!(kind, Kind::Deploy | Kind::Redeploy).then(|| id.clone())
}

impl Start {
    /// What it cannot be started without, when only these of the profile are admitted by now.
    fn is_held(&self, admitted: &BTreeSet<Name>) -> Option<String> {
        let (capability, providers) =
            self.needs.iter().find(|(_, providers)| !providers.iter().any(|one| admitted.contains(one)))?;
        let providers: Vec<&str> = providers.iter().map(Name::as_str).collect();
        Some(format!("it needs {capability} of {}, which is not admitted", providers.join(" or ")))
    }
}

#[cfg(test)]
mod tests {
    //! What counts as a deployment that is under way.
    #![allow(clippy::unwrap_used)]

    use super::*;
    use idunn_promotion::{Observed, Request, Step, next};

    #[test]
    fn only_a_deployment_that_was_ordered_last_is_one() {
        let at = crate::service::now().unwrap();
        let name = |text: &str| text.parse::<Name>().unwrap();
        for (orders, expected) in [
            (&[Kind::Deploy][..], Some("order-0")),
            (&[Kind::Remove], None),
            (&[Kind::Remove, Kind::Redeploy], Some("order-1")),
            (&[Kind::Deploy, Kind::Down], None),
        ] {
            let mut state = State::new(name("ledger"), at);
            for (number, kind) in orders.iter().enumerate() {
                let request = Request { id: name(&format!("order-{number}")), kind: *kind, by: String::new(), at };
                state = state.submit(request, 2).unwrap();
            }
            assert_eq!(under_way(&state), expected.map(name), "{orders:?} wait");
            let Step::Write(begun) = next(&state, &Observed::default(), at) else { panic!("nothing begins") };
            assert_eq!(under_way(&begun), expected.map(name), "the first of {orders:?} has begun");
        }
    }
}
