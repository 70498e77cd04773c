//! Brings a service's state forward: the release's own program makes it from what the one before wrote, which nobody can
//! write meanwhile. Until the candidate has the lease, all of it can begin anew.

use super::host::{Cause, Host};
use crate::build::Built;
use crate::disk::{LOW, is_low};
use crate::incarnation;
use crate::migration::{Mark, Place, Succession, launcher, succession};
use crate::replace::replace_file;
use crate::workload::{Ending, Error, Observed, Workload};
use idunn_promotion::{Migration, Phase, State, Transaction};
use idunn_runtime::Digest;
use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Between looks at a migration, first and last.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// Bytes of what a migration said that are kept.
const LAST_WORDS: usize = 64 << 10;

/// One migration, by what it needs.
struct Run<'a> {
    candidate: &'a Digest,
    built: &'a Built,
    driver: &'a dyn Workload,
    instance: Digest,
    place: Place,
}

impl Host {
    /// How the state stands that the candidate will write.
    pub(super) fn migration(&self, state: &State, tx: &Transaction) -> Result<Migration, Cause> {
        match self.succession(state, tx)? {
            Err(why) => Ok(Migration::Failed(why)),
            Ok(Succession::Keeps) => Ok(Migration::Done),
            Ok(Succession::Migrates) => match fs::read_to_string(self.outcome(state, &tx.instance)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Migration::Wanted),
                Ok(why) if why.is_empty() => Ok(Migration::Done),
                result => Ok(Migration::Failed(result?)),
            },
        }
    }

    /// Whether the candidate has state of its own, made from that of the admitted release.
    pub(super) fn migrates(&self, state: &State, tx: &Transaction) -> Result<bool, Cause> {
        Ok(self.succession(state, tx)? == Ok(Succession::Migrates))
    }

    fn succession(&self, state: &State, tx: &Transaction) -> Result<Result<Succession, String>, Cause> {
        let Some(sealed) = tx.sealed else { return Ok(Ok(Succession::Keeps)) };
        let before =
            state.admitted.map(|admitted| self.built.get(&state.target, &admitted.sealed.release)).transpose()?;
        let next = self.built.get(&state.target, &sealed.release)?;
        Ok(succession(before.as_ref().map(|before| &before.plan), &next.plan))
    }

    /// Where it is written how the migration for a candidate ended: nothing if well, else why not.
    fn outcome(&self, state: &State, candidate: &Digest) -> PathBuf {
        self.options.paths.instance(&state.target, candidate).join("migration")
    }

    /// Runs the migration for a candidate to its end, unless it is over. One that an earlier daemon began is taken up.
    pub(super) fn migrate(&self, state: &State, candidate: &Digest) -> Result<(), Cause> {
        let outcome = self.outcome(state, candidate);
        if outcome.try_exists()? {
            return Ok(());
        }
        let built = self.built_as(state, candidate)?;
        let driver = self.drivers.workload(built.plan.binding())?;
        let instance = incarnation::migration_of(candidate);
        let place = Place::of(built.plan.binding().state_root().as_path(), &instance);
        let run = Run { candidate, built: &built, driver: &*driver, instance, place };
        let failure = self.run_migration(state, &run)?;
        if failure.is_some() {
            // It may be what fills the disk on which this has to be recorded.
            run.place.remove()?;
        }
        // In this order: without either, it would begin anew under a candidate that may have opened what it made.
        replace_file(&outcome, 0o600, failure.unwrap_or_default().as_bytes())?;
        Ok(driver.remove(&instance)?)
    }

    /// Why it failed for good, if it did.
    fn run_migration(&self, state: &State, run: &Run<'_>) -> Result<Option<String>, Cause> {
        let early = || {
            "the candidate wrote where its state is before it was allowed to: it may make nothing there at its start"
                .to_owned()
        };
        if !run.place.is_whole()? {
            match run.driver.observe(&run.instance) {
                Ok(Observed::Absent) => {
                    if !self.is_wanted(state, run.candidate)? {
                        return Err("the deployment was given up".into());
                    }
                    if !run.place.make()? {
                        return Ok(Some(early()));
                    }
                    let releases = crate::release::Releases::open(run.built.plan.binding().release_root().as_path())?;
                    let release = releases.path(&run.built.release);
                    run.built
                        .plan
                        .binding()
                        .workload
                        .previous_state_root
                        .iter()
                        .for_each(super::handover::allow_reading);
                    let mut launch = incarnation::migration(run.built, run.instance, release, run.place.path())?;
                    if run.built.plan.recipe().program.is_some() {
                        launcher::wrap(&mut launch, &self.options.keeper, &run.place.path())?;
                    }
                    match run.driver.start(&launch) {
                        Err(Error::Refused(why)) => return Ok(Some(why)),
                        result => result?,
                    }
                }
                Ok(_) | Err(Error::Unsettled(..)) => {}
                Err(error) => return Err(error.into()),
            }
            if let Some(why) = self.attend_migration(state, run)? {
                return Ok(Some(why));
            }
        }
        let state = run.built.plan.recipe().state.as_ref().ok_or("the release has no state")?;
        Ok((!run.place.settle(&state.schema_generation)?).then(early))
    }

    /// Waits for the end of its program, and says why that failed, if it did.
    fn attend_migration(&self, state: &State, run: &Run<'_>) -> Result<Option<String>, Cause> {
        let Run { driver, instance, .. } = run;
        let seconds = run.built.plan.binding().deadlines.migrating;
        let (begin, mut pause) = (Instant::now(), FIRST_PAUSE);
        let too_long = || format!("it took longer than the {seconds} seconds that `deadlines.migrating` allows");
        let mut excess = None;
        loop {
            let wanted = self.is_wanted(state, run.candidate)?;
            if excess.is_none() {
                let late = begin.elapsed() > Duration::from_secs(seconds.into());
                let low = is_low(&run.place.path()).unwrap_or_default();
                excess = if low { Some(LOW.to_owned()) } else { late.then(too_long) };
            }
            match driver.observe(instance) {
                Ok(Observed::Exited(_)) if !wanted => {
                    driver.remove(instance)?;
                    run.place.remove()?;
                    return Err("the deployment was given up".into());
                }
                Ok(Observed::Exited(ending)) => {
                    let said = driver.logs(instance, LAST_WORDS)?;
                    self.log_migration(state, &said);
                    return Ok(match ending {
                        _ if excess.is_some() => excess,
                        Ending::Code(0) => None,
                        _ => Some(format!("its program {ending}{}", last_line(&said))),
                    });
                }
                Ok(Observed::Absent | Observed::LostToReboot) => {
                    driver.remove(instance)?;
                    return Err("it was lost, and begins anew".into());
                }
                Ok(Observed::Running(_)) | Err(Error::Unsettled(..)) => {}
                Err(error) => return Err(error.into()),
            }
            if excess.is_some() || !wanted {
                driver.stop(instance, Duration::ZERO)?;
            }
            std::thread::sleep(pause);
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
    }

    /// Keeps what a migration said with the log of the build.
    fn log_migration(&self, state: &State, said: &[u8]) {
        let Some(tx) = &state.deployment else { return };
        let mut text = b"==> bringing the state forward\n".to_vec();
        text.extend(said);
        let log = fs::File::options().append(true).open(self.builds.log(&tx.id));
        if let Err(error) = log.and_then(|mut log| log.write_all(&text)) {
            tracing::warn!(target = %state.target, "what the migration said is lost: {error}");
        }
    }

    /// Whether the candidate still waits for its state.
    fn is_wanted(&self, state: &State, candidate: &Digest) -> Result<bool, Cause> {
        let now = self.control.target(&state.target)?;
        let tx = now.as_ref().and_then(|now| now.deployment.as_ref());
        Ok(tx.is_some_and(|tx| tx.instance == *candidate && tx.phase == Phase::Fencing))
    }

    /// Writes beside the state of the admitted release of which generation it is, if an older version of Idunn did not.
    pub(super) fn mark_state(&self, state: &State) -> Result<(), Cause> {
        let Some(admitted) = state.admitted else { return Ok(()) };
        let built = self.built.get(&state.target, &admitted.sealed.release)?;
        let place = built.plan.binding().state_root();
        match &built.plan.recipe().state {
            Some(declared) if Mark::read(place.as_path())?.is_none() => {
                Ok(Mark { generation: declared.schema_generation.clone(), untouched: false }.write(place.as_path())?)
            }
            _ => Ok(()),
        }
    }

    /// Ends the migration for a candidate that is gone, if there is one, and removes what it left.
    pub(super) fn end_migration(&self, built: &Built, driver: &dyn Workload, candidate: &Digest) -> Result<(), Cause> {
        let instance = incarnation::migration_of(candidate);
        let binding = built.plan.binding();
        if binding.workload.previous_state_root.is_none() {
            return Ok(());
        }
        match driver.observe(&instance) {
            Ok(Observed::Running(_)) | Err(Error::Unsettled(..)) => {
                driver.stop(&instance, Duration::ZERO)?;
                return Err("its migration is being ended".into());
            }
            result => drop(result?),
        }
        driver.remove(&instance)?;
        let (place, target) = (Place::of(binding.state_root().as_path(), &instance), binding.target.clone());
        // Beside the rest, because it may be much. What an ended daemon leaves of it goes with the next migration.
        std::thread::spawn(move || {
            if let Err(error) = place.remove() {
                tracing::warn!(%target, "what a migration left stays in {}: {error}", place.path().display());
            }
        });
        Ok(())
    }
}

/// The line that tells why a program failed, if any does, to follow how it ended.
fn last_line(said: &[u8]) -> String {
    let said = String::from_utf8_lossy(said);
    said.lines().rev().find(|line| !line.trim().is_empty()).map(|line| format!(": {}", line.trim())).unwrap_or_default()
}
