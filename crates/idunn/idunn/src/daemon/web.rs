//! Keeps the route of a static site, the maintenance route of a service that is down, and automatic certificates up to date.
//!
//! None affects which process may write, so the deployment state machine does not know of them. A target's thread
//! checks them whenever it has nothing else to do.

use super::shared::{BoxError, Daemon, create_traversable_directory};
use crate::build::BuiltRelease;
use crate::config::binding::Binding;
use crate::config::bindings::check_against_running;
use crate::config::document::Document;
use crate::route::certificates::ManagedCertificate;
use crate::route::{RouteEntry, Serving};
use crate::util::atomic_file::replace_file;
use durable_files::{ignore_not_found, remove_if_exists};
use idunn_promotion::TargetState;
use idunn_runtime::{Digest, Name};
use std::fs;
use std::sync::Arc;
use std::thread::JoinHandle;

/// The web tasks of one target.
#[derive(Default)]
pub(super) struct WebTasks {
    /// The thread that orders certificates.
    order: Option<JoinHandle<()>>,
    last_error: Option<String>,
}

impl WebTasks {
    /// Repairs the site's route, and starts an order if the certificate is due. The next call retries after an error.
    pub(super) fn tick(&mut self, daemon: &Arc<Daemon>, state: &TargetState) {
        let error = self.run(daemon, state).err().map(|error| runtime::error_chain(&*error));
        if let Some(error) = error.as_ref().filter(|_| error != self.last_error) {
            tracing::warn!(target = %state.target, "cannot update the route: {error}");
        }
        self.last_error = error;
    }

    fn run(&mut self, daemon: &Arc<Daemon>, state: &TargetState) -> Result<(), BoxError> {
        let release = state.serving().map(|current| current.release).or(state.site.map(|site| site.current));
        let built = release.map(|release| daemon.release_store.get(&state.target, &release.id)).transpose()?;
        // A deployment of a site sets the route itself.
        if state.deployment.as_ref().is_none_or(|deployment| !deployment.phase.is_advancing()) {
            daemon.set_site_route(&state.target, built.as_deref())?;
        }
        let stopped = if state.is_down() { state.current } else { None };
        let stopped =
            stopped.map(|current| daemon.release_store.get(&state.target, &current.release.id)).transpose()?;
        daemon.set_maintenance_route(&state.target, stopped.as_deref().filter(|built| daemon.can_answer_for(built)))?;
        let Some(built) = built else { return Ok(()) };
        if self.order.as_ref().is_some_and(|order| !order.is_finished()) {
            return Ok(());
        }
        let mut certificates = ManagedCertificate::all_of(&daemon.options.paths, built.plan.binding());
        certificates.iter().try_for_each(|certificate| daemon.load_certificate(certificate, &built))?;
        certificates.retain(|certificate| certificate.is_due(&built.release));
        if !certificates.is_empty() {
            let daemon = daemon.clone();
            let order = move || {
                let target = built.plan.target();
                for certificate in certificates {
                    match certificate.renew(built.release).and_then(|()| daemon.load_certificate(&certificate, &built))
                    {
                        Ok(()) => tracing::info!(target = %target, "installed a new certificate"),
                        Err(error) => {
                            tracing::warn!(target = %target, "cannot install a certificate: {}", runtime::error_chain(&*error));
                        }
                    }
                }
            };
            self.order = Some(std::thread::Builder::new().name("certificate".to_owned()).spawn(order)?);
        }
        Ok(())
    }
}

impl Daemon {
    /// Makes the proxy read a certificate that has been replaced.
    fn load_certificate(&self, certificate: &ManagedCertificate, built: &BuiltRelease) -> Result<(), BoxError> {
        if certificate.needs_reload()
            && let Some(driver) = self.drivers.route(built.plan.binding())?
        {
            driver.reload_certificates()?;
            certificate.mark_reloaded()?;
        }
        Ok(())
    }

