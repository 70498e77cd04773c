//! Commands that change a target. Each updates the target's record, which the daemon polls.
//!
//! A target is a service or static site, and its binding is the operator's configuration file for it. `up`, `down`,
//! `restart` and `rollback` queue a request and normally wait for the result; `cancel` and `expire` abandon one.
//! "Admitted" means successfully deployed. Each command returns its exit code.

use super::arguments::{Change, DeploymentSelector, Expire, Up};
use super::follow::{self, InterruptHandler};
use super::{CommandError, Context, Result, parse_name, print, profile};
use crate::config::plan::Plan;
use crate::daemon::now;
use crate::delegation::DELEGATED_VARIABLE;
use crate::release::instance::{new_request_id, target_of};
use crate::release::secrets::{self, Secrets};
use crate::system::accounts;
use idunn_promotion::{CommandRejected, Operation, Phase, Request, TargetState, Writes};
use idunn_runtime::Name;
use std::time::{Duration, Instant};

/// The maximum number of queued requests per target.
const MAX_QUEUED_REQUESTS: usize = 8;

const PROFILE_PREFIX: &str = "profile:";

/// Deploys a target or a profile (a named group of targets). Unless `--no-wait` is set, first deploys the prerequisites
/// that were never deployed: Odin, the discovery service, and the services that the target depends on.
pub(super) fn up(ctx: &Context, options: &Up) -> Result<u8> {
    let interrupt = InterruptHandler::install()?;
    let targets = select_targets(ctx, &options.selector)?;
    let is_profile = options.selector.starts_with(PROFILE_PREFIX);
    if is_profile && options.again {
        let reason = "`--again` applies to a single target, not to a profile";
        return Err(CommandError::Other(reason.to_owned()));
    }
    let started = Instant::now();
    // A user who may deploy this target may not deploy others.
    let deploys_prerequisites = !options.no_wait && std::env::var_os(DELEGATED_VARIABLE).is_none();
    if deploys_prerequisites
        && let Some(odin) = profile::missing_odin(ctx)?.filter(|odin| odin.as_str() != options.selector)
    {
        print(&format!("deploying {odin} first, because it confirms this host's deployments\n"))?;
        let exit_code = profile::up(ctx, &interrupt, &[odin], options)?;
        if exit_code != 0 {
            print(&format!("{} was not queued, because Odin is not admitted\n", options.selector))?;
            return Ok(exit_code);
        }
    }
    if is_profile {
        return profile::up(ctx, &interrupt, &targets, options);
    }
    let providers = if deploys_prerequisites { profile::missing_providers(ctx, &targets[0])? } else { Vec::new() };
    if !providers.is_empty() {
        let names: Vec<&str> = providers.iter().map(Name::as_str).collect();
        print(&format!("deploying the providers of {} first: {}\n", options.selector, names.join(", ")))?;
        let exit_code = profile::up(ctx, &interrupt, &providers, options)?;
        if exit_code != 0 {
            print(&format!("{} was not queued, because its providers are not admitted\n", options.selector))?;
            return Ok(exit_code);
        }
    }
    let requested_by = requester(options.requested_by.as_deref());
    let kind = if options.again { Operation::Redeploy } else { Operation::Deploy };
    let submitted: Vec<Name> =
        targets.iter().map(|target| submit(ctx, target, kind, &requested_by)).collect::<Result<_>>()?;
    wait_for_results(
        ctx,
        &interrupt,
        &submitted,
        options.no_wait,
        options.timeout_seconds.saturating_sub(started.elapsed().as_secs()),
    )
}

/// Requests a rollback, a restart or a shutdown.
pub(super) fn request_change(kind: Operation, ctx: &Context, options: &Change) -> Result<u8> {
    let id = new_request_id(&parse_name(&options.target)?)?;
    submit_change(kind, ctx, options, &id, || {
        if kind == Operation::Rollback {
            warn_before_rollback(ctx, options);
        }
        if kind == Operation::Restart {
            check_secrets(ctx, &options.target, |_, plan| secrets::read(plan))?;
        }
        Ok(())
    })
}

/// Warns that a rollback keeps the data. The detailed note follows only a rollback that is awaited and succeeds.
fn warn_before_rollback(ctx: &Context, options: &Change) {
    let target = &options.target;
    let Ok((_, current)) = ctx.deployed_service(target) else { return };
    let recipe = current.plan.recipe();
    let has_data = recipe.needs_write_lease() || recipe.has_external_database();
    if has_data && (recipe.has_step_before_release() || options.no_wait) {
        eprintln!(
            "warning: a rollback undoes no migration; `idunn restore {target} SNAPSHOT --rollback` also returns the data"
        );
    }
}

