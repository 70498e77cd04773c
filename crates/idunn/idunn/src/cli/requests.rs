//! Commands that change a target. Each updates the target's record, which the daemon polls.

use super::arguments::{Change, Expire, Order, Up};
use super::follow::{self, InterruptHandler};
use super::{CommandError, Context, Result, name, print, profile};
use crate::daemon::now;
use crate::release::incarnation::{command_for, target_of};
use crate::system::accounts;
use idunn_promotion::{Kind, Phase, Refused, Request, State, Writes};
use idunn_runtime::Name;
use std::time::{Duration, Instant};

/// The maximum number of queued requests per target.
const MAX_QUEUED_REQUESTS: usize = 8;

const PROFILE: &str = "profile:";

pub(super) fn up(ctx: &Context, up: &Up) -> Result<u8> {
    let interrupt = InterruptHandler::catch()?;
    let targets = select(ctx, &up.selector)?;
    let is_profile = up.selector.starts_with(PROFILE);
    if is_profile && up.again {
        let reason = "`--again` applies to a single target, not to a profile";
        return Err(CommandError::Other(reason.to_owned()));
    }
    let started = Instant::now();
    if !up.no_wait
        && let Some(odin) = profile::missing_odin(ctx)?.filter(|odin| odin.as_str() != up.selector)
    {
        print(&format!("deploying {odin} first, because it confirms this host's deployments\n"))?;
        let code = profile::up(ctx, &interrupt, &[odin], up)?;
        if code != 0 {
            print(&format!("{} was not queued, because Odin is not admitted\n", up.selector))?;
            return Ok(code);
        }
    }
    if is_profile {
        return profile::up(ctx, &interrupt, &targets, up);
    }
    let providers = if up.no_wait { Vec::new() } else { profile::missing_providers(ctx, &targets[0])? };
    if !providers.is_empty() {
        let names: Vec<&str> = providers.iter().map(Name::as_str).collect();
        print(&format!("deploying the providers of {} first: {}\n", up.selector, names.join(", ")))?;
        let code = profile::up(ctx, &interrupt, &providers, up)?;
        if code != 0 {
            print(&format!("{} was not queued, because its providers are not admitted\n", up.selector))?;
            return Ok(code);
        }
    }
    let by = requester(up.requested_by.as_deref());
    let kind = if up.again { Kind::Redeploy } else { Kind::Deploy };
    let submitted: Vec<Name> = targets.iter().map(|target| submit(ctx, target, kind, &by)).collect::<Result<_>>()?;
    wait(ctx, &interrupt, &submitted, up.no_wait, up.timeout_seconds.saturating_sub(started.elapsed().as_secs()))
}

