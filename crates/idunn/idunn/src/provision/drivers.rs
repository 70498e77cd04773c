//! What the drivers of a target need of the host, as each finds out itself. Only the operator can bring it.

use super::{Item, Standing};
use crate::binding::{Binding, WorkloadDriver};
use crate::service::Drivers;
use crate::{incarnation, route, runner};
use idunn_promotion::Membership;
use idunn_runtime::Digest;

/// Every driver that a binding names, and whether it can do its work here.
pub(super) fn items(binding: &Binding, drivers: &Drivers) -> Vec<Item> {
    let driver = |what: String, standing| Item::Driver { what, standing };
    let runners = binding.runners.iter().map(|(name, runner)| {
        let standing = runner::check(runner).map_or_else(Standing::Wrong, |()| Standing::There);
        driver(format!("runner {name} for builds"), standing)
    });
    let mut items: Vec<Item> = runners.collect();
    if binding.workload.driver == WorkloadDriver::StaticRelease {
        return items;
    }
    let standing = match drivers.workload(binding).and_then(|workload| workload.check()) {
        Ok(missing) if missing.is_empty() => Standing::There,
        Ok(missing) => Standing::Weak(missing.join("; ")),
        Err(error) => Standing::Wrong(runtime::error_chain(&error)),
    };
    items.push(driver("driver of its processes".to_owned(), standing));
    if let Some(route) = &binding.route {
        let standing = match preflight(binding, drivers) {
            // It is there, and has something else to do just now.
            Ok(()) | Err(route::Error::Unsettled(..)) => Standing::There,
            Err(error) => Standing::Wrong(runtime::error_chain(&error)),
        };
        items.push(driver(format!("route from {}", route.stable_endpoint), standing));
    }
    items
}

/// Whether the route could lead to a process of this binding.
fn preflight(binding: &Binding, drivers: &Drivers) -> Result<(), route::Error> {
    route::firewall::check(binding)?;
    let nobody = Membership { instance: Digest::of("nobody yet"), slot: 0 };
    match drivers.route(binding)?.zip(incarnation::route(binding, nobody)) {
        Some((driver, membership)) => driver.preflight_with(&membership, route::VirtualHost::of(binding).as_ref()),
        None => Ok(()),
    }
}
