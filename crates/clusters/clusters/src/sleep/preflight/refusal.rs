//! Describes why the Pods of a workload cannot start, and the fix.

use crate::references::{Kind, Reference};
use std::collections::{BTreeMap, BTreeSet};

/// Limits the size of the Cluster's status.
const MAX_LISTED_WORKLOADS: usize = 10;

/// The key is the name of the workload, such as `Deployment default/web`.
pub(super) type Refusals = BTreeMap<String, Refusal>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    Admission,
    Quota,
    Reference,
    Outdated,
    Rollout,
    Placement,
    Values,
}

impl Cause {
    /// All members see this text, so it names no object.
    pub(super) fn public_text(self) -> &'static str {
        match self {
            Self::Admission => "admission rejects its Pods",
            Self::Quota => "a quota rejects its Pods",
            Self::Reference => "its Pods refer to a missing object",
            Self::Outdated => "its Pods differ from their template",
            Self::Rollout => "its rollout has not finished",
            Self::Placement => "its Pods need a particular node",
            Self::Values => "its Pods have read values that have changed",
        }
    }

    fn fix(self) -> &'static str {
        match self {
            Self::Admission => {
                "Change the Pod template or the rule that rejects it, or create the object that it needs"
            }
            Self::Quota => "Change the ResourceQuota, or the workload's resources or replicas",
            Self::Reference => "Restore what is missing, or remove the reference from the Pod template",
            Self::Outdated => "Delete the Pod to update it now, or restore its template",
            Self::Rollout => {
                "Wait for the rollout. If its new Pod is broken, roll back (CLI: `kubectl rollout undo`), and delete \
                 only that Pod"
            }
            Self::Placement => {
                "Remove the nodeName, nodeSelector or node affinity, or use the sleep mode suspend \
                 (CLI: `--sleep-mode suspend`)"
            }
            Self::Values => {
                "Restart the workload (CLI: `kubectl rollout restart`) to apply the change now, undo it, or let a \
                 wake apply it with the annotation socialweb.computer/reload-on-wake: \"true\" in the Pod template"
            }
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Refusal {
    pub(super) cause: Cause,
    message: String,
}

impl Refusal {
    pub(super) fn new(cause: Cause, message: &str) -> Self {
        Self { cause, message: format!("{message:.512}") }
    }

    pub(super) fn missing(reference: &Reference) -> Self {
        let state = if reference.kind == Kind::PersistentVolumeClaim { "missing or being deleted" } else { "missing" };
        Self::new(Cause::Reference, &format!("{reference} is {state}"))
    }
}

/// Lists the workloads, each with the `verb` and its cause. A sentence for each fix follows.
pub(super) fn describe(refusals: &Refusals, verb: &str) -> String {
    let mut entries = Vec::new();
    let mut causes = BTreeSet::new();
    for (workload, refusal) in refusals.iter().take(MAX_LISTED_WORKLOADS) {
        entries.push(format!("{workload} {verb}: {}", refusal.message));
        causes.insert(refusal.cause);
    }
    if refusals.len() > MAX_LISTED_WORKLOADS {
        entries.push(format!("and {} more", refusals.len() - MAX_LISTED_WORKLOADS));
    }
    let fixes: Vec<&str> = causes.into_iter().map(Cause::fix).collect();
    format!("{}. {}", entries.join("; "), fixes.join(". "))
}
