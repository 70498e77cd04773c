//! A cluster's scaling settings, after the server's defaults and limits are applied.

use crate::accounts::NodeBudget;
use crate::machine_type::MachineType;
use crate::options::Options;
use api::ClusterSpec;
use compute_api::pricing::Offering;
use node_api::Architecture;
use node_api::size::NodeSize;
use scheduling::POD_LIMIT_LABEL;
use scheduling::sizing::CEILING_LABELS;
use std::collections::BTreeMap;

/// Minimum time that an empty node is kept. A controller needs a moment to replace a Pod, and the node must not be
/// released in that gap.
const MIN_HOLD_SECONDS: i64 = 2;
/// Each node takes one of the 256 /24 subnets of the cluster's Pod CIDR.
const MAX_NODES: usize = 256;
const DEFAULT_MAX_NODES: u32 = 10;
const DEFAULT_PODS_PER_NODE: u32 = 8;
const LOSS_GRACE_SECONDS: i64 = 60;
/// The backoff after the first decline. It doubles with each further decline.
const BACKOFF_BASE_SECONDS: i64 = 15;
const BACKOFF_CAP_SECONDS: i64 = 300;

/// The effective scaling settings of one cluster. Durations are in seconds.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) max_nodes: usize,
    pub(crate) pods_per_node: u32,
    /// How long an empty node is kept before it is released.
    pub(crate) hold_seconds: i64,
    /// How long a node may be not Ready before its machine is released.
    pub(crate) loss_grace_seconds: i64,
    /// Whether the server has just been paused or overloaded, so that a node may have had no chance to become Ready.
    pub(crate) is_server_recovering: bool,
    pub(crate) backoff_base: i64,
    pub(crate) backoff_cap: i64,
    /// The sizes that a new node can have, in ascending order. Never empty.
    pub(crate) sizes: Vec<NodeSize>,
    /// The architectures that a new node can have, the default first. Never empty.
    pub(crate) architectures: Vec<Architecture>,
    /// Whether new nodes are cloud VMs.
    pub(crate) uses_cloud: bool,
    /// The cloud's types that a new node can have, the cheapest first. If there are any, they replace the combinations
    /// of `sizes` and `architectures`.
    cloud_types: Vec<MachineType>,
    /// The node quota of the user account that owns the cluster, or `None` if the operator owns it.
    pub(crate) account_budget: Option<NodeBudget>,
}

impl Settings {
    pub(crate) fn new(options: &Options, spec: &ClusterSpec) -> Self {
        let hold_seconds = spec.nodes.hold_seconds.map_or(options.scaling.hold_seconds.into(), i64::from);
        Self {
            max_nodes: (positive(spec.nodes.max).unwrap_or(DEFAULT_MAX_NODES) as usize).clamp(1, MAX_NODES),
            pods_per_node: positive(spec.nodes.pods_per_node).unwrap_or(DEFAULT_PODS_PER_NODE),
            hold_seconds: hold_seconds.max(MIN_HOLD_SECONDS),
            loss_grace_seconds: LOSS_GRACE_SECONDS,
            is_server_recovering: false,
            backoff_base: BACKOFF_BASE_SECONDS,
            backoff_cap: BACKOFF_CAP_SECONDS,
            sizes: sizes(options, spec),
            architectures: vec![Architecture::default()],
            uses_cloud: false,
            cloud_types: Vec::new(),
            account_budget: None,
        }
    }

    /// The types of a new node with this architecture, the smallest or cheapest first.
    pub(crate) fn machine_types(&self, architecture: Architecture) -> impl Iterator<Item = MachineType> {
        let mut types = self.cloud_types.clone();
        if types.is_empty() {
            types.extend(self.sizes.iter().map(|size| MachineType { size: *size, architecture }));
        }
        types.into_iter().filter(move |machine_type| machine_type.architecture == architecture)
    }

