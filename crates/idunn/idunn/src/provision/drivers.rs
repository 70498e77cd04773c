//! Runs the self-checks of a target's drivers. The operator must fix any problem that they find.
//!
//! The binding (the operator's configuration of a service or site) selects the drivers: runners sandbox the build, the
//! workload driver runs the process, and the route driver forwards client traffic.

use super::{Requirement, RequirementStatus};
use crate::build::runner;
use crate::config::binding::{Binding, WorkloadDriver};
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
    if binding.workload.driver == WorkloadDriver::StaticRelease {
        return requirements;
    }
    let status = match drivers.workload(binding).and_then(|workload| workload.check()) {
        Ok(warnings) if warnings.is_empty() => RequirementStatus::Present,
        Ok(warnings) => RequirementStatus::Warning(warnings.join("; ")),
        Err(error) => RequirementStatus::Invalid(runtime::error_chain(&error)),
    };
    requirements.push(driver("workload driver".to_owned(), status));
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
    let placeholder = Backend::new(Digest::of("preflight"), 0);
    match drivers.route(binding)?.zip(instance::route_entry(binding, placeholder)) {
        Some((driver, route_entry)) => driver.preflight_with(&route_entry, route::VirtualHost::of(binding).as_ref()),
        None => Ok(()),
    }
}
