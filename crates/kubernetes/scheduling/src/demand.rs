//! Parses the resources of a Pod once for all replicas of its workload.
//!
//! The Pods of a node arrive sorted by name, so the replicas of a workload follow each other, and a cache of one entry
//! is enough.

use crate::resources::{Resources, limits, requests, requests_with_defaults};
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use std::sync::Arc;

/// The effective resources of a Pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Demand {
    pub(crate) requests: Resources,
    pub(crate) requests_with_defaults: Resources,
    pub(crate) limits: Resources,
}

impl Demand {
    pub(crate) fn of(pod: &Pod) -> Self {
        let Some(spec) = &pod.spec else { return Self::default() };
        Self { requests: requests(spec), requests_with_defaults: requests_with_defaults(spec), limits: limits(spec) }
    }
}

/// The demand of the last Pod.
#[derive(Clone, Debug, Default)]
pub(crate) struct DemandCache(Option<(Arc<Pod>, Demand)>);

impl DemandCache {
    pub(crate) fn get(&mut self, pod: &Arc<Pod>) -> &Demand {
        self.0.take_if(|(cached, _)| !has_same_demand(cached.spec.as_ref(), pod.spec.as_ref()));
        let (_, demand) = self.0.get_or_insert_with(|| (pod.clone(), Demand::of(pod)));
        demand
    }
}

/// Compares all fields that [`Demand::of`] reads.
fn has_same_demand(one: Option<&PodSpec>, other: Option<&PodSpec>) -> bool {
    let (Some(one), Some(other)) = (one, other) else { return false };
    let [init_containers, other_init_containers] =
        [one, other].map(|spec| spec.init_containers.as_deref().unwrap_or_default());
    one.resources == other.resources
        && one.overhead == other.overhead
        && have_same_resources(&one.containers, &other.containers)
        && have_same_resources(init_containers, other_init_containers)
}

fn have_same_resources(containers: &[Container], others: &[Container]) -> bool {
    let is_same = |(one, other): (&Container, &Container)| {
        one.resources == other.resources && one.restart_policy == other.restart_policy
    };
    containers.len() == others.len() && containers.iter().zip(others).all(is_same)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::pod;
    use serde_json::json;

    #[test]
    fn the_demand_of_a_pod_does_not_depend_on_the_previous_pod() {
        let requests = json!({"requests": {"cpu": "1"}});
        let specs = [
            json!(null),
            json!({}),
            json!({"containers": [{"name": "c"}, {"name": "d"}]}),
            json!({"containers": [{"name": "c", "resources": requests}]}),
            json!({"containers": [{"name": "c", "resources": {"limits": {"memory": "1Gi"}}}]}),
            json!({"initContainers": [{"name": "i", "resources": requests}]}),
            json!({"initContainers": [{"name": "i", "resources": requests, "restartPolicy": "Always"}]}),
            json!({"resources": requests}),
            json!({"overhead": {"cpu": "1"}}),
        ];
        let pods = specs.map(|spec| pod("a", json!({"spec": spec})));
        for previous in &pods {
            for pod in &pods {
                let mut cache = DemandCache::default();
                cache.get(previous);
                assert_eq!(*cache.get(pod), Demand::of(pod), "{pod:?} after {previous:?}");
            }
        }
    }
}
