//! Decides how to respond to Pods that have exhausted their node, and not their own limit.
//!
//! The node agent reports this in a Pod condition. The node autoscaler then *records* the usage of the Pod's workload
//! in an annotation of its namespace, from which the scheduler estimates the workload's next Pods. A Pod that would
//! restart on the same node is *moved*: it is evicted once a node with room for it is Ready, so that the
//! replacement does not return to the same node. Times are Unix times in seconds.

use super::consolidation::{budgets_of, is_protected, is_safe_to_move, pods_to_move};
use super::decide::State;
use super::explain::{self, Obstacle};
use super::scale_out::{self, ScaleOut};
use super::simulation::Simulation;
use crate::eviction::may_be_disrupted;
use crate::observe::{View, exhaustion_of};
use crate::settings::Settings;
use k8s_openapi::api::core::v1::Pod;
use node_api::exhaustion::{Exhaustion, Resource};
use node_api::size::NodeSize;
use scheduling::meta::{controller_of, name, namespace};
use scheduling::pods::{custom_scheduler, is_daemon, is_finished, is_terminating, node_of};
use scheduling::sizing::{UsageRecords, workload};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A report is acted on for this long. It exceeds the longest restart back-off, so a crash loop keeps it current.
const REPORT_TTL_SECONDS: i64 = 600;
/// Maximum number of reports that one decision handles. The newest come first.
const MAX_REPORTS: usize = 64;

/// The response to the current reports.
#[derive(Debug, Default)]
pub(super) struct Response {
    /// The new usage records, by namespace.
    pub(super) records: BTreeMap<String, UsageRecords>,
    /// Pods to evict now, each with the message of its Event.
    pub(super) moves: Vec<(Arc<Pod>, String)>,
    /// Nodes to drain and release, because no larger node can start while they exist.
    pub(super) nodes_to_replace: BTreeSet<String>,
    /// Pods that stay on their node.
    pub(super) notices: Vec<Notice>,
    /// Whether a Pod waits for the retry of a node that has failed to start.
    pub(super) is_backing_off: bool,
    /// When the oldest report expires.
    pub(super) expires_at: Option<i64>,
}

/// Tells the user why a Pod is not moved.
#[derive(Debug)]
pub(super) struct Notice {
    pub(super) pod: Arc<Pod>,
    /// Whether the workload cannot get a larger node until a setting changes or a node starts.
    pub(super) is_blocked: bool,
    pub(super) message: String,
}

impl Notice {
    /// The message for the Cluster's status and Events.
    pub(super) fn message_with_pod(&self) -> String {
        let subject = api::stored_messages::pod_subject(namespace(&self.pod.metadata), name(&self.pod.metadata));
        format!("{subject}: {}", self.message)
    }
}

/// A Pod that has exhausted its node, or has replaced such a Pod on the same node.
#[derive(Clone)]
struct Report {
    pod: Arc<Pod>,
    exhaustion: Exhaustion,
    time: i64,
    /// The size from the NodeClaim. Unlike the Node's status, the node cannot change it.
    size: NodeSize,
}

impl Report {
    fn summary(&self) -> String {
        let Self { pod, exhaustion, size, .. } = self;
        let (resource, node) = (exhaustion.resource.name(), node_of(pod));
        format!("node {node} ({}) ran out of {resource} for {}", size.to_label(), workload(pod))
    }

    fn notice(&self, is_blocked: bool, advice: &str) -> Notice {
        Notice { pod: self.pod.clone(), is_blocked, message: format!("{}; {advice}", self.summary()) }
    }
}