/// Submits a request with this ID. Calls `prepare` just before it is queued.
pub(super) fn submit_change(
    kind: Operation,
    ctx: &Context,
    options: &Change,
    id: &Name,
    prepare: impl FnOnce() -> Result<()>,
) -> Result<u8> {
    let interrupt = InterruptHandler::install()?;
    let target = parse_name(&options.target)?;
    match ctx.state_store.target(&target)? {
        // Look up the binding only to get an error if the target's name is misspelt.
        None => drop(ctx.bindings.of(&target)?),
        Some(state) if kind == Operation::Rollback && state.current.is_some() => check_idle(&state)?,
        Some(_) => {}
    }
    prepare()?;
    let id = submit_as(ctx, id.clone(), &target, kind, &requester(options.requested_by.as_deref()))?;
    wait_for_results(ctx, &interrupt, &[id], options.no_wait, options.timeout_seconds)
}

/// Rejects a rollback while a deployment is pending. If that deployment failed, the rollback would go back one release
/// too far.
///
/// The suggested command depends on whether the new process has begun to take over, and whether it was already allowed
/// to write data.
fn check_idle(state: &TargetState) -> Result<()> {
    let command =
        match (state.deployment.as_ref().filter(|deployment| deployment.phase.is_advancing()), state.queue.first()) {
            (Some(deployment), _) if deployment.may_have_written => {
                format!("expire {} --accept-writes", deployment.id)
            }
            (Some(deployment), _) if deployment.has_taken_over() => format!("expire {}", deployment.id),
            (Some(deployment), _) => format!("cancel {}", deployment.id),
            (None, Some(request)) => format!("cancel {}", request.id),
            (None, None) => return Ok(()),
        };
    Err(CommandError::Other(format!(
        "{} has an unfinished deployment: `idunn {command}` abandons it and keeps the release before it",
        state.target
    )))
}

/// Refuses a restart whose process could not start. It would block the target's queue until its deadline.
pub(super) fn check_secrets(
    ctx: &Context,
    target: &str,
    read: impl FnOnce(&TargetState, &Plan) -> std::io::Result<Secrets>,
) -> Result<()> {
    let state = ctx.state_store.target(&parse_name(target)?)?;
    let Some(state) = state.filter(|state| state.queue.is_empty()) else { return Ok(()) };
    let Some(current) = state.serving() else { return Ok(()) };
    let built = ctx.release_store.get(&state.target, &current.release.id)?;
    read(&state, &built.plan).map(drop).map_err(|error| {
        CommandError::Other(format!("{error}; fix that, or edit the binding and run `idunn apply {target}`"))
    })
}

pub(super) fn cancel(ctx: &Context, options: &DeploymentSelector) -> Result<u8> {
    let (id, requested_by) =
        (resolve_deployment_id(ctx, &options.deployment)?, requester(options.requested_by.as_deref()));
    update_state_of_request(ctx, &id, |state| Ok(state.cancel(&id, &requested_by, now()?)?))?;
    print(&format!("{id} is cancelled\n"))?;
    let state = target_of(&id).and_then(|target| ctx.state_store.target(&target).ok()?);
    for state in state.iter().filter(|state| state.target.as_str() == options.deployment) {
        let running = state
            .deployment
            .iter()
            .filter(|deployment| deployment.phase.is_advancing())
            .map(|deployment| &deployment.id);
        for other in running.chain(state.queue.iter().map(|request| &request.id)) {
            print(&format!("{other} is still pending: `idunn cancel {other}` cancels it\n"))?;
        }
    }
    Ok(0)
}

/// Abandons a deployment, even one that is too far along to be cancelled.
pub(super) fn expire(ctx: &Context, options: &Expire) -> Result<u8> {
    let selector = &options.order;
    let (id, requested_by) =
        (resolve_deployment_id(ctx, &selector.deployment)?, requester(selector.requested_by.as_deref()));
    // Whether to restore the old release even if the new one may have written data.
    let writes = if options.accept_writes { Writes::Accept } else { Writes::Refuse };
    update_state_of_request(ctx, &id, |state| Ok(state.expire(&id, &requested_by, writes, now()?)?))?;
    print(&format!("{id} is abandoned; `idunn status` shows the recovery\n"))?;
    Ok(0)
}

