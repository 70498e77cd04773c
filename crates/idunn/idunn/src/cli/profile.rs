//! `idunn up profile:NAME`: deploys a named group of services (targets) in dependency order, and skips those that are
//! already deployed ("admitted" in the output).
//!
//! Each service's recipe, a file in its repository, lists the capabilities (named interfaces) that it provides and
//! needs. The services are deployed in rounds, so that each one's providers are running before it starts.

use super::arguments::Up;
use super::follow::{self, DeploymentResult, InterruptHandler};
use super::requests::{requester, submit};
use super::{CommandError, Context, Result, print};
use crate::config::admission::admit_commit;
use crate::config::plan::Plan;
use crate::fleet::claims::claimed_elsewhere;
use crate::fleet::hosts::Hosts;
use crate::odin::{PlannedStart, TargetInterfaces, client, order};
use crate::release::instance;
use crate::source::Sources;
use crate::system::command::{CancelToken, Deadline};
use crate::util::parallel::parallel_map;
use idunn_promotion::{Operation, TargetState};
use idunn_runtime::Name;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const MAX_CONCURRENT_FETCHES: usize = 8;

/// Deploys the targets that are not deployed yet, and waits for the results.
pub(super) fn up(ctx: &Context, interrupt: &InterruptHandler, targets: &[Name], options: &Up) -> Result<u8> {
    let states = ctx.state_store.targets()?.records;
    let mut deployed = deployed_targets(ctx, &states);
    let is_deployed = |target: &&Name| {
        states.get(target.as_str()).is_some_and(|state| state.serving().is_some() || state.site.is_some())
    };
    let (already_deployed, undeployed): (Vec<&Name>, Vec<&Name>) = targets.iter().partition(is_deployed);
    // Validate all recipes before submitting any deployment.
    let interfaces = fetch_interfaces(ctx, &undeployed)?.into_iter().collect::<Result<Vec<_>>>()?;
    deployed.extend(remote_providers(ctx, &interfaces));
    let order = order(&interfaces, &deployed)?;
    already_deployed.iter().try_for_each(|target| print(&format!("{target} is already admitted, skipping\n")))?;
    for (redundant, provider) in &order.redundant_providers {
        print(&format!("{redundant} is skipped: {provider} already provides the same shared capabilities\n"))?;
    }
    let (started, timeout) = (Instant::now(), Duration::from_secs(options.timeout_seconds));
    let (mut succeeded, mut outcomes) = (BTreeSet::new(), Vec::new());
    for (index, round) in order.rounds.iter().enumerate() {
        let (mut in_progress, mut ids) = (Vec::new(), Vec::new());
        for start in round {
            // With `--no-wait`, the daemon holds each deployment until its providers are ready.
            if let Some(reason) = start.blocked_reason(&succeeded).filter(|_| !options.no_wait) {
                print(&format!("{} is skipped: {reason}; fix that and run the same command again\n", start.target))?;
                outcomes.push(DeploymentResult::Failed);
                continue;
            }
            let pending_deployment = states.get(start.target.as_str()).and_then(pending_deployment);
            let requested_by = requester(options.requested_by.as_deref());
            ids.push(
                pending_deployment.map_or_else(|| submit(ctx, &start.target, Operation::Deploy, &requested_by), Ok)?,
            );
            in_progress.push(start.target.clone());
        }
        if options.no_wait {
            ids.iter().try_for_each(|id| print(&format!("{id}\n")))?;
            continue;
        }
        let not_submitted = order.rounds[index + 1..].iter().flatten().map(|start| start.target.clone());
        interrupt.set_pending(&ids, not_submitted.collect());
        let results = follow::follow(ctx, &ids, started, timeout)?;
        succeeded.extend(
            in_progress
                .into_iter()
                .zip(&results)
                .filter(|(_, outcome)| **outcome == DeploymentResult::Succeeded)
                .map(|(target, _)| target),
        );
        outcomes.extend(results);
    }
    Ok(follow::exit_code(&outcomes))
}

/// Returns the capabilities and dependencies of the services that are currently deployed.
fn deployed_targets(ctx: &Context, states: &BTreeMap<String, TargetState>) -> Vec<TargetInterfaces> {
    let mut deployed = Vec::new();
    for state in states.values() {
        // An unreadable release must not block other targets. It counts as providing nothing.
        let release = state.serving().map(|current| current.release.id);
        let built = release.and_then(|release| ctx.release_store.get(&state.target, &release).ok());
        deployed.extend(built.map(|built| interfaces_of(&built.plan)));
    }
    deployed
}

/// Returns the services of followed hosts, without the capabilities that one of the `local` targets provides.
fn remote_providers(ctx: &Context, local: &[TargetInterfaces]) -> Vec<TargetInterfaces> {
    let mut providers = Vec::new();
    for host in Hosts::read(&ctx.paths.registry()).by_name.values() {
        for service in host.services() {
            let mut capabilities = service.capabilities.clone();
            for own in local.iter().flat_map(|target| &target.capabilities) {
                capabilities.retain(|offered| offered.interface() != own.interface());
            }
            providers.push(TargetInterfaces {
                target: service.target.clone(),
                capabilities,
                dependencies: BTreeSet::new(),
            });
        }
    }
    providers
}

