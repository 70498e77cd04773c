//! Performs the effects (actions on the host) that the deployment state machine requests for a target, which is a
//! service or static site. Every effect is idempotent.
//!
//! An *instance* is one start of a process. It gets its own key and certificate, with which it signs its health
//! reports. The *write lease* lets one instance at a time write the service's data. Settings come from the release's
//! *recipe* (the repository's build and run instructions) and *binding* (the operator's configuration).

use super::configuration::check_commit_can_stay;
use super::handover::allow_reading;
use super::observe::symlink_switch;
use super::shared::{BoxError, Daemon, create_traversable_directory, lease_file};
use crate::build::{BuiltRelease, CommitChoice, Reuse};
use crate::config::binding::Binding;
use crate::config::bindings::check_against_running;
use crate::odin::presence;
use crate::provision::{self, read_trust_anchor};
use crate::release::instance::{self, InstanceConfig};
use crate::route;
use crate::state::migration::{GenerationMarker, StagingDir};
use crate::state::restore_point::Records;
use crate::util::atomic_file::replace_file;
use crate::workload::supervisor;
use crate::workload::{Observed, StartOptions, Workload};
use idunn_promotion::{
    Backend, Effect, Grant, Health, Operation, Preflight, ProbeResult, ReportedStatus, TargetState, Via,
};
use idunn_runtime::{
    Challenge, Digest, GrantError, IdentityBundle, InstanceCertificate, Lease, Limits, Name, ProbeError,
    ReportVerifier, Role, SigningKey, new_seed, request_health_report, request_health_report_over, unix_millis,
};
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// A probe is not retried after this time.
const RETRY_WINDOW: Duration = Duration::from_secs(1);

/// How much of an exited process's output is saved.
const MAX_SAVED_OUTPUT_BYTES: usize = 64 << 10;

/// Delays between probes to a process that has not yet noticed a change of its lease.
const RETRY_DELAYS_MILLIS: [u64; 6] = [10, 20, 40, 80, 160, 320];

/// The result of an effect.
pub(super) enum EffectOutput {
    Nothing,
    Probe(ProbeResult),
    Preflight(Preflight),
}

impl Daemon {
    /// Performs one effect.
    pub(super) fn perform(&self, state: &TargetState, effect: &Effect) -> Result<EffectOutput, BoxError> {
        match effect {
            // Send a health probe, directly or through the proxy.
            Effect::Probe { backend, via } => {
                return Ok(EffectOutput::Probe(self.probe(state, *backend, *via)?));
            }
            Effect::Preflight(backend) => return Ok(EffectOutput::Preflight(self.preflight(state, *backend)?)),
            Effect::Build(id) => self.start_build(state, id)?,
            Effect::Install(release) => self.install(state, release)?,
            Effect::Prune(release) => {
                let roots = self.release_roots(&self.referenced_releases(state)?)?;
                roots.iter().try_for_each(|root| root.prune(release))?;
            }
            Effect::RemoveWorkspace(id) => self.builds.remove_workspace(id)?,
            Effect::Start { backend, release } => self.start_instance(state, *backend, release)?,
            Effect::Stop(instance) => {
                let built = self.release_of(state, instance)?;
                let grace = self.options.stop_grace + built.plan.recipe().worker_stop_time();
                self.drivers.workload(built.plan.binding())?.stop(instance, grace)?;
            }
            Effect::Remove(instance) => {
                let built = self.release_of(state, instance)?;
                let driver = self.drivers.workload(built.plan.binding())?;
                self.clean_up_migration(&built, &*driver, instance)?;
                self.save_exit_log(state, instance, &*driver);
                if !built.plan.recipe().needs_write_lease()
                    && let Err(error) = self.record_interrupted_tasks(state, instance)
                {
                    tracing::warn!(target = %state.target, "cannot update the incidents: {}", runtime::error_chain(&*error));
                }
                driver.remove(instance)?;
                remove_directory(&self.options.paths.instance(&state.target, instance))?;
            }
            Effect::Migrate(candidate) => self.migrate(state, candidate)?,
            &Effect::RevokeLease => {
                self.lease_files(&self.referenced_releases(state)?)
                    .iter()
                    .try_for_each(|file| self.revoke_lease(state, file))?;
                super::failpoints::crash_point("revoked");
            }
            Effect::Grant(grant) => {
                self.grant_lease(state, *grant)?;
                super::failpoints::crash_point("granted");
            }
            Effect::Route(backend) => self.set_route(state, *backend)?,
            &Effect::RemoveRoute => {
                let releases_in_use = self.referenced_releases(state)?;
                self.update_firewall(&releases_in_use, None)?;
                for (id, driver, _) in self.routes(&releases_in_use)? {
                    driver.withdraw(&id)?;
                }
            }
            // Publish a static site by switching its symlink.
            Effect::SwitchSymlink(release) => {
                let built = self.release_store.get(&state.target, release)?;
                self.set_site_route(&state.target, Some(&built))?;
                symlink_switch(&built).apply()?;
            }
            // Update the list of processes for service discovery.
            Effect::Publish(entries) => self.publish(state, entries)?,
        }
        Ok(EffectOutput::Nothing)
    }

