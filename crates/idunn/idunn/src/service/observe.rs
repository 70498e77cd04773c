//! What is seen of one target's world: every fact anew each time, and what cannot be seen is not known.

use super::host::{Cause, Host, used};
use crate::build::{Built, Progress as BuildProgress};
use crate::incarnation;
use crate::release_link::{Carry, Flip};
use crate::route::Route;
use crate::stops;
use crate::workload;
use idunn_promotion::{
    Build, Fact, Grant, Kind, Membership, Observed, Phase, Process, Progress, Seen, State, Tried, WriteLease,
};
use idunn_runtime::{Digest, Name};
use os_linux::process::Process as Running;
use std::sync::Arc;

/// A route: its name, what serves it, and a release whose plan names it.
pub(super) type Routed = (Name, Arc<dyn Route>, Arc<Built>);

/// What was seen, and what that needs.
#[derive(Default)]
pub(super) struct Look {
    pub(super) observed: Observed,
    /// The processes that run: each becomes readable when it ends.
    pub(super) running: Vec<Running>,
    /// What could not be seen, and why.
    pub(super) unseen: Vec<String>,
}

impl Look {
    fn fact<T>(&mut self, revision: u64, what: &str, fact: Result<T, Cause>) -> Fact<T> {
        match fact {
            Ok(fact) => Some(Seen { revision, fact }),
            Err(error) => {
                self.unseen.push(format!("{what}: {}", runtime::error_chain(&*error)));
                None
            }
        }
    }
}

impl Host {
    /// Looks at everything that decisions about this state need.
    pub(super) fn look(&self, state: &State) -> Look {
        let mut look = Look::default();
        let revision = state.revision;
        let named = match self.named(state) {
            Ok(named) => named,
            Err(error) => {
                look.unseen.push(runtime::error_chain(&*error));
                return look;
            }
        };
        let processes = self.processes(state).map(|(processes, running)| {
            look.running = running;
            processes
        });
        let mut observed = Observed {
            processes: look.fact(revision, "processes", processes),
            lease: look.fact(revision, "the write lease", self.write_lease(&named)),
            route: look.fact(revision, "the route", self.routed(state, &named)),
            link: look.fact(revision, "the link", self.link(&named)),
            releases: look.fact(revision, "releases", self.releases(state, &named)),
            workspaces: look.fact(revision, "workspaces", self.workspaces(&state.target)),
            projection: look.fact(revision, "the projection", self.projected(state, &named)),
            odin: self.odin_verdict(state).map(|fact| Seen { revision, fact }),
            ..Observed::default()
        };
        let old = state.draining().filter(|old| self.is_left(state, *old).unwrap_or_default());
        observed.left = old.map(|old| Seen { revision, fact: old.instance });
        if let Some(tx) = &state.deployment {
            let progress = if tx.sealed.is_none() { self.built_of(&tx.id) } else { None };
            let build = |progress| Build { transaction: tx.id.clone(), progress };
            observed.build = progress.map(|progress| Seen { revision, fact: build(progress) });
            if let Some(built) = tx.sealed.and_then(|sealed| self.built.get(&state.target, &sealed.release).ok())
                && tx.taken.is_none()
            {
                observed.missing = look.fact(revision, "providers", self.missing(&built));
                observed.stops = Some(Seen { revision, fact: stops::deployment(built.plan.binding()) });
            }
        }
        if let Some(tx) = state.deployment.as_ref().filter(|tx| tx.phase == Phase::Fencing) {
            observed.migration = look.fact(revision, "the state", self.migration(state, tx));
        }
        if let Some(tx) = state.deployment.as_ref().filter(|tx| tx.leased && tx.phase.is_forward()) {
            observed.apart = look.fact(revision, "the state", self.migrates(state, tx));
        }
        let kept = state.restart.as_ref().and_then(|tx| tx.sealed).or(state.admitted.map(|admitted| admitted.sealed));
        if let Some(built) = kept.and_then(|sealed| named.iter().find(|built| built.release == sealed.release)) {
            observed.lifecycle = Some(Seen { revision, fact: stops::lifecycle(built.plan.binding()) });
        }
        look.observed = observed;
        look
    }

    /// Whether it is known that no client is connected to a process any more.
    fn is_left(&self, state: &State, member: Membership) -> Result<bool, Cause> {
        let built = self.built_as(state, &member.instance)?;
        let route = self.drivers.route(built.plan.binding())?.zip(incarnation::route(built.plan.binding(), member));
        Ok(route.is_some_and(|(driver, former)| driver.is_left(&former)))
    }

    fn processes(&self, state: &State) -> Result<(Vec<Process>, Vec<Running>), Cause> {
        let (mut processes, mut running) = (Vec::new(), Vec::new());
        for (instance, built) in self.instances(&state.target)? {
            match self.drivers.workload(built.plan.binding())?.observe(&instance)? {
                workload::Observed::Running(found) => {
                    running.push(Running::open(found.id)?.ok_or("a process is just ending")?);
                    processes.push(Process { instance, runs: true });
                }
                // It is known who it will be, but it was not started yet.
                workload::Observed::Absent if state.transactions().any(|tx| tx.instance == instance) => {}
                _ => processes.push(Process { instance, runs: false }),
            }
        }
        Ok((processes, running))
    }

