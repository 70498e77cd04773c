//! The effects: each does what the decision named, once or twice, and answers when it is done.

use super::handover::allow_reading;
use super::host::{Cause, Host, lease, passage};
use super::observe::flip;
use super::projection::anchor;
use crate::binding::Binding;
use crate::bindings::check_against_running;
use crate::build::Built;
use crate::incarnation::{self, Own};
use crate::migration::{Mark, Place};
use crate::replace::replace_file;
use crate::workload::{Observed, StartOptions, Workload};
use crate::{provision, route, supervisor};
use idunn_promotion::{Answer, Effect, Grant, Health, Kind, Membership, Preflight, Presence, State, Via};
use idunn_runtime::{
    Activation, AskError, Bundle, Challenge, Digest, Evidence, GrantError, Lease, Limits, Name, Role, SigningKey, ask,
    ask_over, new_seed, unix_millis,
};
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long one question may take.
const ANSWER: Duration = Duration::from_secs(3);

/// A process that takes longer to answer will not be settled a moment later.
const SOON: Duration = Duration::from_secs(1);

/// Bytes of what an ended process said that are kept.
const LAST_WORDS: usize = 64 << 10;

/// Pauses between questions to a process that was told something just now and needs a moment.
const MOMENTS: [u64; 6] = [10, 20, 40, 80, 160, 320];

/// What an effect tells beside that it is done.
pub(super) enum Done {
    Nothing,
    Answer(Answer),
    Preflight(Preflight),
}

impl Host {
    /// Does one thing.
    pub(super) fn act(&self, state: &State, effect: &Effect) -> Result<Done, Cause> {
        match effect {
            Effect::Challenge { member, via } => return Ok(Done::Answer(self.challenge(state, *member, *via)?)),
            Effect::Preflight(member) => return Ok(Done::Preflight(self.preflight(state, *member)?)),
            Effect::Build(id) => self.build(state, id)?,
            Effect::Install(release) => self.install(state, release)?,
            Effect::Prune(release) => {
                let roots = self.roots(&self.named(state)?)?;
                roots.iter().try_for_each(|root| root.prune(release))?;
            }
            Effect::RemoveWorkspace(id) => self.builds.remove_workspace(id)?,
            Effect::Start { member, release } => self.start(state, *member, release)?,
            Effect::Stop(instance) => {
                let built = self.built_as(state, instance)?;
                self.drivers.workload(built.plan.binding())?.stop(instance, self.options.stop_grace)?;
            }
            Effect::Remove(instance) => {
                let built = self.built_as(state, instance)?;
                let driver = self.drivers.workload(built.plan.binding())?;
                self.end_migration(&built, &*driver, instance)?;
                self.keep_last_words(state, instance, &*driver);
                driver.remove(instance)?;
                discard(&self.options.paths.instance(&state.target, instance))?;
            }
            Effect::Migrate(candidate) => self.migrate(state, candidate)?,
            Effect::Revoke => self.leases(&self.named(state)?).iter().try_for_each(idunn_runtime::LeaseFile::revoke)?,
            Effect::Grant(grant) => self.grant(state, *grant)?,
            Effect::Route(member) => self.route(state, *member)?,
            Effect::Withdraw => {
                let named = self.named(state)?;
                self.admit_clients(&named, None)?;
                for (id, driver, _) in self.routes(&named)? {
                    driver.withdraw(&id)?;
                }
            }
            Effect::Flip(release) => {
                let built = self.built.get(&state.target, release)?;
                flip(&built).apply()?;
            }
            Effect::Publish(projected) => self.publish(state, projected)?,
        }
        Ok(Done::Nothing)
    }

    /// Keeps what an ended process said, which goes with it otherwise. It may tell why a deployment failed.
    fn keep_last_words(&self, state: &State, instance: &Digest, driver: &dyn Workload) {
        let path = self.options.paths.last_words(&state.target);
        let keep = || -> Result<(), Cause> {
            let words = driver.logs(instance, LAST_WORDS)?;
            if !words.is_empty() {
                path.parent().map_or(Ok(()), passage)?;
                let earlier = fs::read(&path).unwrap_or_default();
                let text = crate::exit_log::append(
                    &String::from_utf8_lossy(&earlier),
                    instance,
                    &String::from_utf8_lossy(&words),
                );
                replace_file(&path, 0o600, text.as_bytes())?;
            }
            Ok(())
        };
        if let Err(error) = keep() {
            tracing::warn!(target = %state.target, "the last output of {instance} is lost: {}", runtime::error_chain(&*error));
        }
    }

    /// The release that a process was started from.
    pub(super) fn built_as(&self, state: &State, instance: &Digest) -> Result<Arc<Built>, Cause> {
        let bundle = Bundle::read(&self.options.paths.instance(&state.target, instance))?;
        Ok(self.built.get(&state.target, &bundle.expected.release)?)
    }