/// Plans the response, and adds the nodes that it needs to `scale_out`.
pub(super) fn plan(view: &View, state: &State, settings: &Settings, now: i64, scale_out: &mut ScaleOut) -> Response {
    let reports = current_reports(view, now);
    let expires_at = reports.iter().map(|report| report.time + REPORT_TTL_SECONDS).min();
    let mut response = Response { records: changed_records(view, &reports, now), expires_at, ..Response::default() };
    // The scheduler must have a record before the Pod is evicted, or it would place the replacement on the same node.
    let mut reports = with_replacements(view, reports);
    reports.retain(|report| !response.records.contains_key(namespace(&report.pod.metadata)));
    if reports.is_empty() {
        return response;
    }
    let mut snapshot = Simulation::new(view, now).snapshot;
    let mut to_move = Vec::new();
    for report in reports.into_iter().filter(|report| !is_terminating(&report.pod)) {
        let (pod, resource) = (&report.pod, report.exhaustion.resource);
        snapshot.remove(pod);
        let has_room = snapshot.has_room_for(pod, node_of(pod));
        snapshot.place(pod.clone(), node_of(pod));
        let is_largest = allocatable_mib(report.size, resource) >= allocatable_mib(settings.largest_size(), resource);
        let unmovable = why_unmovable(pod);
        if is_largest && (has_room || unmovable.is_some()) {
            response.notices.push(report.notice(true, &explain::no_larger_size(resource)));
        } else if let Some(advice) = unmovable {
            response.notices.push(report.notice(false, advice));
        } else if has_room {
            let advice = "its namespace has too many recorded workloads, so give it a larger request";
            response.notices.push(report.notice(true, advice));
        } else {
            to_move.push(report);
        }
    }
    // Pending Pods get their nodes first. Creating those NodeClaims causes the next decision.
    if to_move.is_empty() || !scale_out.types_to_launch.is_empty() {
        return response;
    }
    let is_moved = |pod: &Pod| to_move.iter().any(|report| report.pod.metadata.uid == pod.metadata.uid);
    let mut evicted = view.clone();
    for pod in evicted.pods.all_mut().iter_mut().filter(|pod| is_moved(pod)).map(Arc::make_mut) {
        pod.spec.get_or_insert_default().node_name = None;
        pod.status = None;
    }
    let (moves, placed_on_existing) = scale_out::plan_moves(&evicted, state, settings, now);
    for report in &to_move {
        let (pod, node) = (&report.pod, node_of(&report.pod));
        let is_same = |other: &Pod| other.metadata.uid == pod.metadata.uid;
        if placed_on_existing.iter().any(|(other, target)| is_same(other) && target != node) {
            response.moves.push((pod.clone(), format!("{}; moving the Pod to a node with more", report.summary())));
        } else if let Some((_, obstacle)) = moves.blocked.iter().find(|(other, _)| is_same(other)) {
            let is_count_limit = matches!(obstacle, Obstacle::MaxNodes { .. } | Obstacle::AccountNodes { .. });
            if is_count_limit && response.nodes_to_replace.is_empty() && can_replace_node(view, report, is_moved) {
                response.nodes_to_replace.insert(node.to_owned());
            }
            response.is_backing_off |= matches!(obstacle, Obstacle::BackingOff { .. });
            response.notices.push(if response.nodes_to_replace.contains(node) {
                report.notice(false, "replacing the node with a larger one, because no further node may start")
            } else {
                report.notice(true, &format!("no larger node can start: {obstacle}"))
            });
        }
    }
    scale_out.types_to_launch = moves.types_to_launch;
    scale_out.waiting_pods.extend(moves.waiting_pods.into_iter().filter(|pod| is_moved(pod)));
    scale_out.receiving_nodes.extend(moves.receiving_nodes);
    response
}

fn current_reports(view: &View, now: i64) -> Vec<Report> {
    let report = |pod: &Arc<Pod>| {
        let (exhaustion, time) = exhaustion_of(pod)?;
        let machine = view.active_machines().find(|machine| machine.claim.node == node_of(pod))?;
        let is_current = (now - time).abs() < REPORT_TTL_SECONDS;
        is_current.then(|| Report { pod: pod.clone(), exhaustion, time, size: machine.machine_type.size })
    };
    let unfinished = view.pods.select(|summary| &summary.exhausted);
    let mut reports: Vec<_> = unfinished.iter().chain(&view.finished_exhausted_pods).filter_map(report).collect();
    reports.sort_by_key(|report| std::cmp::Reverse(report.time));
    reports.truncate(MAX_REPORTS);
    reports
}