    /// Plans with the cloud's `offerings`, of which the cheapest come first. The sizes in `spec` are minimums. If no
    /// offering has them, the sizes stay, and the provider declines each claim with the reason.
    pub(crate) fn use_offerings(&mut self, offerings: &[Offering], options: &Options, spec: &ClusterSpec) {
        let min_cpus = positive(spec.nodes.cpus).unwrap_or(0);
        let min_memory_mib = positive(spec.nodes.memory_mi_b).unwrap_or(0);
        let min_disk_mib = positive(spec.nodes.disk_mi_b).unwrap_or(0).min(options.scaling.max_node_disk_mib);
        let is_large_enough = |offering: &&Offering| {
            let NodeSize { cpus, memory_mib, disk_mib } = offering.size;
            cpus >= min_cpus && memory_mib >= min_memory_mib && disk_mib >= min_disk_mib
        };
        let is_within_limits = |offering: &&Offering| {
            offering.size.cpus <= options.scaling.max_node_cpus
                && offering.size.memory_mib <= options.scaling.max_node_memory_mib
        };
        let mut allowed: Vec<_> = offerings.iter().filter(is_large_enough).filter(is_within_limits).collect();
        // Only the operator may exceed the limits, and then gets the cheapest type of each architecture.
        if allowed.is_empty() && self.account_budget.is_none() {
            for architecture in Architecture::ALL {
                let mut candidates = offerings.iter().filter(is_large_enough);
                allowed.extend(candidates.find(|offering| offering.architecture == *architecture));
            }
        }
        if allowed.is_empty() {
            return;
        }
        for offering in allowed {
            let mut size = offering.node_size();
            size.disk_mib = size.disk_mib.min(options.scaling.max_node_disk_mib);
            let machine_type = MachineType { size, architecture: offering.architecture };
            if !self.cloud_types.contains(&machine_type) {
                self.cloud_types.push(machine_type);
            }
        }
        self.sizes = self.cloud_types.iter().map(|machine_type| machine_type.size).collect();
        self.sizes.sort_unstable_by_key(|size| (size.memory_mib, size.cpus, size.disk_mib));
        // A Pod without a node selector gets the server's default architecture, even if another one is cheaper.
        let default_architecture = self.architectures[0];
        self.architectures = self.cloud_types.iter().map(|machine_type| machine_type.architecture).collect();
        self.architectures.sort_unstable_by_key(|architecture| (*architecture != default_architecture, *architecture));
        self.architectures.dedup();
    }

    /// The size with the most memory and the largest disk.
    pub(crate) fn largest_size(&self) -> NodeSize {
        self.sizes.last().copied().unwrap_or_default()
    }

    /// The labels from which the scheduler reads these settings. Each of the scaler's nodes has them.
    pub(crate) fn node_labels(&self) -> BTreeMap<String, String> {
        let mut largest = self.largest_size().allocatable();
        let ceilings = CEILING_LABELS.map(|(resource, label)| (label, largest.remove(resource).unwrap_or_default()));
        let labels = ceilings.into_iter().chain([(POD_LIMIT_LABEL, self.pods_per_node.to_string())]);
        labels.map(|(label, value)| (label.to_owned(), value)).collect()
    }

    /// Adds the limits for a cluster of an account. Only the operator may exceed the maximum node size.
    pub(crate) fn limit_to_account(&mut self, options: &Options, budget: NodeBudget) {
        self.account_budget = Some(budget);
        for size in &mut self.sizes {
            size.cpus = size.cpus.min(options.scaling.max_node_cpus);
            size.memory_mib = size.memory_mib.min(options.scaling.max_node_memory_mib);
        }
    }
}

fn positive(value: Option<i32>) -> Option<u32> {
    value.filter(|value| *value > 0).map(i32::unsigned_abs)
}

/// Lists the sizes that a new node can have. The list is short, because the host keeps one VM snapshot per size.
///
/// Memory doubles with each step. CPUs start to double one step later. The disk is a sparse file, so two sizes are
/// enough: the default and the maximum.
fn sizes(options: &Options, spec: &ClusterSpec) -> Vec<NodeSize> {
    let doubled = |base: u32, times: u32, max: u32| base.saturating_mul(1 << times).min(max);
    let mut sizes = Vec::new();
    for step in 0..u32::BITS {
        let cpus = doubled(options.node_cpus, step.saturating_sub(1), options.scaling.max_node_cpus);
        let memory_mib = doubled(options.node_memory_mib, step, options.scaling.max_node_memory_mib);
        sizes.extend([options.node_disk_mib, options.scaling.max_node_disk_mib].map(|disk_mib| NodeSize {
            cpus: positive(spec.nodes.cpus).unwrap_or(cpus),
            memory_mib: positive(spec.nodes.memory_mi_b).unwrap_or(memory_mib),
            disk_mib: positive(spec.nodes.disk_mi_b).unwrap_or(disk_mib).min(options.scaling.max_node_disk_mib),
        }));
    }
    sizes.sort_unstable();
    sizes.dedup();
    sizes
}