    pub(super) fn write_lease(&self, named: &[Arc<Built>]) -> Result<WriteLease, Cause> {
        let mut seen = WriteLease::Free;
        for file in self.leases(named) {
            // In this order: only a lock that is free after the record is gone means anything.
            if let Some(lease) = file.current()? {
                return Ok(WriteLease::Granted(Grant { instance: lease.instance, epoch: lease.epoch }));
            }
            if !file.is_free()? {
                seen = WriteLease::Locked;
            }
        }
        Ok(seen)
    }

    /// The routes that the releases of a target name. There are several only while that changes.
    pub(super) fn routes(&self, named: &[Arc<Built>]) -> Result<Vec<Routed>, Cause> {
        let mut routes: Vec<Routed> = Vec::new();
        for built in named {
            let binding = built.plan.binding();
            let Some((id, driver)) = binding.route_id().zip(self.drivers.route(binding)?) else { continue };
            if !routes.iter().any(|(known, other, _)| known == id && Arc::ptr_eq(other, &driver)) {
                routes.push((id.clone(), driver, built.clone()));
            }
        }
        Ok(routes)
    }

    fn routed(&self, state: &State, named: &[Arc<Built>]) -> Result<Option<Membership>, Cause> {
        let mut found = Vec::new();
        for (id, driver, built) in self.routes(named)? {
            if let Some(membership) = driver.observe(&id)? {
                let slot = incarnation::slot(built.plan.binding(), membership.backend).unwrap_or(u8::MAX);
                // Clients who are not let in are not led there, though the proxy would.
                let let_in = self.admits_clients(state, &membership.instance)?;
                let instance = if let_in { membership.instance } else { Digest::of("not let in") };
                found.push(Membership { instance, slot });
            }
        }
        Ok(match found[..] {
            [] => None,
            [one] => Some(one),
            // Nobody is entitled to two routes, so whoever is entitled to one is led to anew, and the others end.
            [..] => Some(Membership { instance: Digest::of("several"), slot: u8::MAX }),
        })
    }

    fn link(&self, named: &[Arc<Built>]) -> Result<Option<Digest>, Cause> {
        let site = named.iter().find(|built| built.plan.recipe().static_release.is_some());
        let Some(site) = site else { return Ok(None) };
        let shown = flip(site).observe()?;
        Ok(shown.and_then(|release| format!("sha256-{release}").parse().ok()))
    }

    fn releases(&self, state: &State, named: &[Arc<Built>]) -> Result<Vec<Digest>, Cause> {
        let mut releases = Vec::new();
        for root in self.roots(named)? {
            releases.extend(root.list()?);
            let back = state.deployment.as_ref().filter(|tx| tx.kind == Kind::Rollback && tx.phase == Phase::Sealing);
            if let Some(sealed) = back.and_then(|tx| tx.sealed) {
                // To go back to something else than was left would be worse than not to go back.
                releases.retain(|release| *release != sealed.release || root.verify(release).is_ok());
            }
        }
        if let Some(current) = state.admitted.map(|admitted| admitted.sealed)
            && releases.len() > current.terms.retain.into()
        {
            // Pruning keeps the head of the list. Failed releases must not displace the one that a rollback needs.
            let previous = self.previous_release(state, &current.release).ok().flatten();
            releases.sort_by_key(|release| *release != current.release && Some(*release) != previous);
        }
        Ok(releases)
    }

    fn workspaces(&self, target: &Name) -> Result<Vec<Name>, Cause> {
        let mut workspaces = self.builds.workspaces()?;
        workspaces.retain(|id| incarnation::target_of(id).as_ref() == Some(target));
        Ok(workspaces)
    }

    /// How a build stands. One that is sealed is remembered first, since from now on states name it.
    fn built_of(&self, id: &Name) -> Option<Progress> {
        Some(match self.builds.observe(id) {
            BuildProgress::Unknown => return None,
            BuildProgress::Waiting | BuildProgress::Running(_) => Progress::Running,
            BuildProgress::Failed(why) => Progress::Failed(why),
            BuildProgress::Sealed(built) => match incarnation::sealed(&built) {
                Err(why) => Progress::Failed(why),
                Ok(sealed) => match self.built.put(&built) {
                    Ok(()) => Progress::Sealed(sealed),
                    Err(error) => Progress::Failed(runtime::error_chain(&error)),
                },
            },
        })
    }

    /// Forgets releases that are neither installed nor named.
    pub(super) fn forget(&self, state: &State) -> Result<(), Cause> {
        let named = self.named(state)?;
        let mut needed = self.releases(state, &named)?;
        needed.extend(used(state));
        needed.extend(self.instances(&state.target)?.into_iter().map(|(_, built)| built.release));
        Ok(self.built.keep(&state.target, &needed)?)
    }
}

/// How the link of a static target comes to name a release.
pub(super) fn flip(built: &Built) -> Flip {
    let binding = built.plan.binding();
    Flip {
        releases: binding.release_root().as_path().to_owned(),
        release: built.release.hex(),
        current: binding.current_link().as_path().to_owned(),
        carry: binding.workload.carry.as_ref().map(|carry| Carry {
            source: carry.source.as_path().to_owned(),
            destination: carry.destination.to_string(),
        }),
    }
}

/// Remembers what was tried, once for each effect.
pub(super) fn remember(tried: &mut Vec<Seen<Tried>>, new: Seen<Tried>) {
    tried.retain(|old| old.revision == new.revision && old.fact.effect != new.fact.effect);
    tried.push(new);
}