    /// Has the release of a transaction made, unless it would be what is admitted. What the host lacks for it is told
    /// before, not after.
    fn build(&self, state: &State, id: &Name) -> Result<(), Cause> {
        if state.deployment.as_ref().is_some_and(|tx| tx.kind == Kind::Rollback) {
            return Ok(match self.rollback_release(state) {
                Ok(built) => self.builds.reuse(id, &built),
                Err(error) => self.builds.refuse(id, runtime::error_chain(&*error)),
            }?);
        }
        let binding = self.bindings.of(&state.target)?;
        if let Err(conflict) = check_against_running(&binding, &self.control, &self.built) {
            return Ok(self.builds.refuse(id, conflict)?);
        }
        let lacks = provision::lacks(&binding, &self.drivers);
        let fatal: Vec<String> = lacks.into_iter().filter(|lack| lack.fatal).map(|lack| lack.text).collect();
        if !fatal.is_empty() {
            return Ok(self.builds.refuse(id, format!("this host is not ready for it: {}", fatal.join("; ")))?);
        }
        let anew = state.deployment.as_ref().is_some_and(|tx| tx.kind == Kind::Redeploy) || self.secrets_changed(state);
        let service = state.admitted.map(|admitted| admitted.sealed);
        let admitted = service.or(state.site.map(|site| site.shown));
        // What cannot be compared is made anew.
        let admitted = admitted.and_then(|sealed| self.built.get(&state.target, &sealed.release).ok());
        Ok(self.builds.start(id, &binding, admitted, anew)?)
    }

    fn install(&self, state: &State, release: &Digest) -> Result<(), Cause> {
        let built = self.built.get(&state.target, release)?;
        let releases = crate::release::Releases::open(built.plan.binding().release_root().as_path())?;
        Ok(releases.install(release, &self.builds.sealed_release(&built.manifest.transaction))?)
    }

    fn start(&self, state: &State, member: Membership, release: &Digest) -> Result<(), Cause> {
        let built = self.built.get(&state.target, release)?;
        let binding = built.plan.binding();
        let driver = self.drivers.workload(binding)?;
        if driver.observe(&member.instance)? != Observed::Absent {
            return Ok(());
        }
        if binding.workload.previous_state_root.is_some() {
            Place::clear(binding.state_root().as_path())?;
        }
        let anchor = anchor(binding.trust_anchor().as_path())?;
        let expected = incarnation::expected(&built, member.slot, anchor.signer);
        // It was not started with the key of an earlier try, which is forgotten here.
        let seed = new_seed()?;
        let key = SigningKey::from_seed(Role::Activation, &seed).public_key();
        let activation = Activation::issue(&expected, member.instance, key, unix_millis(), &self.identity);
        let bundle = self.options.paths.instance(&state.target, &member.instance);
        self.hand_over(&bundle, &Bundle { expected, activation })?;
        let secrets = self.load_secrets(&built.plan, &member.instance)?;
        if built.plan.recipe().state.is_some() && built.plan.recipe().program.is_none() {
            allow_reading(&binding.state_root());
        }
        if built.plan.recipe().needs_write_lease() {
            // Others may look there, so that the service sees its lease come and go.
            binding.write_lease_record().as_path().parent().map_or(Ok(()), open_directory)?;
        }
        let releases = crate::release::Releases::open(binding.release_root().as_path())?;
        let release = releases.path(release);
        let own = Own { member, bundle: &bundle, release, activation_key: seed, secrets };
        let mut launch = incarnation::launch(&built, own)?;
        let transaction = state.transactions().find(|tx| tx.instance == member.instance);
        supervisor::wrap(&mut launch, &built.plan, transaction, &self.options.keeper, &bundle)?;
        let options = StartOptions {
            open_files: binding.workload.open_files.map(u64::from),
            remountable: built.plan.enforces_lease().then(|| binding.state_root().as_path().to_owned()),
        };
        Ok(driver.start_with(&launch, &options)?)
    }

    /// Writes who a process is, whole or not at all.
    fn hand_over(&self, directory: &std::path::Path, bundle: &Bundle) -> Result<(), Cause> {
        let staged = directory.with_extension("new");
        discard(&staged)?;
        discard(directory)?;
        directory.parent().map_or(Ok(()), passage)?;
        open_directory(&staged)?;
        bundle.write(&staged)?;
        Ok(fs::rename(staged, directory)?)
    }