    /// Saves an exited process's output before its instance is removed, because it may explain a failed deployment.
    fn save_exit_log(&self, state: &TargetState, instance: &Digest, driver: &dyn Workload) {
        let path = self.options.paths.exit_log(&state.target);
        let save = || -> Result<(), BoxError> {
            let output = driver.logs(instance, MAX_SAVED_OUTPUT_BYTES)?;
            if !output.is_empty() {
                path.parent().map_or(Ok(()), create_traversable_directory)?;
                let existing_log = fs::read(&path).unwrap_or_default();
                let text = crate::store::exit_log::append(
                    &String::from_utf8_lossy(&existing_log),
                    instance,
                    &String::from_utf8_lossy(&output),
                );
                replace_file(&path, 0o600, text.as_bytes())?;
            }
            Ok(())
        };
        if let Err(error) = save() {
            tracing::warn!(target = %state.target, "cannot save the output of {instance}: {}", runtime::error_chain(&*error));
        }
    }

    /// The release that a process was started from.
    pub(super) fn release_of(&self, state: &TargetState, instance: &Digest) -> Result<Arc<BuiltRelease>, BoxError> {
        let bundle = IdentityBundle::read(&self.options.paths.instance(&state.target, instance))?;
        Ok(self.release_store.get(&state.target, &bundle.spec.release)?)
    }

    /// Starts the build of a deployment. Checks the host first, so that missing resources fail before a long build.
    fn start_build(&self, state: &TargetState, id: &Name) -> Result<(), BoxError> {
        if state.deployment.as_ref().is_some_and(|deployment| deployment.kind == Operation::Rollback) {
            return Ok(match self.rollback_release(state, id) {
                Ok(built) => self.builds.reuse(id, &built),
                Err(error) => self.builds.mark_failed(id, runtime::error_chain(&*error)),
            }?);
        }
        let binding = self.bindings.of(&state.target)?;
        // If the current release's record is unreadable, build a new release.
        let current = self.current_build(state);
        let mut commit = CommitChoice::Selected;
        if Records::of(&self.options.paths, &state.target).keeps_commit(id)? {
            let checked = match &current {
                Some(current) => check_commit_can_stay(current, &binding),
                None => Err(format!("no release is in service: run `idunn up {}`", state.target)),
            };
            if let Err(reason) = checked {
                return Ok(self.builds.mark_failed(id, reason)?);
            }
            commit = CommitChoice::Current;
        }
        self.record_binding(state, id, &binding);
        if let Err(conflict) = check_against_running(&binding, &self.state_store, &self.release_store) {
            return Ok(self.builds.mark_failed(id, conflict)?);
        }
        let problems = provision::check_host(&binding, &self.drivers);
        let fatal: Vec<String> =
            problems.into_iter().filter(|problem| problem.fatal).map(|problem| problem.text).collect();
        if !fatal.is_empty() {
            return Ok(self.builds.mark_failed(id, format!("this host is not ready for it: {}", fatal.join("; ")))?);
        }
        let reuse = if state.deployment.as_ref().is_some_and(|deployment| deployment.kind == Operation::Redeploy) {
            Reuse::Nothing
        } else if self.secrets_changed(state) {
            Reuse::Artifacts
        } else {
            Reuse::Release
        };
        Ok(self.builds.start(id, &binding, current, reuse, commit)?)
    }

