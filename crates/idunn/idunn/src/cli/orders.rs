//! Orders: each is one change of a target's state, which the daemon notices.

use super::arguments::{Change, Expire, Order, Up};
use super::follow::{self, Interruption};
use super::{CommandError, Records, Result, name, profile, say};
use crate::accounts;
use crate::incarnation::{command_for, target_of};
use crate::service::now;
use idunn_promotion::{Kind, Phase, Refused, Request, State, Writes};
use idunn_runtime::Name;
use std::time::{Duration, Instant};

/// Orders that may wait for one target.
const MOST_WAITING: usize = 8;

const PROFILE: &str = "profile:";

pub(super) fn up(records: &Records, up: &Up) -> Result<u8> {
    let interruption = Interruption::catch()?;
    let targets = select(records, &up.selector)?;
    let is_profile = up.selector.starts_with(PROFILE);
    if is_profile && up.again {
        let why = "a profile only brings what is not there yet: `--again` is for one target";
        return Err(CommandError::Other(why.to_owned()));
    }
    let started = Instant::now();
    if !up.no_wait
        && let Some(odin) = profile::missing_odin(records)?.filter(|odin| odin.as_str() != up.selector)
    {
        say(&format!("deploying {odin} first, because it confirms this host's deployments\n"))?;
        let code = profile::up(records, &interruption, &[odin], up)?;
        if code != 0 {
            say(&format!("{} was not ordered, because Odin is not admitted\n", up.selector))?;
            return Ok(code);
        }
    }
    if is_profile {
        return profile::up(records, &interruption, &targets, up);
    }
    let providers = if up.no_wait { Vec::new() } else { profile::missing_providers(records, &targets[0])? };
    if !providers.is_empty() {
        let names: Vec<&str> = providers.iter().map(Name::as_str).collect();
        say(&format!("deploying the providers of {} first: {}\n", up.selector, names.join(", ")))?;
        let code = profile::up(records, &interruption, &providers, up)?;
        if code != 0 {
            say(&format!("{} was not ordered, because its providers are not admitted\n", up.selector))?;
            return Ok(code);
        }
    }
    let by = asked_by(up.requested_by.as_deref());
    let kind = if up.again { Kind::Redeploy } else { Kind::Deploy };
    let submitted: Vec<Name> =
        targets.iter().map(|target| submit(records, target, kind, &by)).collect::<Result<_>>()?;
    wait(records, &interruption, &submitted, up.no_wait, up.timeout_seconds.saturating_sub(started.elapsed().as_secs()))
}

/// Asks for a rollback or an end.
pub(super) fn change_to(kind: Kind, records: &Records, change: &Change) -> Result<u8> {
    let interruption = Interruption::catch()?;
    let target = name(&change.target)?;
    match records.control.target(&target)? {
        // Reports a misspelt name.
        None => drop(records.bindings.of(&target)?),
        Some(state) if kind == Kind::Restart && state.queue.is_empty() => check_secrets(records, &state)?,
        Some(state) if kind == Kind::Rollback && state.admitted.is_some() => check_idle(&state)?,
        Some(_) => {}
    }
    let id = submit(records, &target, kind, &asked_by(change.requested_by.as_deref()))?;
    wait(records, &interruption, &[id], change.no_wait, change.timeout_seconds)
}

/// Refuses to queue a rollback. If the deployment ahead of it failed, it would go back one release too far.
fn check_idle(state: &State) -> Result<()> {
    let command = match (state.deployment.as_ref().filter(|tx| tx.phase.is_forward()), state.queue.first()) {
        (Some(tx), _) if tx.leased => format!("expire {} --accept-writes", tx.id),
        (Some(tx), _) if tx.taken.is_some() => format!("expire {}", tx.id),
        (Some(tx), _) => format!("cancel {}", tx.id),
        (None, Some(request)) => format!("cancel {}", request.id),
        (None, None) => return Ok(()),
    };
    Err(CommandError::Other(format!(
        "{} has an unfinished deployment: `idunn {command}` abandons it and keeps the release before it",
        state.target
    )))
}

/// Refuses a restart whose process could not start. It would block the target's queue until its deadline.
fn check_secrets(records: &Records, state: &State) -> Result<()> {
    let Some(admitted) = state.serving() else { return Ok(()) };
    for (name, path) in records.built.get(&state.target, &admitted.sealed.release)?.plan.secret_files() {
        std::fs::File::open(path.as_path()).map_err(|error| {
            CommandError::Other(format!("cannot read the secret {name} in {path}: {error}; restore it, or edit the binding and run `idunn up {}`", state.target))
        })?;
    }
    Ok(())
}

