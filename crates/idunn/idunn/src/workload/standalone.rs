//! Runs one command in a temporary sandbox of a `[program]`, while the program itself does not run there.
//!
//! The sandbox has the program's files, variables and secrets, but no signing key. Each target has one such sandbox at a
//! time, always with the same instance ID, so that the next caller stops one that a killed caller has left behind.

use super::supervisor::control::{self, Invocation};
use super::supervisor::{self, STANDALONE_ARGUMENT, Start};
use super::{Launch, Observed, StartOptions, Workload, providers};
use crate::build::BuiltRelease;
use crate::config::binding::SERVICE_KEY_ENV;
use crate::release::instance::{self, InstanceConfig};
use crate::release::secret_copies::{self, SecretCopy};
use crate::release::secrets::{self, Secrets};
use crate::state::access::{self, Access};
use crate::state::restore_point::Records;
use crate::store::StateStore;
use crate::system::command::{CancelToken, Deadline, lock};
use crate::system::paths::Paths;
use idunn_promotion::Backend;
use idunn_runtime::{Digest, INSTANCE_KEY_ENV, Name};
use runtime::{BackoffOptions, retry_blocking};
use std::fs::{self, File};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The timeout for each of these: the previous sandbox ends, the supervisor starts, and it exits after SIGKILL.
const TRANSITION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A running sandbox. Dropping it kills its processes.
pub(crate) struct Standalone {
    driver: Arc<dyn Workload>,
    instance: Digest,
    _lock: File,
}

impl Standalone {
    /// Starts the sandbox. For [`Access::ReadWrite`], the caller must hold the lock of the write lease.
    pub(crate) fn start(
        paths: &Paths,
        driver: Arc<dyn Workload>,
        helper_path: &Path,
        built: &BuiltRelease,
        state_access: Access,
    ) -> io::Result<Self> {
        let target = built.plan.target();
        let instance = Digest::of(format!("idunn.standalone.v1\0{}\0{target}", paths.state.display()));
        let sandbox = Self { driver, instance, _lock: lock_target(paths, target)? };
        sandbox.stop()?;
        let binding = built.plan.binding();
        let launch = launch(paths, built, instance, helper_path, state_access)?;
        let scratch = super::scratch::directories(built.plan.recipe(), &launch);
        let options =
            StartOptions { open_files: binding.workload.open_files.map(u64::from), remountable: None, scratch };
        sandbox.driver.start(&launch, &options).map_err(io::Error::other)?;
        let uid = retry(|| match sandbox.driver.observe(&instance).map_err(io::Error::other)? {
            Observed::Running(process) => Ok(process.uid),
            _ => Err(io::Error::other("the sandbox did not start")),
        })?;
        if state_access == Access::ReadWrite && built.plan.recipe().state.is_some() {
            access::transfer(binding.state_root().as_path(), uid)?;
        }
        Ok(sandbox)
    }

    /// Starts the command, like [`control::run`].
    pub(crate) fn run(&self, invocation: &Invocation, descriptors: &[BorrowedFd<'_>]) -> io::Result<UnixStream> {
        let send = || control::run(&*self.driver, &self.instance, invocation.clone(), descriptors);
        // The supervisor may not have created its socket yet.
        let is_starting =
            |error: &io::Error| matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused);
        retry_blocking(BackoffOptions::constant(POLL_INTERVAL), send, |error, attempts| {
            is_starting(error) && attempts.elapsed < TRANSITION_TIMEOUT
        })
    }

    /// Kills all processes of the sandbox, and removes it.
    pub(crate) fn stop(&self) -> io::Result<()> {
        retry(|| {
            self.driver.stop(&self.instance, Duration::ZERO)?;
            self.driver.remove(&self.instance)
        })
        .map_err(io::Error::other)
    }
}

impl Drop for Standalone {
    fn drop(&mut self) {
        // The next start repeats this, and reports the error.
        let _ = self.stop();
    }
}

/// Waits until no other command works on the target's state without its program, and takes the lock that says so.
pub(crate) fn lock_target(paths: &Paths, target: &Name) -> io::Result<File> {
    let directory = paths.runtime.join("commands");
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
    lock(&directory.join(target.as_str()), &Deadline::new(TRANSITION_TIMEOUT, CancelToken::default())).map_err(
        |error| {
            io::Error::other(format!(
                "cannot wait for another command of {target}: {error}; try again when it has ended"
            ))
        },
    )
}

fn launch(
    paths: &Paths,
    built: &BuiltRelease,
    instance: Digest,
    helper_path: &Path,
    state_access: Access,
) -> io::Result<Launch> {
    let binding = built.plan.binding();
    let release = binding.release_root().as_path().join(built.release.hex());
    // The sandbox has no identity, so the release stands in for the directory of its records.
    let config = InstanceConfig {
        member: Backend { instance, port_index: 0 },
        bundle: &release,
        release: release.clone(),
        activation_key: [0; 32],
        secrets: command_secrets(paths, built)?,
    };
    let mut launch = instance::launch(built, config).map_err(io::Error::other)?;
    for (name, endpoint) in providers::latest_variables(paths, built)? {
        launch.environment.entry(name).or_insert(endpoint);
    }
    launch.listen = None;
    launch.credentials.retain(|name, _| name != SERVICE_KEY_ENV && name != INSTANCE_KEY_ENV);
    let state_root = binding.state_root().as_path().to_owned();
    if state_access == Access::ReadWrite && built.plan.enforces_lease() {
        launch.read_only.retain(|path| *path != state_root);
        launch.read_write.push(state_root);
    }
    supervisor::wrap(&mut launch, &built.plan, Start::default(), helper_path, &release).map_err(|error| {
        let helper = helper_path.display();
        io::Error::new(error.kind(), format!("cannot use {helper}: {error}; `IDUNN_KEEPER` names another path"))
    })?;
    launch.arguments.insert(1, STANDALONE_ARGUMENT.to_owned());
    Ok(launch)
}

/// Returns the admitted secrets. While a deployment takes over or is undone, returns that deployment's instead, so that a
/// dump is loaded into the database that it came from.
fn command_secrets(paths: &Paths, built: &BuiltRelease) -> io::Result<Secrets> {
    let target = built.plan.target();
    let Some(state) = StateStore::new(&paths.state).target(target).map_err(io::Error::other)? else {
        return secrets::read(&built.plan);
    };
    let deployment = match Records::of(paths, target).restore_point()? {
        Some(point) => Some(point.deployment),
        None => state.controlling_transaction().map(|tx| tx.id.clone()),
    };
    if let Some(id) = deployment
        && let Some(secrets) = SecretCopy::of_deployment(paths, target, &id, &built.release).read(&built.plan)?
    {
        return Ok(secrets);
    }
    if state.current.is_some_and(|current| current.release.id == built.release) {
        return secret_copies::admitted_or_files(paths, &state, &built.plan);
    }
    secrets::read(&built.plan)
}

fn retry<T, E>(attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    retry_blocking(BackoffOptions::constant(POLL_INTERVAL), attempt, |_, attempts| {
        attempts.elapsed < TRANSITION_TIMEOUT
    })
}