    fn install(&self, state: &TargetState, release: &Digest) -> Result<(), BoxError> {
        let built = self.release_store.get(&state.target, release)?;
        let releases = crate::release::InstalledReleases::open(built.plan.binding().release_root().as_path())?;
        // `manifest.transaction` is the ID of the deployment that built the release.
        Ok(releases.install(release, &self.builds.release_dir(&built.manifest.transaction))?)
    }

    fn start_instance(&self, state: &TargetState, backend: Backend, release: &Digest) -> Result<(), BoxError> {
        let built = self.release_store.get(&state.target, release)?;
        let binding = built.plan.binding();
        let driver = self.drivers.workload(binding)?;
        if driver.observe(&backend.instance)? != Observed::Absent {
            return Ok(());
        }
        if binding.workload.previous_state_root.is_some() {
            StagingDir::clear(binding.state_root().as_path())?;
        }
        // The trust anchor is the service's long-term public key.
        let anchor = read_trust_anchor(binding)?;
        let mut spec = instance::process_spec(&built, backend.port_index, anchor.signer);
        self.assign_providers(state, &backend.instance, &mut spec);
        let provider_variables = crate::workload::providers::endpoint_variables(&spec);
        let uses_cultlib = instance::cultlib::is_used_by(&built.plan);
        if uses_cultlib {
            spec = instance::cultlib::adapt_spec(spec, &built.plan)?;
        }
        // No earlier attempt started the process, so its instance key can be replaced.
        let instance_key_seed = new_seed()?;
        let key = SigningKey::from_seed(Role::Instance, &instance_key_seed).public_key();
        let certificate = InstanceCertificate::issue(&spec, backend.instance, key, unix_millis(), &self.signing_key);
        let bundle = self.options.paths.instance(&state.target, &backend.instance);
        self.write_bundle(&bundle, &IdentityBundle { spec, certificate })?;
        let secrets = self.load_secrets(state, &built, &backend.instance)?;
        if built.plan.recipe().state.is_some() && built.plan.recipe().program.is_none() {
            allow_reading(&binding.state_root());
        }
        if built.plan.recipe().needs_write_lease() {
            // The directory is world-readable, so that the service can watch its lease.
            binding.write_lease_record().as_path().parent().map_or(Ok(()), create_public_directory)?;
        }
        let releases = crate::release::InstalledReleases::open(binding.release_root().as_path())?;
        let release = releases.path(release);
        let config =
            InstanceConfig { member: backend, bundle: &bundle, release, activation_key: instance_key_seed, secrets };
        let mut launch = instance::launch(&built, config)?;
        for (name, endpoint) in provider_variables {
            launch.environment.entry(name).or_insert(endpoint);
        }
        if uses_cultlib {
            instance::cultlib::adapt_launch(&mut launch);
            super::cultlib::set_permissions(&built.plan, &bundle)?;
        }
        // An ordinary program runs under a supervisor, which is part of the helper executable `keeper`. Its settings
        // depend on the deployment or restart (the transaction) that starts it.
        let start = self.plan_start(state, &built, &backend.instance)?;
        supervisor::wrap(&mut launch, &built.plan, start, &self.options.keeper, &bundle)?;
        let options = StartOptions {
            open_files: binding.workload.open_files.map(u64::from),
            remountable: built.plan.enforces_lease().then(|| binding.state_root().as_path().to_owned()),
            scratch: crate::workload::scratch::directories(built.plan.recipe(), &launch),
        };
        Ok(driver.start(&launch, &options)?)
    }

    /// Atomically writes the files that tell an instance its identity.
    fn write_bundle(&self, directory: &std::path::Path, bundle: &IdentityBundle) -> Result<(), BoxError> {
        let staged = directory.with_extension("new");
        remove_directory(&staged)?;
        remove_directory(directory)?;
        directory.parent().map_or(Ok(()), create_traversable_directory)?;
        create_public_directory(&staged)?;
        bundle.write(&staged)?;
        Ok(fs::rename(staged, directory)?)
    }

    /// Checks that the route could be pointed at `backend`, without changing it.
    fn preflight(&self, state: &TargetState, backend: Backend) -> Result<Preflight, BoxError> {
        let built = self.release_of(state, &backend.instance)?;
        let binding = built.plan.binding();
        let route = self.drivers.route(binding)?.zip(instance::route_entry(binding, backend));
        let (driver, route_entry) = route.ok_or("there is no route")?;
        match route::firewall::check(binding)
            .and_then(|()| driver.preflight(&route_entry, &route::Serving::prepare(&self.options.paths, &built)?))
        {
            Ok(()) => Ok(Preflight { backend, rejection: None }),
            Err(route::Error::Refused(reason)) => Ok(Preflight { backend, rejection: Some(reason) }),
            Err(error) => Err(error.into()),
        }
    }

