//! Limits the usage that a node reports to what its size and the Pod's spec allow.
//!
//! A node is untrusted, and autoscalers turn its reports into replicas and rented nodes.

use api::account::NodeGroup;
use apimachinery::quantity::Quantity;
use node_api::stats::{ContainerStats, Usage};
use serde_json::Value;
use std::collections::BTreeMap;

const NANOCORES_PER_MILLICORE: u64 = 1_000_000;

/// The highest possible usage.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ceiling(Usage);

impl Ceiling {
    /// `size` is from the node's NodeClaim. A node that has joined under an earlier release may have none.
    pub(super) fn of_node(size: Option<&NodeGroup>) -> Self {
        Self(Usage {
            cpu_nanocores: size.map_or(u64::MAX, |size| u64::from(size.cpus) * 1000 * NANOCORES_PER_MILLICORE),
            memory_working_set_bytes: size.map_or(u64::MAX, |size| u64::from(size.memory_mib) << 20),
        })
    }

    pub(super) fn clamp(self, usage: Usage) -> Usage {
        Usage {
            cpu_nanocores: usage.cpu_nanocores.min(self.0.cpu_nanocores),
            memory_working_set_bytes: usage.memory_working_set_bytes.min(self.0.memory_working_set_bytes),
        }
    }

    /// Lowers the ceiling to the `resources.limits` of a container or a Pod's spec. A limit of zero is no limit.
    fn within_limits_of(self, spec: &Value) -> Self {
        let limit = |resource: &str, amount: fn(Quantity) -> i64| {
            let quantity = Quantity::from_value(&spec["resources"]["limits"][resource]).ok();
            let amount = quantity.and_then(|quantity| u64::try_from(amount(quantity)).ok());
            amount.filter(|amount| *amount > 0).unwrap_or(u64::MAX)
        };
        Self(self.clamp(Usage {
            cpu_nanocores: limit("cpu", Quantity::milli_value).saturating_mul(NANOCORES_PER_MILLICORE),
            memory_working_set_bytes: limit("memory", Quantity::value),
        }))
    }

    /// Returns the usage of each container that the Pod has, by name. Together they stay within the ceiling.
    pub(super) fn clamp_containers<'a>(self, pod: &Value, reported: &'a [ContainerStats]) -> BTreeMap<&'a str, Usage> {
        let spec = &pod["spec"];
        let lists = ["containers", "initContainers", "ephemeralContainers"].map(|field| spec[field].as_array());
        let declared: BTreeMap<&str, &Value> = lists
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|container| Some((container["name"].as_str()?, container)))
            .collect();
        let mut remaining = self.within_limits_of(spec);
        let mut usages = BTreeMap::new();
        for ContainerStats { name, usage } in reported {
            let Some(container) = declared.get(name.as_str()) else { continue };
            if usages.contains_key(name.as_str()) {
                continue;
            }
            let usage = remaining.within_limits_of(container).clamp(*usage);
            remaining.0.cpu_nanocores -= usage.cpu_nanocores;
            remaining.0.memory_working_set_bytes -= usage.memory_working_set_bytes;
            usages.insert(name.as_str(), usage);
        }
        usages
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn usage(millicores: u64, mib: u64) -> Usage {
        Usage { cpu_nanocores: millicores * NANOCORES_PER_MILLICORE, memory_working_set_bytes: mib << 20 }
    }

    #[test]
    fn a_report_stays_within_the_limits_and_the_node() {
        let node = Ceiling(usage(2000, 1024));
        let huge = usage(99_000, 99_000);
        assert_eq!((node.clamp(huge), Ceiling::of_node(None).clamp(huge)), (node.0, huge));

        let pod = json!({"spec": {
            "initContainers": [{"name": "honest", "resources": {"limits": {"cpu": "0"}}}],
            "containers": [
                {"name": "limited", "resources": {"limits": {"cpu": "500m", "memory": "100Mi"}}},
                {"name": "unlimited"},
            ],
        }});
        let reported =
            [("honest", usage(100, 24)), ("invented", huge), ("limited", huge), ("limited", huge), ("unlimited", huge)]
                .map(|(name, usage)| ContainerStats { name: name.to_owned(), usage });
        let expected = [("honest", usage(100, 24)), ("limited", usage(500, 100)), ("unlimited", usage(1400, 900))];
        assert_eq!(node.clamp_containers(&pod, &reported), expected.into());
    }
}