/// Replaces the report about a finished Pod with one about its replacement, if that runs on the same node.
fn with_replacements(view: &View, mut reports: Vec<Report>) -> Vec<Report> {
    for report in reports.iter_mut().filter(|report| is_finished(&report.pod)) {
        let failed = report.pod.clone();
        let replacement = view.pods_on(node_of(&failed)).find(|pod| {
            pod.metadata.creation_timestamp.as_ref().is_some_and(|created| created.0.as_second() >= report.time)
                && pod.metadata.namespace == failed.metadata.namespace
                && workload(pod) == workload(&failed)
                && why_unmovable(pod).is_none()
        });
        report.pod = replacement.cloned().unwrap_or_else(|| failed.clone());
    }
    let mut seen = BTreeSet::new();
    reports.retain(|report| seen.insert(report.pod.metadata.uid.clone()));
    reports
}

fn stored_records(view: &View, namespace: &str) -> UsageRecords {
    let stored = view.namespaces.iter().find(|stored| name(&stored.metadata) == namespace);
    stored.map(|stored| UsageRecords::of(stored)).unwrap_or_default()
}

fn changed_records(view: &View, reports: &[Report], now: i64) -> BTreeMap<String, UsageRecords> {
    let mut records = BTreeMap::new();
    for Report { pod, exhaustion, size, .. } in reports {
        let (namespace, resource) = (namespace(&pod.metadata), exhaustion.resource);
        let records = records.entry(namespace.to_owned()).or_insert_with(|| stored_records(view, namespace));
        records.record(pod, resource.name(), exhaustion.used_mib, allocatable_mib(*size, resource), now);
    }
    records.retain(|namespace, records| *records != stored_records(view, namespace));
    records
}

fn allocatable_mib(size: NodeSize, resource: Resource) -> u32 {
    size.allocatable().get(resource.name()).and_then(|amount| amount.strip_suffix("Mi")?.parse().ok()).unwrap_or(0)
}

/// Returns advice for a Pod that the scaler does not evict.
fn why_unmovable(pod: &Pod) -> Option<&'static str> {
    let never_restarts = pod.spec.as_ref().is_some_and(|spec| spec.restart_policy.as_deref() == Some("Never"));
    if controller_of(&pod.metadata).is_none() {
        Some("the Pod has no controller that replaces it; create it again to get a larger node")
    } else if is_daemon(pod) {
        Some("new nodes will be larger; drain this one to replace it (CLI: `kubectl drain`)")
    } else if is_finished(pod) || never_restarts {
        Some("its next Pod gets a larger node, if one can start")
    } else if !may_be_disrupted(pod) || custom_scheduler(pod).is_some() {
        Some("the Pod forbids eviction or has a custom scheduler; delete it to get a larger node")
    } else {
        None
    }
}

/// Whether releasing the Pod's node is the only way to get a larger one, and loses no data of other Pods.
fn can_replace_node(view: &View, report: &Report, is_moved: impl Fn(&Pod) -> bool) -> bool {
    let node_name = node_of(&report.pod);
    let Some(node) = view.node(node_name) else { return false };
    // A node that started after the record is small because a larger one failed to start. Replacing it could loop.
    let recorded_at = stored_records(view, namespace(&report.pod.metadata)).recorded_at(&report.pod);
    let created_at = node.metadata.creation_timestamp.as_ref().map(|created| created.0.as_second());
    let is_in_use = |node: &str| {
        pods_to_move(view, node).next().is_some() || view.node(node).is_some_and(|node| is_protected(node))
    };
    created_at <= recorded_at
        && !is_protected(node)
        && view.machines.iter().all(|machine| is_in_use(&machine.claim.node))
        && pods_to_move(view, node_name)
            .all(|pod| (is_moved(pod) || is_safe_to_move(view, pod)) && budgets_of(view, pod).next().is_none())
}