    /// Points the route at `backend`, updates the firewall, and removes any other routes of the target.
    fn set_route(&self, state: &TargetState, backend: Backend) -> Result<(), BoxError> {
        let built = self.release_of(state, &backend.instance)?;
        let binding = built.plan.binding();
        let route = self.drivers.route(binding)?.zip(instance::route_entry(binding, backend));
        let (driver, route_entry) = route.ok_or("there is no route")?;
        self.announce_successor(state, &route_entry)?;
        driver.set(&route_entry, &route::Serving::prepare(&self.options.paths, &built)?)?;
        let releases_in_use = self.referenced_releases(state)?;
        self.update_firewall(&releases_in_use, Some(binding))?;
        for (id, other, _) in self.routes(&releases_in_use)? {
            if id != route_entry.route || !Arc::ptr_eq(&other, &driver) {
                other.withdraw(&id)?;
            }
        }
        Ok(())
    }

    /// Opens the firewall for the `active` binding's endpoint, and closes it for those of the target's other releases.
    fn update_firewall(&self, releases_in_use: &[Arc<BuiltRelease>], active: Option<&Binding>) -> Result<(), BoxError> {
        let active_route = active.and_then(|binding| binding.route.as_ref());
        for binding in releases_in_use.iter().map(|built| built.plan.binding()) {
            let set = binding.route.as_ref().and_then(|route| route.firewall_set.as_ref());
            let Some((set, id)) = set.zip(binding.route_id()) else { continue };
            let route_to_allow = active_route.filter(|route| route.firewall_set.as_ref() == Some(set));
            let route_to_allow = route_to_allow.filter(|_| active.and_then(Binding::route_id) == Some(id));
            self.firewall.set_allowed(set, id, route_to_allow.map(|route| &route.stable_endpoint))?;
        }
        Ok(())
    }

    /// Whether the firewall is open for this instance's endpoint.
    pub(super) fn firewall_is_open(&self, state: &TargetState, instance: &Digest) -> Result<bool, BoxError> {
        if !self.options.paths.instance(&state.target, instance).try_exists()? {
            // A removed instance needs no firewall entry.
            return Ok(true);
        }
        let built = self.release_of(state, instance)?;
        let binding = built.plan.binding();
        let Some((route, id)) = binding.route.as_ref().zip(binding.route_id()) else { return Ok(true) };
        let Some(set) = &route.firewall_set else { return Ok(true) };
        Ok(self.firewall.is_allowed(set, id, &route.stable_endpoint)?)
    }

    /// Verifies the process's identity, gives it write access to the state directory, and writes the lease record.
    fn grant_lease(&self, state: &TargetState, grant: Grant) -> Result<(), BoxError> {
        let bundle = IdentityBundle::read(&self.options.paths.instance(&state.target, &grant.instance))?;
        let built = self.release_store.get(&state.target, &bundle.spec.release)?;
        let file = lease_file(&built);
        if file.current()?.is_none() && self.had_cultlib_grant(&state.target, &grant.instance)? {
            tracing::warn!(target = %state.target, "stopping a CultLib process, because its lease record is missing");
            return Ok(self.drivers.workload(built.plan.binding())?.stop(&grant.instance, self.options.stop_grace)?);
        }
        if file.current()?.is_none() && !file.is_free()? {
            // A command may hold the lock, and must keep its access to the state.
            return Err("another process holds the lock of the write lease".into());
        }
        let (report, _) = self.verified_report(&built, &bundle, Via::Private)?;
        if let Some(declared) = &built.plan.recipe().state {
            // Mark the service's data as used, because the process can write from now on.
            let path = built.plan.binding().state_root();
            let marker = GenerationMarker { generation: declared.schema_generation.clone(), untouched: false };
            if let Err(error) = marker.write(path.as_path()) {
                if GenerationMarker::read(path.as_path())?.is_some_and(|marker| marker.untouched) {
                    // `untouched` says that no service has written to the data, so a later migration could discard it.
                    return Err(error.into());
                }
                tracing::warn!(target = %state.target, "cannot write the state generation marker: {error}");
            }
        }
        self.hand_over_state(state, &built, &grant.instance)?;
        let (spec, certificate) = (&bundle.spec, &bundle.certificate);
        if spec.is_for_cultlib() {
            self.mark_cultlib_writer(&state.target, &grant.instance)?;
        }
        match file.grant(&Lease::issue(spec, certificate, &report, grant.epoch, unix_millis())) {
            // An unreadable lease record grants nothing but blocks a new one, so remove it.
            Err(GrantError::Granted(_)) if file.current()?.is_none() => Ok(file.revoke()?),
            Ok(()) if spec.is_for_cultlib() => Ok(self.mark_cultlib_grant(&state.target, &grant.instance)?),
            result => Ok(result?),
        }
    }

