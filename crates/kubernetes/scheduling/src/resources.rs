//! Pod requests and node capacity as integer amounts.

use apimachinery::quantity;
use k8s_openapi::api::core::v1::{Container, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use std::collections::BTreeMap;

/// The CPU request that scoring assumes for a container without one.
const DEFAULT_MILLI_CPU: i64 = 100;
/// The memory request that scoring assumes for a container without one.
const DEFAULT_MEMORY_BYTES: i64 = 200 << 20;

/// Resource amounts by name. CPU is in millicores, and other resources are in their base units.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resources(pub BTreeMap<String, i64>);

impl Resources {
    /// Parses a map of quantities. An invalid quantity counts as zero.
    pub fn of(quantities: Option<&BTreeMap<String, Quantity>>) -> Self {
        Self(
            quantities
                .into_iter()
                .flatten()
                .map(|(name, amount)| {
                    let amount = quantity::Quantity::parse(&amount.0).unwrap_or(quantity::Quantity::ZERO);
                    (name.clone(), if name == "cpu" { amount.milli_value() } else { amount.value() })
                })
                .collect(),
        )
    }

    /// The amount of a resource, or zero if it is absent.
    pub fn get(&self, name: &str) -> i64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// Adds, resource by resource.
    pub fn add(&mut self, other: &Self) {
        for (name, amount) in &other.0 {
            if let Some(sum) = self.0.get_mut(name) {
                *sum = sum.saturating_add(*amount);
            } else {
                self.0.insert(name.clone(), *amount);
            }
        }
    }

    /// Sets each amount to the maximum of both.
    fn set_max(&mut self, other: &Self) {
        for (name, amount) in &other.0 {
            let value = self.0.entry(name.clone()).or_insert(0);
            *value = (*value).max(*amount);
        }
    }
}

/// The effective requests of a Pod: the sum over containers and sidecars or the peak during initialization, whichever
/// is larger. Pod-level requests override that value, and the overhead is added.
pub fn requests(spec: &PodSpec) -> Resources {
    effective_requests(spec, |container| parse_requests(container.resources.as_ref()))
}

/// The effective limits of a Pod. The request stands in for a limit that a container does not have.
pub(crate) fn limits(spec: &PodSpec) -> Resources {
    let parse_limits = |resources: Option<&ResourceRequirements>| {
        Resources::of(resources.and_then(|resources| resources.limits.as_ref()))
    };
    let mut limits = effective_requests(spec, |container| {
        let mut amounts = parse_requests(container.resources.as_ref());
        amounts.set_max(&parse_limits(container.resources.as_ref()));
        amounts
    });
    limits.0.extend(parse_limits(spec.resources.as_ref()).0);
    limits
}

/// The most that a Pod can use of a resource, or `None` if neither the Pod nor all of its containers have a limit.
pub(crate) fn enforced_limit(spec: &PodSpec, resource: &str) -> Option<i64> {
    let has_limit = |resources: &Option<ResourceRequirements>| {
        Resources::of(resources.as_ref().and_then(|resources| resources.limits.as_ref())).get(resource) > 0
    };
    let mut containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    if !has_limit(&spec.resources) && !containers.all(|container| has_limit(&container.resources)) {
        return None;
    }
    Some(limits(spec).get(resource)).filter(|limit| *limit > 0)
}

/// Like [`requests`], with defaults for containers that request no CPU or memory. Used for scoring.
pub fn requests_with_defaults(spec: &PodSpec) -> Resources {
    effective_requests(spec, |container| {
        let mut amounts = parse_requests(container.resources.as_ref());
        amounts.0.entry("cpu".to_owned()).or_insert(DEFAULT_MILLI_CPU);
        amounts.0.entry("memory".to_owned()).or_insert(DEFAULT_MEMORY_BYTES);
        amounts
    })
}

fn parse_requests(resources: Option<&ResourceRequirements>) -> Resources {
    Resources::of(resources.and_then(|resources| resources.requests.as_ref()))
}

fn effective_requests(spec: &PodSpec, requests_of: impl Fn(&Container) -> Resources) -> Resources {
    let mut running = Resources::default();
    for container in &spec.containers {
        running.add(&requests_of(container));
    }
    let (mut sidecars, mut init_peak) = (Resources::default(), Resources::default());
    for container in spec.init_containers.iter().flatten() {
        let value = requests_of(container);
        if container.restart_policy.as_deref() == Some("Always") {
            running.add(&value);
            sidecars.add(&value);
        } else {
            // Only the resources that this container requests can exceed the sum over the sidecars.
            let with_sidecars = value.0.into_iter().map(|(name, amount)| {
                let amount = amount.saturating_add(sidecars.get(&name));
                (name, amount)
            });
            init_peak.set_max(&Resources(with_sidecars.collect()));
        }
    }
    running.set_max(&init_peak);
    running.0.extend(parse_requests(spec.resources.as_ref()).0);
    running.add(&Resources::of(spec.overhead.as_ref()));
    running
}