pub(super) fn cancel(records: &Records, order: &Order) -> Result<u8> {
    let (id, by) = (deployment(records, &order.deployment)?, asked_by(order.requested_by.as_deref()));
    change(records, &id, |state| Ok(state.cancel(&id, &by, now()?)?))?;
    say(&format!("{id} is called off\n"))?;
    let state = target_of(&id).and_then(|target| records.control.target(&target).ok()?);
    for state in state.iter().filter(|state| state.target.as_str() == order.deployment) {
        let running = state.deployment.iter().filter(|tx| tx.phase.is_forward()).map(|tx| &tx.id);
        for other in running.chain(state.queue.iter().map(|request| &request.id)) {
            say(&format!("{other} is still pending: `idunn cancel {other}` cancels it\n"))?;
        }
    }
    Ok(0)
}

pub(super) fn expire(records: &Records, expire: &Expire) -> Result<u8> {
    let (id, by) = (deployment(records, &expire.order.deployment)?, asked_by(expire.order.requested_by.as_deref()));
    let writes = if expire.accept_writes { Writes::Accept } else { Writes::Refuse };
    change(records, &id, |state| Ok(state.expire(&id, &by, writes, now()?)?))?;
    say(&format!("{id} is given up; `idunn status` shows what becomes of the target\n"))?;
    Ok(0)
}

/// Resolves a target's name to its oldest unfinished deployment. Any other name is taken as a deployment's id.
fn deployment(records: &Records, text: &str) -> Result<Name> {
    let name = name(text)?;
    let Some(state) = records.control.target(&name)? else { return Ok(name) };
    let running = state.deployment.filter(|tx| tx.phase != Phase::Complete).map(|tx| tx.id);
    Ok(running.or_else(|| state.queue.first().map(|request| request.id.clone())).unwrap_or(name))
}

/// The targets that are meant, each with a binding that holds on this host.
fn select(records: &Records, selector: &str) -> Result<Vec<Name>> {
    let Some(profile) = selector.strip_prefix(PROFILE) else {
        let target = name(selector)?;
        records.bindings.of(&target)?;
        return Ok(vec![target]);
    };
    let all = records.bindings.all()?;
    let found = &all.bindings;
    let has = |binding: &&crate::document::Document<crate::binding::Binding>| {
        binding.profiles.iter().any(|name| name.as_str() == profile)
    };
    let targets: Vec<Name> = found.iter().filter(has).map(|binding| binding.target.clone()).collect();
    if targets.is_empty() {
        let mut known: Vec<&str> = found.iter().flat_map(|binding| &binding.profiles).map(Name::as_str).collect();
        known.sort_unstable();
        known.dedup();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        return Err(CommandError::Other(format!("no binding is in the profile {profile:?}; there are: {known}")));
    }
    // One that is wrong refuses the whole, before anything begins.
    targets.iter().try_for_each(|target| all.of(target).map(drop))?;
    Ok(targets)
}

pub(super) fn submit(records: &Records, target: &Name, kind: Kind, by: &str) -> Result<Name> {
    let id = command_for(target)?;
    order(records, target, |state| {
        let at = now()?;
        let state = state.unwrap_or_else(|| State::new(target.clone(), at));
        Ok(state.submit(Request { id: id.clone(), kind, by: by.to_owned(), at }, MOST_WAITING)?)
    })?;
    if !records.is_served() {
        eprintln!("note: no daemon serves this host's targets, so {id} waits; `idunn serve` is the daemon");
    }
    Ok(id)
}

fn change(records: &Records, id: &Name, change: impl Fn(&State) -> Result<State>) -> Result<()> {
    let unknown = || Refused::Unknown(id.clone());
    // Restarts have names that do not tell their target, and take no orders.
    let target = target_of(id).ok_or_else(unknown)?;
    order(records, &target, |state| change(&state.ok_or_else(unknown)?))
}

fn order(records: &Records, target: &Name, change: impl Fn(Option<State>) -> Result<State>) -> Result<()> {
    records.paths.make()?;
    if records.control.change(target, change)? {
        return Ok(());
    }
    Err(CommandError::Other(format!("the state of {target} changes all the time; try again")))
}

fn wait(records: &Records, interruption: &Interruption, ids: &[Name], no_wait: bool, seconds: u64) -> Result<u8> {
    if no_wait {
        ids.iter().try_for_each(|id| say(&format!("{id}\n")))?;
        return Ok(0);
    }
    interruption.leaves(ids, Vec::new());
    Ok(follow::code(&follow::follow(records, ids, Instant::now(), Duration::from_secs(seconds))?))
}

/// Who orders something: whoever the command names, or is at the keyboard.
pub(super) fn asked_by(said: Option<&str>) -> String {
    said.map_or_else(accounts::caller, str::to_owned)
}