    fn preflight(&self, state: &State, member: Membership) -> Result<Preflight, Cause> {
        let built = self.built_as(state, &member.instance)?;
        let binding = built.plan.binding();
        let route = self.drivers.route(binding)?.zip(incarnation::route(binding, member));
        let (driver, wanted) = route.ok_or("there is no route")?;
        match route::firewall::check(binding)
            .and_then(|()| driver.preflight_with(&wanted, route::VirtualHost::of(binding).as_ref()))
        {
            Ok(()) => Ok(Preflight { member, refused: None }),
            Err(route::Error::Refused(why)) => Ok(Preflight { member, refused: Some(why) }),
            Err(error) => Err(error.into()),
        }
    }

    fn route(&self, state: &State, member: Membership) -> Result<(), Cause> {
        let built = self.built_as(state, &member.instance)?;
        let binding = built.plan.binding();
        let route = self.drivers.route(binding)?.zip(incarnation::route(binding, member));
        let (driver, wanted) = route.ok_or("there is no route")?;
        self.announce_successor(state, &wanted)?;
        driver.set_with(&wanted, route::VirtualHost::of(binding).as_ref())?;
        let named = self.named(state)?;
        self.admit_clients(&named, Some(binding))?;
        for (id, other, _) in self.routes(&named)? {
            if id != wanted.route || !Arc::ptr_eq(&other, &driver) {
                other.withdraw(&id)?;
            }
        }
        Ok(())
    }

    /// Has the firewall let clients in where this binding says, and nowhere else that a release of the target ever named.
    fn admit_clients(&self, named: &[Arc<Built>], leads: Option<&Binding>) -> Result<(), Cause> {
        let wanted = leads.and_then(|binding| binding.route.as_ref());
        for binding in named.iter().map(|built| built.plan.binding()) {
            let set = binding.route.as_ref().and_then(|route| route.firewall_set.as_ref());
            let Some((set, id)) = set.zip(binding.route_id()) else { continue };
            let here = wanted.filter(|route| route.firewall_set.as_ref() == Some(set));
            let here = here.filter(|_| leads.and_then(Binding::route_id) == Some(id));
            self.firewall.admit(set, id, here.map(|route| &route.stable_endpoint))?;
        }
        Ok(())
    }

    /// Whether the firewall lets clients in where the binding of this process says.
    pub(super) fn admits_clients(&self, state: &State, instance: &Digest) -> Result<bool, Cause> {
        if !self.options.paths.instance(&state.target, instance).try_exists()? {
            // Of a process that is forgotten, nothing is expected.
            return Ok(true);
        }
        let built = self.built_as(state, instance)?;
        let binding = built.plan.binding();
        let Some((route, id)) = binding.route.as_ref().zip(binding.route_id()) else { return Ok(true) };
        let Some(set) = &route.firewall_set else { return Ok(true) };
        Ok(self.firewall.admits(set, id, &route.stable_endpoint)?)
    }

    fn grant(&self, state: &State, grant: Grant) -> Result<(), Cause> {
        let bundle = Bundle::read(&self.options.paths.instance(&state.target, &grant.instance))?;
        let built = self.built.get(&state.target, &bundle.expected.release)?;
        let file = lease(&built);
        let (presence, _) = self.presence(&built, &bundle, Via::Private)?;
        if let Some(declared) = &built.plan.recipe().state {
            // From now on it may write there.
            let (place, mark) = (
                built.plan.binding().state_root(),
                Mark { generation: declared.schema_generation.clone(), untouched: false },
            );
            if let Err(error) = mark.write(place.as_path()) {
                if Mark::read(place.as_path())?.is_some_and(|mark| mark.untouched) {
                    // It would be taken for something that can be made anew.
                    return Err(error.into());
                }
                tracing::warn!(target = %state.target, "of which generation its state is cannot be written there: {error}");
            }
        }
        self.hand_over_state(state, &built, &grant.instance)?;
        let Bundle { expected, activation } = &bundle;
        match file.grant(&Lease::issue(expected, activation, &presence, grant.epoch, unix_millis())) {
            // What this version cannot read is nobody's lease, but in the way.
            Err(GrantError::Granted(_)) if file.current()?.is_none() => Ok(file.revoke()?),
            result => Ok(result?),
        }
    }