/// Resolves a target's name to its oldest unfinished deployment. Any other name is taken as a deployment's id.
fn resolve_deployment_id(ctx: &Context, text: &str) -> Result<Name> {
    let name = parse_name(text)?;
    let Some(state) = ctx.state_store.target(&name)? else { return Ok(name) };
    let running =
        state.deployment.filter(|deployment| deployment.phase != Phase::Complete).map(|deployment| deployment.id);
    Ok(running.or_else(|| state.queue.first().map(|request| request.id.clone())).unwrap_or(name))
}

/// Resolves a target or profile name to targets that have a valid binding on this host.
fn select_targets(ctx: &Context, selector: &str) -> Result<Vec<Name>> {
    let Some(profile) = selector.strip_prefix(PROFILE_PREFIX) else {
        let target = parse_name(selector)?;
        ctx.bindings.of(&target)?;
        return Ok(vec![target]);
    };
    let loaded = ctx.bindings.all()?;
    let bindings = &loaded.bindings;
    let in_profile = |binding: &&crate::config::document::Document<crate::config::binding::Binding>| {
        binding.profiles.iter().any(|name| name.as_str() == profile)
    };
    let targets: Vec<Name> = bindings.iter().filter(in_profile).map(|binding| binding.target.clone()).collect();
    if targets.is_empty() {
        let mut known_profiles: Vec<&str> =
            bindings.iter().flat_map(|binding| &binding.profiles).map(Name::as_str).collect();
        known_profiles.sort_unstable();
        known_profiles.dedup();
        let known_profiles = if known_profiles.is_empty() { "none".to_owned() } else { known_profiles.join(", ") };
        return Err(CommandError::Other(format!(
            "no binding is in the profile {profile:?}; known profiles: {known_profiles}"
        )));
    }
    // Validate all bindings before submitting any deployment.
    targets.iter().try_for_each(|target| loaded.of(target).map(drop))?;
    Ok(targets)
}

/// Queues a request for the daemon and returns its ID.
pub(super) fn submit(ctx: &Context, target: &Name, kind: Operation, requested_by: &str) -> Result<Name> {
    submit_as(ctx, new_request_id(target)?, target, kind, requested_by)
}

fn submit_as(ctx: &Context, id: Name, target: &Name, kind: Operation, requested_by: &str) -> Result<Name> {
    update_state(ctx, target, |state| {
        let submitted_at = now()?;
        let state = state.unwrap_or_else(|| TargetState::new(target.clone(), submitted_at));
        Ok(state.submit(
            Request { id: id.clone(), kind, requested_by: requested_by.to_owned(), at: submitted_at },
            MAX_QUEUED_REQUESTS,
        )?)
    })?;
    if !ctx.daemon_is_running() {
        eprintln!("note: no daemon is running, so {id} stays queued; start `idunn serve`");
    }
    Ok(id)
}

fn update_state_of_request(
    ctx: &Context,
    id: &Name,
    change: impl Fn(&TargetState) -> Result<TargetState>,
) -> Result<()> {
    let unknown = || CommandRejected::Unknown(id.clone());
    // The ID of an automatic restart contains no target name. Such restarts cannot be cancelled.
    let target = target_of(id).ok_or_else(unknown)?;
    update_state(ctx, &target, |state| change(&state.ok_or_else(unknown)?))
}

fn update_state(
    ctx: &Context,
    target: &Name,
    change: impl Fn(Option<TargetState>) -> Result<TargetState>,
) -> Result<()> {
    ctx.paths.create_directories()?;
    if ctx.state_store.change(target, change)? {
        return Ok(());
    }
    Err(CommandError::Other(format!("too many concurrent updates to {target}; try again")))
}

fn wait_for_results(
    ctx: &Context,
    interrupt: &InterruptHandler,
    ids: &[Name],
    no_wait: bool,
    timeout_seconds: u64,
) -> Result<u8> {
    if no_wait {
        ids.iter().try_for_each(|id| print(&format!("{id}\n")))?;
        return Ok(0);
    }
    interrupt.set_pending(ids, Vec::new());
    Ok(follow::exit_code(&follow::follow(ctx, ids, Instant::now(), Duration::from_secs(timeout_seconds))?))
}

/// Returns the value of `--requested-by`, or the invoking user.
pub(super) fn requester(requested_by: Option<&str>) -> String {
    requested_by.map_or_else(accounts::caller, str::to_owned)
}