    /// Sends a health probe. The response is a signed health report, which messages call a "presence". A missing or
    /// invalid response is a result, not an error.
    fn probe(&self, state: &TargetState, backend: Backend, via: Via) -> Result<ProbeResult, BoxError> {
        let bundle = IdentityBundle::read(&self.options.paths.instance(&state.target, &backend.instance))?;
        let built = self.release_store.get(&state.target, &bundle.spec.release)?;
        let held_lease = lease_file(&built).current().ok().flatten().filter(|lease| lease.instance == backend.instance);
        let granted_epoch = held_lease.map(|lease| lease.epoch);
        let (mut delays, started) = (RETRY_DELAYS_MILLIS.into_iter(), Instant::now());
        loop {
            let sent_at = super::shared::now()?;
            let response = self.verified_report(&built, &bundle, via);
            if let Err(error) = &response {
                tracing::debug!(target = %state.target, "no presence: {}", runtime::error_chain(&**error));
            }
            if let Ok((report, _)) = &response {
                self.pending_reports.add_health(state, &built, &bundle, report)?;
            }
            let unresponsive = response.as_ref().is_err_and(|error| is_unresponsive(&**error));
            let supervised = built.plan.recipe().program.is_some();
            let response = match response {
                // Idunn's supervisor, which runs ordinary programs, reports one that is not healthy yet as degraded.
                Ok((report, _)) if supervised && convert_health(report.state) == Health::Degraded => {
                    let (_nonce, reason) = report.detail.split_once(' ').unwrap_or_default();
                    Err(reason.to_owned())
                }
                Ok((report, epoch)) => Ok(ReportedStatus { health: convert_health(report.state), lease_epoch: epoch }),
                Err(error) => Err(runtime::error_chain(&*error)),
            };
            let reflects_lease = response.as_ref().is_ok_and(|response| {
                response.lease_epoch == granted_epoch && (granted_epoch.is_none() || response.health != Health::Warming)
            });
            // CultLib accepts a lease only if it names one of the process's last 64 warming reports.
            let may_retry = !supervised && !bundle.spec.is_for_cultlib();
            let should_retry = !reflects_lease && may_retry && started.elapsed() < RETRY_WINDOW;
            match delays.next().filter(|_| should_retry) {
                Some(delay) => std::thread::sleep(Duration::from_millis(delay)),
                None => {
                    let failed = response.as_ref().is_ok_and(|response| response.health == Health::Failed);
                    // The caller adds this to the count of earlier failures.
                    let failure_count = u32::from(unresponsive || failed);
                    return Ok(ProbeResult {
                        instance: backend.instance,
                        via,
                        sent_at,
                        response,
                        consecutive_failures: failure_count,
                    });
                }
            }
        }
    }

    /// Returns a process's verified health report, and the sequence number (epoch) of the write lease that it holds.
    pub(super) fn verified_report(
        &self,
        built: &BuiltRelease,
        bundle: &IdentityBundle,
        via: Via,
    ) -> Result<(idunn_runtime::HealthReport, Option<u64>), BoxError> {
        if via == Via::Route {
            return self.challenge(built, bundle, via);
        }
        match published_report(built, bundle) {
            // A process that waits for its lease may answer no challenge, and expects the lease to name this report.
            Some((report, None)) if bundle.spec.needs_write_lease => Ok((report, None)),
            published => self.challenge(built, bundle, via).or_else(|error| published.ok_or(error)),
        }
    }