    /// Whether a service that is down can keep its route. Another target may have taken its name or port, and a
    /// missing certificate would fail the proxy's reloads for all targets.
    fn can_answer_for(&self, stopped: &BuiltRelease) -> bool {
        let binding = stopped.plan.binding();
        let tls_files = binding.route.iter().flat_map(|route| [&route.tls_certificate_file, &route.tls_key_file]);
        tls_files.flatten().all(|file| file.as_path().exists())
            && check_against_running(binding, &self.state_store, &self.release_store).is_ok()
    }

    /// Answers for the host names of `stopped`, the release of a service that is down, or withdraws that route.
    fn set_maintenance_route(&self, target: &Name, stopped: Option<&BuiltRelease>) -> Result<(), BoxError> {
        let stopped = stopped.filter(|built| !built.plan.binding().public_names().is_empty());
        // This copy of the binding outlives the release's record, so that the route can always be withdrawn.
        let record = self.options.paths.state.join("maintenance-routes").join(format!("{target}.toml"));
        let recorded = ignore_not_found(fs::read(&record))?;
        let is_recorded = recorded.as_deref() == stopped.map(|built| built.plan.binding().text().as_bytes());
        if !is_recorded && let Some(text) = recorded {
            let old: Document<Binding> = Document::read_frozen(&record.display().to_string(), &text)?;
            if let Some((driver, route_entry)) =
                self.drivers.route(&old)?.zip(RouteEntry::for_maintenance(&old, Digest::of(text)))
            {
                driver.withdraw(&route_entry.route)?;
            }
            remove_if_exists(&record)?;
        }
        let Some(built) = stopped else { return Ok(()) };
        let binding = built.plan.binding();
        let route = self.drivers.route(binding)?.zip(RouteEntry::for_maintenance(binding, built.plan.id()));
        let (driver, route_entry) = route.ok_or("there is no route")?;
        if !is_recorded {
            record.parent().map_or(Ok(()), create_traversable_directory)?;
            replace_file(&record, 0o600, binding.text().as_bytes())?;
        }
        if driver.observe(&route_entry.route)?.as_ref() != Some(&route_entry) {
            driver.set(&route_entry, &Serving::for_maintenance(&self.options.paths, built)?)?;
        }
        Ok(())
    }

    /// Serves the route of `built` if that is a site with a route, and withdraws any other site route of the target.
    pub(super) fn set_site_route(&self, target: &Name, built: Option<&BuiltRelease>) -> Result<(), BoxError> {
        let site = built.filter(|built| built.plan.binding().is_site() && built.plan.binding().route.is_some());
        // This copy of the binding outlives the release's record, so that the route can always be withdrawn.
        let record = self.options.paths.state.join("site-routes").join(format!("{target}.toml"));
        let recorded = ignore_not_found(fs::read(&record))?;
        if let Some(text) = &recorded {
            let old: Document<Binding> = Document::read_frozen(&record.display().to_string(), text)?;
            // A service that has replaced the site may have taken over its route.
            let is_in_use = built
                .map(|built| built.plan.binding())
                .is_some_and(|new| (new.route_id(), new.route_config()) == (old.route_id(), old.route_config()));
            if !is_in_use && let Some((route, driver)) = old.route_id().zip(self.drivers.route(&old)?) {
                driver.withdraw(route)?;
            }
            if site.is_none() {
                remove_if_exists(&record)?;
            }
        }
        let Some(site) = site else { return Ok(()) };
        let binding = site.plan.binding();
        let route = self.drivers.route(binding)?.zip(RouteEntry::for_site(binding, site.plan.id()));
        let (driver, route_entry) = route.ok_or("there is no route")?;
        if recorded.as_deref() != Some(binding.text().as_bytes()) {
            record.parent().map_or(Ok(()), create_traversable_directory)?;
            replace_file(&record, 0o600, binding.text().as_bytes())?;
        }
        let serving = Serving::prepare(&self.options.paths, site)?;
        if driver.observe(&route_entry.route)?.as_ref() != Some(&route_entry) {
            driver.preflight(&route_entry, &serving)?;
            driver.set(&route_entry, &serving)?;
        }
        Ok(())
    }
}
