//! Runs the self-checks of a target's drivers. The operator must fix any problem that they find.

use super::{Item, ItemStatus};
use crate::build::runner;
use crate::config::binding::{Binding, WorkloadDriver};
use crate::daemon::Drivers;
use crate::release::incarnation;
use crate::route;
use idunn_promotion::Membership;
use idunn_runtime::Digest;

/// Checks every runner, workload driver and route driver that a binding uses.
pub(super) fn items(binding: &Binding, drivers: &Drivers) -> Vec<Item> {
    let driver = |description: String, status| Item::Driver { description, status };
    let runners = binding.runners.iter().map(|(name, runner)| {
        let status = runner::check(runner).map_or_else(ItemStatus::Invalid, |()| ItemStatus::Present);
        driver(format!("build runner {name}"), status)
    });
    let mut items: Vec<Item> = runners.collect();
    if binding.workload.driver == WorkloadDriver::StaticRelease {
        return items;
    }
    let status = match drivers.workload(binding).and_then(|workload| workload.check()) {
        Ok(missing) if missing.is_empty() => ItemStatus::Present,
        Ok(missing) => ItemStatus::Warning(missing.join("; ")),
        Err(error) => ItemStatus::Invalid(runtime::error_chain(&error)),
    };
    items.push(driver("workload driver".to_owned(), status));
    if let Some(route) = &binding.route {
        let status = match preflight(binding, drivers) {
            // `Unsettled` means that the proxy is running but busy.
            Ok(()) | Err(route::Error::Unsettled(..)) => ItemStatus::Present,
            Err(error) => ItemStatus::Invalid(runtime::error_chain(&error)),
        };
        items.push(driver(format!("route from {}", route.stable_endpoint), status));
    }
    items
}

/// Checks that the route could be set up.
fn preflight(binding: &Binding, drivers: &Drivers) -> Result<(), route::Error> {
    route::firewall::check(binding)?;
    let placeholder = Membership { instance: Digest::of("preflight"), slot: 0 };
    match drivers.route(binding)?.zip(incarnation::route(binding, placeholder)) {
        Some((driver, membership)) => driver.preflight_with(&membership, route::VirtualHost::of(binding).as_ref()),
        None => Ok(()),
    }
}