    /// Asks a process what it is. No answer, or a wrong one, is an answer too.
    fn challenge(&self, state: &State, member: Membership, via: Via) -> Result<Answer, Cause> {
        let bundle = Bundle::read(&self.options.paths.instance(&state.target, &member.instance))?;
        let built = self.built.get(&state.target, &bundle.expected.release)?;
        let granted = lease(&built).current().ok().flatten().filter(|lease| lease.instance == member.instance);
        let granted = granted.map(|lease| lease.epoch);
        let (mut moments, begin) = (MOMENTS.into_iter(), Instant::now());
        loop {
            let asked = super::host::now()?;
            let said = self.presence(&built, &bundle, via);
            if let Err(error) = &said {
                tracing::debug!(target = %state.target, "no presence: {}", runtime::error_chain(&**error));
            }
            let silent = said.as_ref().is_err_and(|error| is_silence(&**error));
            let supervised = built.plan.recipe().program.is_some();
            let said = match said {
                // A supervisor reports a program that is not healthy yet as degraded. The detail follows the nonce.
                Ok((presence, _)) if supervised && health(presence.state) == Health::Degraded => {
                    Err(presence.detail.split_once(' ').unwrap_or_default().1.to_owned())
                }
                Ok((presence, epoch)) => Ok(Presence { health: health(presence.state), epoch }),
                Err(error) => Err(runtime::error_chain(&*error)),
            };
            let settled = said
                .as_ref()
                .is_ok_and(|said| said.epoch == granted && (granted.is_none() || said.health != Health::Warming));
            match moments.next().filter(|_| !settled && !supervised && begin.elapsed() < SOON) {
                Some(moment) => std::thread::sleep(Duration::from_millis(moment)),
                None => {
                    let failed = said.as_ref().is_ok_and(|said| said.health == Health::Failed);
                    let in_vain = u32::from(silent || failed);
                    return Ok(Answer { instance: member.instance, via, asked, said, in_vain });
                }
            }
        }
    }

    /// What a process proves to be, and the number of the write lease that it has.
    pub(super) fn presence(
        &self,
        built: &Built,
        bundle: &Bundle,
        via: Via,
    ) -> Result<(idunn_runtime::Presence, Option<u64>), Cause> {
        let Bundle { expected, activation } = bundle;
        let challenge = Challenge::new("idunn", unix_millis())?;
        let presence = match (&expected.route, via) {
            (Some(route), Via::Private) => ask(&route.candidate_endpoint, &expected.target, &challenge, ANSWER)?,
            (Some(route), Via::Route) => ask(&route.stable_endpoint, &expected.target, &challenge, ANSWER)?,
            (None, _) => {
                let connection = self.drivers.reach(built.plan.binding(), &activation.instance)?;
                ask_over(connection, &expected.target, &challenge, ANSWER)?
            }
        };
        let granted = match presence.lease {
            None => None,
            // It may have been taken back since, and then says nothing any more.
            Some(_) => lease(built).current()?.filter(|lease| lease.instance == activation.instance),
        };
        let evidence = Evidence {
            expected,
            activation,
            anchor: &anchor(built.plan.binding().trust_anchor().as_path())?,
            lease: granted.as_ref().map(Lease::digest),
            challenge: Some(&challenge),
            after_sequence: 0,
            now: unix_millis(),
            limits: Limits::default(),
        };
        match evidence.against(&presence).first() {
            None => Ok((presence, granted.map(|lease| lease.epoch))),
            Some(disagreement) => Err(format!("the answer is refused: {disagreement}").into()),
        }
    }
}

/// Whether a process gave no answer, for a reason that is its own. What this host or an operator's file lacks is no fault
/// of it, nor is an answer that proves something else.
fn is_silence(error: &(dyn std::error::Error + 'static)) -> bool {
    use std::io::ErrorKind::{
        BrokenPipe, ConnectionAborted, ConnectionRefused, ConnectionReset, InvalidData, NotFound, TimedOut,
        UnexpectedEof, WouldBlock,
    };
    match error.downcast_ref::<AskError>() {
        Some(AskError::Connection { source, .. }) => matches!(
            source.kind(),
            BrokenPipe
                | ConnectionAborted
                | ConnectionRefused
                | ConnectionReset
                | InvalidData
                | NotFound
                | TimedOut
                | UnexpectedEof
                | WouldBlock
        ),
        Some(AskError::Refused { .. } | AskError::Answer(_)) => true,
        _ => false,
    }
}

fn health(health: idunn_runtime::Health) -> Health {
    match health {
        idunn_runtime::Health::Warming => Health::Warming,
        idunn_runtime::Health::Active => Health::Active,
        idunn_runtime::Health::Degraded => Health::Degraded,
        idunn_runtime::Health::Failed => Health::Failed,
    }
}

/// Makes a directory that everybody may read.
fn open_directory(path: &std::path::Path) -> std::io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    fs::DirBuilder::new().recursive(true).mode(0o755).create(path)
}

/// Removes a directory, so that nobody ever finds half of it under its name.
fn discard(path: &std::path::Path) -> std::io::Result<()> {
    let doomed = path.with_extension("old");
    let gone = |result: std::io::Result<()>| match result {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result,
    };
    gone(os_linux::tree::remove(&doomed))?;
    gone(fs::rename(path, &doomed))?;
    gone(os_linux::tree::remove(&doomed))
}
