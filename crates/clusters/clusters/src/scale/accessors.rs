//! Descriptive names for the fields of the legacy scaling algorithm's input.
//!
//! The fields themselves are part of the stable API and keep their shorter names.

use super::{Node, Pod, Resources, Workload};

impl Node {
    pub(super) fn is_unschedulable(&self) -> bool {
        self.closed
    }

    pub(super) fn allocatable(&self) -> Resources {
        self.offers
    }
}

impl Workload {
    pub(super) fn desired_pods(&self) -> u32 {
        self.wants
    }

    pub(super) fn requests_per_pod(&self) -> Resources {
        self.each
    }

    /// The existing nodes that its Pods are restricted to, or `None` if they could also run on a new node.
    pub(super) fn pinned_to(&self) -> Option<&[String]> {
        self.only_on.as_deref()
    }
}

impl Pod {
    pub(super) fn is_marked_unschedulable(&self) -> bool {
        self.refused
    }

    pub(super) fn is_daemon_or_static(&self) -> bool {
        self.follows_node
    }

    pub(super) fn is_finished(&self) -> bool {
        self.terminal
    }

    pub(super) fn is_terminating(&self) -> bool {
        self.going
    }

    /// The node that an unbound Pod targets by nomination, selector or affinity.
    pub(super) fn target_node(&self) -> Option<&str> {
        self.names_node.as_deref()
    }

    /// The existing nodes that it is restricted to, or `None` if it could also run on a new node.
    pub(super) fn pinned_to(&self) -> Option<&[String]> {
        self.only_on.as_deref()
    }
}