    /// Sends a challenge and verifies the response.
    fn challenge(
        &self,
        built: &BuiltRelease,
        bundle: &IdentityBundle,
        via: Via,
    ) -> Result<(idunn_runtime::HealthReport, Option<u64>), BoxError> {
        let (spec, certificate) = (&bundle.spec, &bundle.certificate);
        let challenge = Challenge::new("idunn", unix_millis())?;
        let report = match (&spec.route, via) {
            (Some(route), Via::Private) => {
                request_health_report(&route.candidate_endpoint, &spec.target, &challenge, PROBE_TIMEOUT)?
            }
            (Some(route), Via::Route) => {
                request_health_report(&route.stable_endpoint, &spec.target, &challenge, PROBE_TIMEOUT)?
            }
            (None, _) => {
                let connection = self.drivers.connect_probe_socket(built.plan.binding(), &certificate.instance)?;
                request_health_report_over(connection, &spec.target, &challenge, PROBE_TIMEOUT)?
            }
        };
        let granted = match report.lease {
            None => None,
            // The lease may have been revoked since the response.
            Some(_) => lease_file(built).current()?.filter(|lease| lease.instance == certificate.instance),
        };
        let verifier = ReportVerifier {
            expected: spec,
            activation: certificate,
            anchor: &read_trust_anchor(built.plan.binding())?,
            lease: granted.as_ref().map(Lease::digest),
            challenge: Some(&challenge),
            after_sequence: 0,
            now: unix_millis(),
            limits: Limits::default(),
        };
        match verifier.failed_checks(&report).first() {
            None => Ok((report, granted.map(|lease| lease.epoch))),
            Some(failed_check) => Err(format!("invalid presence response: {failed_check}").into()),
        }
    }
}

/// Returns the report that a process has published to Odin, and the epoch of its lease, if the report is valid now.
fn published_report(
    built: &BuiltRelease,
    bundle: &IdentityBundle,
) -> Option<(idunn_runtime::HealthReport, Option<u64>)> {
    let report = presence::latest(&bundle.spec, &bundle.certificate)?;
    let lease = if bundle.spec.needs_write_lease { lease_file(built).current().ok()? } else { None };
    let granted = lease.filter(|lease| lease.instance == bundle.certificate.instance);
    let anchor = read_trust_anchor(built.plan.binding()).ok()?;
    let verifier = ReportVerifier {
        expected: &bundle.spec,
        activation: &bundle.certificate,
        anchor: &anchor,
        lease: granted.as_ref().map(Lease::digest),
        challenge: None,
        after_sequence: 0,
        now: unix_millis(),
        limits: presence::limits(&report),
    };
    let is_valid = verifier.failed_checks(&report).is_empty();
    is_valid.then_some((report, granted.map(|lease| lease.epoch)))
}

/// Whether the process itself failed to respond. Problems of the host or its configuration, and identity mismatches, do
/// not count.
fn is_unresponsive(error: &(dyn std::error::Error + 'static)) -> bool {
    use std::io::ErrorKind::{
        BrokenPipe, ConnectionAborted, ConnectionRefused, ConnectionReset, InvalidData, NotFound, TimedOut,
        UnexpectedEof, WouldBlock,
    };
    match error.downcast_ref::<ProbeError>() {
        Some(ProbeError::Connection { source, .. }) => matches!(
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
        // The process returned an HTTP error status or an invalid response.
        Some(ProbeError::Refused { .. } | ProbeError::Answer(_)) => true,
        _ => false,
    }
}

fn convert_health(health: idunn_runtime::Health) -> Health {
    match health {
        idunn_runtime::Health::Warming => Health::Warming,
        idunn_runtime::Health::Active => Health::Active,
        idunn_runtime::Health::Degraded => Health::Degraded,
        idunn_runtime::Health::Failed => Health::Failed,
    }
}

/// Creates a world-readable directory.
fn create_public_directory(path: &std::path::Path) -> std::io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    fs::DirBuilder::new().recursive(true).mode(0o755).create(path)
}

/// Removes a directory. Renames it first, so that readers never see it partly removed.
fn remove_directory(path: &std::path::Path) -> std::io::Result<()> {
    let trash = path.with_extension("old");
    let ignore_missing = |result: std::io::Result<()>| match result {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result,
    };
    ignore_missing(os_linux::tree::remove(&trash))?;
    ignore_missing(fs::rename(path, &trash))?;
    ignore_missing(os_linux::tree::remove(&trash))
}
