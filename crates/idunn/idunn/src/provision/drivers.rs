//! Runs the self-checks of a target's drivers. The operator must fix any problem that they find.
//!
//! The binding (the operator's configuration of a service or site) selects the drivers: runners sandbox the build, the
//! workload driver runs the process, and the route driver forwards client traffic.

use super::{Requirement, RequirementStatus};
use crate::build::runner;
use crate::config::binding::Binding;
use crate::daemon::Drivers;
use crate::release::instance;
use crate::route;
use idunn_promotion::Backend;
use idunn_runtime::Digest;

/// Checks every runner, workload driver and route driver that a binding uses.
pub(super) fn requirements(binding: &Binding, drivers: &Drivers) -> Vec<Requirement> {
    let driver = |description: String, status| Requirement::Driver { description, status };
    let runners = binding.runners.iter().map(|(name, runner)| {
        let status = runner::check(runner).map_or_else(RequirementStatus::Invalid, |()| RequirementStatus::Present);
        driver(format!("build runner {name}"), status)
    });
    let mut requirements: Vec<Requirement> = runners.collect();
    if !binding.is_site() {
        let status = match drivers.workload(binding).and_then(|workload| workload.check()) {
            Ok(warnings) if warnings.is_empty() => RequirementStatus::Present,
            Ok(warnings) => RequirementStatus::Warning(warnings.join("; ")),
            Err(error) => RequirementStatus::Invalid(runtime::error_chain(&error)),
        };
        requirements.push(driver("workload driver".to_owned(), status));
    }
    if let Some(route) = &binding.route {
        let status = match check_route(binding, drivers) {
            // `Unsettled` means that the proxy is running but busy.
            Ok(()) | Err(route::Error::Unsettled(..)) => RequirementStatus::Present,
            Err(error) => RequirementStatus::Invalid(runtime::error_chain(&error)),
        };
        requirements.push(driver(format!("route from {}", route.stable_endpoint), status));
    }
    requirements
}

/// Checks that the route could be set up, by a dry run with a placeholder backend on the first private
/// port.
fn check_route(binding: &Binding, drivers: &Drivers) -> Result<(), route::Error> {
    route::firewall::check(binding)?;
    let placeholder = Backend { instance: Digest::of("preflight"), port_index: 0 };
    let mut route_entry = instance::route_entry(binding, placeholder);
    // A site has no private port, and nginx rejects port 0.
    if let Some(route_entry) = route_entry.as_mut().filter(|_| binding.is_site()) {
        route_entry.backend.set_port(1);
    }
    // An automatic certificate may not exist yet, so the deployment checks such a virtual host later.
    let route = binding.route.as_ref();
    let uses_acme = route.is_some_and(|route| {
        route.tls_key_file.is_none() && route.public_url.as_ref().is_some_and(|url| url.parts().0)
    });
    let host = route::VirtualHost::of(binding).filter(|_| !uses_acme);
    match drivers.route(binding)?.zip(route_entry) {
        Some((driver, route_entry)) => driver.preflight(&route_entry, &route::Serving::for_host(host)),
        None => Ok(()),
    }
}