/// Returns the target that runs Odin, the discovery service, if it has never been deployed. If an operator took it
/// down, it stays down.
pub(super) fn missing_odin(ctx: &Context) -> Result<Option<Name>> {
    let Some(odin) = client::configured_target(&ctx.paths).map_err(CommandError::Other)? else { return Ok(None) };
    Ok(ctx.state_store.target(&odin)?.is_none_or(|state| state.current.is_none() && !state.is_down()).then_some(odin))
}

/// Returns the configured services that `target` needs and that have never been deployed. A service that an operator
/// took down stays down, and a provider on another host is not deployed here too.
pub(super) fn missing_providers(ctx: &Context, target: &Name) -> Result<Vec<Name>> {
    let (states, bindings) = (ctx.state_store.targets()?.records, ctx.bindings.all()?.bindings);
    let hosts = Hosts::read(&ctx.paths.registry());
    // Such a deployment would wait until the other host stops the target, and then start on empty state.
    let claimed = claimed_elsewhere(&ctx.paths, &hosts);
    let is_new = |name: &&Name| {
        *name != target
            && !claimed.contains(*name)
            && states
                .get(name.as_str())
                .is_none_or(|state| state.current.is_none() && state.site.is_none() && !state.is_down())
    };
    let undeployed: Vec<&Name> = bindings.iter().map(|binding| &binding.target).filter(is_new).collect();
    if undeployed.is_empty() {
        return Ok(Vec::new());
    }
    // A recipe that cannot be read is reported by its own deployment.
    let consumer =
        fetch_interfaces(ctx, &[target])?.into_iter().flatten().find(|consumer| !consumer.dependencies.is_empty());
    let Some(mut consumer) = consumer else { return Ok(Vec::new()) };
    let mut candidates: Vec<TargetInterfaces> = fetch_interfaces(ctx, &undeployed)?.into_iter().flatten().collect();
    for service in candidates.iter_mut().chain([&mut consumer]) {
        service.dependencies.retain(|dependency| hosts.providers(dependency).is_err());
    }
    Ok(consumer.missing_providers(&deployed_targets(ctx, &states), &candidates))
}

/// Fetches each target's current recipe and returns its capabilities and dependencies.
fn fetch_interfaces(ctx: &Context, targets: &[&Name]) -> Result<Vec<Result<TargetInterfaces>>> {
    ctx.paths.create_directories()?;
    let (bindings, sources) = (ctx.bindings.all()?, Sources::open(&ctx.paths.mirrors())?);
    let fetched = parallel_map(targets, MAX_CONCURRENT_FETCHES, |target| -> Result<TargetInterfaces> {
        let binding = bindings.of(target)?;
        let timeout = Duration::from_secs(binding.repository.timeout_seconds.into());
        let (commit, recipe) =
            sources.select(target, &binding.repository, &Deadline::new(timeout, CancelToken::default()))?;
        // `admit_commit` parses the recipe and checks it against the operator's configuration (the binding).
        Ok(interfaces_of(&admit_commit(&commit.revision, &recipe, binding)?))
    });
    Ok(fetched)
}

/// Extracts the capabilities and dependencies from a target's validated configuration.
fn interfaces_of(plan: &Plan) -> TargetInterfaces {
    TargetInterfaces {
        target: plan.target().clone(),
        capabilities: instance::capabilities(plan),
        dependencies: instance::dependencies(plan),
    }
}

/// Returns the ID of the target's latest unfinished request, if that is a deployment.
fn pending_deployment(state: &TargetState) -> Option<Name> {
    let in_progress = state
        .deployment
        .iter()
        .filter(|deployment| deployment.phase.is_advancing())
        .map(|deployment| (deployment.kind, &deployment.id));
    let (kind, id) = in_progress.chain(state.queue.iter().map(|queued| (queued.kind, &queued.id))).last()?;
    matches!(kind, Operation::Deploy | Operation::Redeploy).then(|| id.clone())
}

impl PlannedStart {
    /// Describes the first dependency that none of the `deployed` targets provides.
    fn blocked_reason(&self, deployed: &BTreeSet<Name>) -> Option<String> {
        let (capability, providers) =
            self.needs.iter().find(|(_, providers)| !providers.iter().any(|target| deployed.contains(target)))?;
        let providers: Vec<&str> = providers.iter().map(Name::as_str).collect();
        Some(format!("it needs {capability} from {}, which is not admitted", providers.join(" or ")))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use idunn_promotion::{Observed, Request, Step, next};

    #[test]
    fn only_the_latest_request_counts_as_a_pending_deployment() {
        let now = crate::daemon::now().unwrap();
        let parse_name = |text: &str| text.parse::<Name>().unwrap();
        for (requests, expected) in [
            (&[Operation::Deploy][..], Some("request-0")),
            (&[Operation::Remove], None),
            (&[Operation::Remove, Operation::Redeploy], Some("request-1")),
            (&[Operation::Deploy, Operation::Down], None),
        ] {
            let mut state = TargetState::new(parse_name("ledger"), now);
            for (index, kind) in requests.iter().enumerate() {
                let request = Request {
                    id: parse_name(&format!("request-{index}")),
                    kind: *kind,
                    requested_by: String::new(),
                    at: now,
                };
                state = state.submit(request, 2).unwrap();
            }
            assert_eq!(pending_deployment(&state), expected.map(parse_name), "queued: {requests:?}");
            let Step::Write(in_progress) = next(&state, &Observed::default(), now) else {
                panic!("no transaction started")
            };
            assert_eq!(pending_deployment(&in_progress), expected.map(parse_name), "started: {requests:?}");
        }
    }
}
