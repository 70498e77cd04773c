//! Runs the program that converts a service's data to a new format version (generation) during a deployment.
//!
//! The migration runs in the `Fencing` phase, after the current release has lost write access. It fills a
//! staging directory, whose content then becomes the data of the new process, the candidate. It can be restarted from
//! scratch until the candidate gets the write lease, the exclusive right to write that data.
//!
//! `TargetState` is the daemon's record of the service, not the service's data. The recipe in the repository declares
//! the migration, and the binding (the operator's configuration) names the directories.

use super::shared::{BoxError, Daemon};
use crate::build::BuiltRelease;
use crate::release::instance;
use crate::state::migration::{DataTransition, GenerationMarker, StagingDir, data_transition, launcher};
use crate::system::disk::{LOW_SPACE_MESSAGE, is_low_on_space};
use crate::util::atomic_file::replace_file;
use crate::workload::{Error, Observed, ProcessExit, StartOptions, Workload};
use idunn_promotion::{Migration, Phase, TargetState, Transaction};
use idunn_runtime::Digest;
use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Bounds of the exponential polling interval.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How much of a migration's output is saved.
const MAX_SAVED_OUTPUT_BYTES: usize = 64 << 10;

/// The context of one migration.
struct MigrationJob<'a> {
    /// The ID of the new service process that will use the data.
    candidate: &'a Digest,
    built: &'a BuiltRelease,
    driver: &'a dyn Workload,
    /// The ID of the process that runs the migration.
    instance: Digest,
    staging: StagingDir,
}