/// Requests a rollback, a restart or a shutdown.
pub(super) fn request_change(kind: Kind, ctx: &Context, change: &Change) -> Result<u8> {
    let interrupt = InterruptHandler::catch()?;
    let target = name(&change.target)?;
    match ctx.control.target(&target)? {
        // Reports a misspelt name.
        None => drop(ctx.bindings.of(&target)?),
        Some(state) if kind == Kind::Restart && state.queue.is_empty() => check_secrets(ctx, &state)?,
        Some(state) if kind == Kind::Rollback && state.admitted.is_some() => check_idle(&state)?,
        Some(_) => {}
    }
    let id = submit(ctx, &target, kind, &requester(change.requested_by.as_deref()))?;
    wait(ctx, &interrupt, &[id], change.no_wait, change.timeout_seconds)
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
fn check_secrets(ctx: &Context, state: &State) -> Result<()> {
    let Some(admitted) = state.serving() else { return Ok(()) };
    for (name, path) in ctx.built.get(&state.target, &admitted.sealed.release)?.plan.secret_files() {
        std::fs::File::open(path.as_path()).map_err(|error| {
            CommandError::Other(format!("cannot read the secret {name} in {path}: {error}; restore it, or edit the binding and run `idunn up {}`", state.target))
        })?;
    }
    Ok(())
}

pub(super) fn cancel(ctx: &Context, order: &Order) -> Result<u8> {
    let (id, by) = (deployment(ctx, &order.deployment)?, requester(order.requested_by.as_deref()));
    change(ctx, &id, |state| Ok(state.cancel(&id, &by, now()?)?))?;
    print(&format!("{id} is cancelled\n"))?;
    let state = target_of(&id).and_then(|target| ctx.control.target(&target).ok()?);
    for state in state.iter().filter(|state| state.target.as_str() == order.deployment) {
        let running = state.deployment.iter().filter(|tx| tx.phase.is_forward()).map(|tx| &tx.id);
        for other in running.chain(state.queue.iter().map(|request| &request.id)) {
            print(&format!("{other} is still pending: `idunn cancel {other}` cancels it\n"))?;
        }
    }
    Ok(0)
}

pub(super) fn expire(ctx: &Context, expire: &Expire) -> Result<u8> {
    let (id, by) = (deployment(ctx, &expire.order.deployment)?, requester(expire.order.requested_by.as_deref()));
    let writes = if expire.accept_writes { Writes::Accept } else { Writes::Refuse };
    change(ctx, &id, |state| Ok(state.expire(&id, &by, writes, now()?)?))?;
    print(&format!("{id} is abandoned; `idunn status` shows the recovery\n"))?;
    Ok(0)
}

/// Resolves a target's name to its oldest unfinished deployment. Any other name is taken as a deployment's id.
fn deployment(ctx: &Context, text: &str) -> Result<Name> {
    let name = name(text)?;
    let Some(state) = ctx.control.target(&name)? else { return Ok(name) };
    let running = state.deployment.filter(|tx| tx.phase != Phase::Complete).map(|tx| tx.id);
    Ok(running.or_else(|| state.queue.first().map(|request| request.id.clone())).unwrap_or(name))
}

/// Resolves a target or profile name to targets that have a valid binding on this host.
fn select(ctx: &Context, selector: &str) -> Result<Vec<Name>> {
    let Some(profile) = selector.strip_prefix(PROFILE) else {
        let target = name(selector)?;
        ctx.bindings.of(&target)?;
        return Ok(vec![target]);
    };
    let all = ctx.bindings.all()?;
    let found = &all.bindings;
    let in_profile = |binding: &&crate::config::document::Document<crate::config::binding::Binding>| {
        binding.profiles.iter().any(|name| name.as_str() == profile)
    };
    let targets: Vec<Name> = found.iter().filter(in_profile).map(|binding| binding.target.clone()).collect();
    if targets.is_empty() {
        let mut known: Vec<&str> = found.iter().flat_map(|binding| &binding.profiles).map(Name::as_str).collect();
        known.sort_unstable();
        known.dedup();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        return Err(CommandError::Other(format!("no binding is in the profile {profile:?}; known profiles: {known}")));
    }
    // Validate all bindings before submitting any deployment.
    targets.iter().try_for_each(|target| all.of(target).map(drop))?;
    Ok(targets)
}

pub(super) fn submit(ctx: &Context, target: &Name, kind: Kind, by: &str) -> Result<Name> {
    let id = command_for(target)?;
    update_state(ctx, target, |state| {
        let at = now()?;
        let state = state.unwrap_or_else(|| State::new(target.clone(), at));
        Ok(state.submit(Request { id: id.clone(), kind, by: by.to_owned(), at }, MAX_QUEUED_REQUESTS)?)
    })?;
    if !ctx.daemon_is_running() {
        eprintln!("note: no daemon is running, so {id} stays queued; start `idunn serve`");
    }
    Ok(id)
}

fn change(ctx: &Context, id: &Name, change: impl Fn(&State) -> Result<State>) -> Result<()> {
    let unknown = || Refused::Unknown(id.clone());
    // The ID of an automatic restart contains no target name. Such restarts cannot be cancelled.
    let target = target_of(id).ok_or_else(unknown)?;
    update_state(ctx, &target, |state| change(&state.ok_or_else(unknown)?))
}

fn update_state(ctx: &Context, target: &Name, change: impl Fn(Option<State>) -> Result<State>) -> Result<()> {
    ctx.paths.make()?;
    if ctx.control.change(target, change)? {
        return Ok(());
    }
    Err(CommandError::Other(format!("too many concurrent updates to {target}; try again")))
}

fn wait(ctx: &Context, interrupt: &InterruptHandler, ids: &[Name], no_wait: bool, seconds: u64) -> Result<u8> {
    if no_wait {
        ids.iter().try_for_each(|id| print(&format!("{id}\n")))?;
        return Ok(0);
    }
    interrupt.set_pending(ids, Vec::new());
    Ok(follow::exit_code(&follow::follow(ctx, ids, Instant::now(), Duration::from_secs(seconds))?))
}

/// Returns the value of `--requested-by`, or the invoking user.
pub(super) fn requester(requested_by: Option<&str>) -> String {
    requested_by.map_or_else(accounts::caller, str::to_owned)
}