impl Daemon {
    /// Returns the status of the candidate's migration.
    pub(super) fn migration_status(
        &self,
        state: &TargetState,
        deployment: &Transaction,
    ) -> Result<Migration, BoxError> {
        match self.data_transition(state, deployment)? {
            Err(reason) => Ok(Migration::Failed(reason)),
            Ok(DataTransition::Keeps) => Ok(Migration::Done),
            Ok(DataTransition::Migrates) => match fs::read_to_string(self.result_path(state, &deployment.instance)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Migration::Pending),
                Ok(reason) if reason.is_empty() => Ok(Migration::Done),
                result => Ok(Migration::Failed(result?)),
            },
        }
    }

    /// Whether the candidate uses a migrated copy of the current release's state.
    pub(super) fn migrates(&self, state: &TargetState, deployment: &Transaction) -> Result<bool, BoxError> {
        Ok(self.data_transition(state, deployment)? == Ok(DataTransition::Migrates))
    }

    /// Determines whether the candidate keeps or migrates the state. The inner error means that it can do neither.
    fn data_transition(
        &self,
        state: &TargetState,
        deployment: &Transaction,
    ) -> Result<Result<DataTransition, String>, BoxError> {
        let Some(release) = deployment.release else { return Ok(Ok(DataTransition::Keeps)) };
        let previous =
            state.current.map(|current| self.release_store.get(&state.target, &current.release.id)).transpose()?;
        let next = self.release_store.get(&state.target, &release.id)?;
        Ok(data_transition(previous.as_ref().map(|previous| &previous.plan), &next.plan))
    }

    /// Returns the path of the migration's result file, which is empty on success and otherwise holds the error.
    fn result_path(&self, state: &TargetState, candidate: &Digest) -> PathBuf {
        self.options.paths.instance(&state.target, candidate).join("migration")
    }

    /// Runs a candidate's migration unless it has finished. Resumes one that an earlier daemon started.
    pub(super) fn migrate(&self, state: &TargetState, candidate: &Digest) -> Result<(), BoxError> {
        let result_path = self.result_path(state, candidate);
        if result_path.try_exists()? {
            return Ok(());
        }
        let built = self.release_of(state, candidate)?;
        let driver = self.drivers.workload(built.plan.binding())?;
        let instance = instance::migration_instance_id(candidate);
        let staging = StagingDir::of(built.plan.binding().state_root().as_path(), &instance);
        let job = MigrationJob { candidate, built: &built, driver: &*driver, instance, staging };
        let failure = self.run_migration(state, &job)?;
        if failure.is_some() {
            // Remove the output first. It may fill the disk on which the result has to be recorded.
            job.staging.remove()?;
        }
        // Record the result before removing the migration's process record. A restarted daemon that found neither would
        // migrate again, although the candidate may already have the output open.
        replace_file(&result_path, 0o600, failure.unwrap_or_default().as_bytes())?;
        Ok(driver.remove(&instance)?)
    }

    /// Starts or resumes the migration program and moves its output into place. Returns `Ok(None)` on success,
    /// `Ok(Some(reason))` for a permanent failure, and `Err` for a retryable one.
    fn run_migration(&self, state: &TargetState, job: &MigrationJob<'_>) -> Result<Option<String>, BoxError> {
        let early_write_message = || {
            "the candidate wrote to its state directory before it had the write lease: it must not create files \
             there at startup"
                .to_owned()
        };
        if !job.staging.is_complete()? {
            match job.driver.observe(&job.instance) {
                Ok(Observed::Absent) => {
                    if !self.migration_is_needed(state, job.candidate)? {
                        return Err("the deployment was abandoned".into());
                    }
                    if !job.staging.create()? {
                        return Ok(Some(early_write_message()));
                    }
                    let releases =
                        crate::release::InstalledReleases::open(job.built.plan.binding().release_root().as_path())?;
                    let release = releases.path(&job.built.release);
                    if let Some(previous_root) = &job.built.plan.binding().workload.previous_state_root {
                        super::handover::allow_reading(previous_root);
                    }
                    let mut launch = instance::migration(job.built, job.instance, release, job.staging.path())?;
                    if job.built.plan.recipe().program.is_some() {
                        // Run the script through the helper executable, which makes it the owner of its output.
                        launcher::wrap(&mut launch, &self.options.keeper, &job.staging.path())?;
                    }
                    match job.driver.start(&launch, &StartOptions::default()) {
                        Err(Error::Refused(reason)) => return Ok(Some(reason)),
                        result => result?,
                    }
                }
                // The migration process already exists. `Unsettled` means that it is starting or exiting.
                Ok(_) | Err(Error::Unsettled(..)) => {}
                Err(error) => return Err(error.into()),
            }
            if let Some(reason) = self.wait_for_migration(state, job)? {
                return Ok(Some(reason));
            }
        }
        let state = job.built.plan.recipe().state.as_ref().ok_or("the release has no state")?;
        let committed = job.staging.commit(&state.schema_generation)?;
        Ok(if committed { None } else { Some(early_write_message()) })
    }

    /// Waits for the migration process to exit. Returns the reason if it failed.
    fn wait_for_migration(&self, state: &TargetState, job: &MigrationJob<'_>) -> Result<Option<String>, BoxError> {
        let MigrationJob { driver, instance, .. } = job;
        let timeout_seconds = job.built.plan.binding().deadlines.migrating;
        let (started, mut interval) = (Instant::now(), MIN_POLL_INTERVAL);
        let timeout_message =
            || format!("it took longer than the {timeout_seconds} seconds that `deadlines.migrating` allows");
        let mut stop_reason = None;
        loop {
            let is_needed = self.migration_is_needed(state, job.candidate)?;
            if stop_reason.is_none() {
                let timed_out = started.elapsed() > Duration::from_secs(timeout_seconds.into());
                let low_on_space = is_low_on_space(&job.staging.path()).unwrap_or_default();
                stop_reason =
                    if low_on_space { Some(LOW_SPACE_MESSAGE.to_owned()) } else { timed_out.then(timeout_message) };
            }
            match driver.observe(instance) {
                Ok(Observed::Exited(_)) if !is_needed => {
                    driver.remove(instance)?;
                    job.staging.remove()?;
                    return Err("the deployment was abandoned".into());
                }
                Ok(Observed::Exited(exit_status)) => {
                    let output = driver.logs(instance, MAX_SAVED_OUTPUT_BYTES)?;
                    self.log_migration(state, &output);
                    return Ok(match exit_status {
                        _ if stop_reason.is_some() => stop_reason,
                        ProcessExit::Code(0) => None,
                        _ => Some(format!("its program {exit_status}{}", last_line(&output))),
                    });
                }
                Ok(Observed::Absent | Observed::LostToReboot) => {
                    driver.remove(instance)?;
                    return Err("the migration process was lost and will be restarted".into());
                }
                Ok(Observed::Running(_)) | Err(Error::Unsettled(..)) => {}
                Err(error) => return Err(error.into()),
            }
            if stop_reason.is_some() || !is_needed {
                driver.stop(instance, Duration::ZERO)?;
            }
            std::thread::sleep(interval);
            interval = (interval * 2).min(MAX_POLL_INTERVAL);
        }
    }

    /// Appends a migration's output to the build log.
    fn log_migration(&self, state: &TargetState, output: &[u8]) {
        let Some(deployment) = &state.deployment else { return };
        let mut text = b"==> migrating the state\n".to_vec();
        text.extend(output);
        let log = fs::File::options().append(true).open(self.builds.log(&deployment.id));
        if let Err(error) = log.and_then(|mut log| log.write_all(&text)) {
            tracing::warn!(target = %state.target, "cannot save the migration's output: {error}");
        }
    }

    /// Whether the deployment still needs the migration.
    fn migration_is_needed(&self, state: &TargetState, candidate: &Digest) -> Result<bool, BoxError> {
        let current = self.state_store.target(&state.target)?;
        let deployment = current.as_ref().and_then(|current| current.deployment.as_ref());
        Ok(deployment.is_some_and(|deployment| deployment.instance == *candidate && deployment.phase == Phase::Fencing))
    }

    /// Adds the file that records the generation to the current release's data, if an older version of Idunn wrote
    /// none.
    pub(super) fn ensure_generation_marker(&self, state: &TargetState) -> Result<(), BoxError> {
        let Some(current) = state.current else { return Ok(()) };
        let built = self.release_store.get(&state.target, &current.release.id)?;
        let root = built.plan.binding().state_root();
        match &built.plan.recipe().state {
            Some(declared) if GenerationMarker::read(root.as_path())?.is_none() => {
                Ok(GenerationMarker { generation: declared.schema_generation.clone(), untouched: false }
                    .write(root.as_path())?)
            }
            _ => Ok(()),
        }
    }

    /// Stops the migration of a removed candidate, if there is one, and removes its output.
    pub(super) fn clean_up_migration(
        &self,
        built: &BuiltRelease,
        driver: &dyn Workload,
        candidate: &Digest,
    ) -> Result<(), BoxError> {
        let instance = instance::migration_instance_id(candidate);
        let binding = built.plan.binding();
        if binding.workload.previous_state_root.is_none() {
            return Ok(());
        }
        match driver.observe(&instance) {
            Ok(Observed::Running(_)) | Err(Error::Unsettled(..)) => {
                driver.stop(&instance, Duration::ZERO)?;
                return Err("its migration is being stopped".into());
            }
            result => drop(result?),
        }
        driver.remove(&instance)?;
        let (staging, target) = (StagingDir::of(binding.state_root().as_path(), &instance), binding.target.clone());
        // Remove it in the background, because it may be large. If the daemon exits first, the next migration cleans
        // up.
        std::thread::spawn(move || {
            if let Err(error) = staging.remove() {
                tracing::warn!(%target, "cannot remove the migration output in {}: {error}", staging.path().display());
            }
        });
        Ok(())
    }
}

/// Formats the last non-empty line of a program's output as a suffix for an error message.
fn last_line(output: &[u8]) -> String {
    let output = String::from_utf8_lossy(output);
    output
        .lines()
        .rev()
        .find(|line| !line.trim().is_empty())
        .map(|line| format!(": {}", line.trim()))
        .unwrap_or_default()
}
