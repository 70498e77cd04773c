//! An in-memory cluster for tests of the node autoscaler. It applies the autoscaler's steps to a `View` (the cluster's
//! objects) and binds Pods with its own scheduling loop, so that tests do not rely on the autoscaler's prediction.
//!
//! A launched machine has a claim in the state `Coming` until `join_node` creates its Node. `State` holds the
//! autoscaler's timers between decisions.

use super::*;
use crate::scaler::simulation::new_node;
use scheduling::Snapshot;
use scheduling::pods::{is_pending, node_of, queue_key};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// The default time for which an empty node is kept.
pub(super) const HOLD_SECONDS: i64 = 120;
pub(super) const HOSTNAME: &str = "kubernetes.io/hostname";

pub(super) fn object<K: DeserializeOwned>(value: Value) -> Arc<K> {
    Arc::new(test_support::from_value(value).unwrap())
}

/// A Pod spec with these requests and further fields.
pub(super) fn spec(cpu_milli: u32, memory_mib: u32, mut fields: Value) -> Value {
    let requests = json!({"cpu": format!("{cpu_milli}m"), "memory": format!("{memory_mib}Mi")});
    fields["containers"] = json!([{"name": "main", "resources": {"requests": requests}}]);
    fields
}

pub(super) fn affinity(kind: &str, app: &str) -> Value {
    let term = json!({"topologyKey": HOSTNAME, "labelSelector": {"matchLabels": {"app": app}}});
    json!({"affinity": {kind: {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}})
}

pub(super) fn spread(key: &str, app: &str, min_domains: u32) -> Value {
    json!({"topologySpreadConstraints": [{
        "maxSkew": 1, "minDomains": min_domains, "topologyKey": key, "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"app": app}},
    }]})
}

pub(super) fn pvc_volume(name: &str) -> Value {
    json!({"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]})
}

#[derive(Clone, Debug)]
pub(super) struct FakeCluster {
    pub(super) view: View,
    pub(super) state: State,
    pub(super) settings: Settings,
    pub(super) now: i64,
    pub(super) launched: Vec<MachineType>,
    pub(super) evictions: usize,
}

impl FakeCluster {
    /// Creates a cluster with the given `spec.nodes` and two bound PVCs: `disk`, and `local`, whose volume is on a node
    /// that no longer exists.
    pub(super) fn new(nodes: Value) -> Self {
        let settings = Settings::new(&crate::Options::default(), &object::<api::ClusterSpec>(json!({"nodes": nodes})));
        let claims = ["disk", "local"].map(|name| {
            let metadata =
                json!({"name": name, "namespace": "ns", "annotations": {"pv.kubernetes.io/bind-completed": "yes"}});
            object(json!({"metadata": metadata, "spec": {"volumeName": name}}))
        });
        let term = json!({"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": ["gone"]}]});
        let volumes = [
            ("disk", json!({"csi": {"driver": scheduling::DISK_DRIVER}})),
            ("local", json!({"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}})),
        ];
        let volumes = volumes.map(|(name, spec)| object(json!({"metadata": {"name": name}, "spec": spec})));
        let view = View { storage: scheduling::Storage::new(claims, volumes, []), ..View::default() };
        Self { view, state: State::default(), settings, now: 1000, launched: Vec::new(), evictions: 0 }
    }

    fn add_pod(&mut self, kind: &str, app: &str, name: &str, spec: &Value) {
        let owner = json!({"kind": kind, "name": app, "uid": app, "controller": true});
        self.view.pods.all_mut().push(object(json!({
            "metadata": {"name": name, "uid": name, "namespace": "ns", "labels": {"app": app}, "ownerReferences": [owner]},
            "spec": spec,
        })));
    }

    pub(super) fn deploy(&mut self, app: &str, replicas: usize, spec: &Value) {
        (0..replicas).for_each(|index| self.add_pod("ReplicaSet", app, &format!("{app}-{index}"), spec));
    }

    pub(super) fn add_daemon_set(&mut self, spec: &Value) {
        let set = json!({"metadata": {"uid": "agent", "namespace": "ns"}, "spec": {"template": {"spec": spec}}});
        self.view.daemon_sets.push(object(set));
    }

    pub(super) fn pod_mut(&mut self, object_name: &str) -> &mut Pod {
        Arc::make_mut(self.view.pods.all_mut().iter_mut().find(|pod| name(&pod.metadata) == object_name).unwrap())
    }

    pub(super) fn node_mut(&mut self, object_name: &str) -> &mut Node {
        Arc::make_mut(self.view.nodes.iter_mut().find(|node| name(&node.metadata) == object_name).unwrap())
    }

    pub(super) fn pending_pod_count(&self) -> usize {
        self.view.pods.all().iter().filter(|pod| is_pending(pod) && !is_daemon(pod)).count()
    }

    /// The number of Pods on each node, without DaemonSet Pods.
    pub(super) fn pods_per_node(&self) -> Vec<usize> {
        self.view.nodes.iter().map(|node| pods_to_move(&self.view, name(&node.metadata)).count()).collect()
    }

    /// Binds pending Pods and marks them Ready, until no further Pod fits.
    pub(super) fn schedule(&mut self) {
        let mut snapshot = Snapshot::new(self.view.nodes.clone());
        snapshot.set_storage(self.view.storage.clone());
        self.view.namespaces.iter().for_each(|namespace| snapshot.add_namespace_object(namespace));
        self.view.pods.all().iter().for_each(|pod| snapshot.place(pod.clone(), node_of(pod)));
        self.view.pods.all_mut().sort_by_cached_key(|pod| queue_key(pod));
        let mut bound_any = false;
        for pod in self.view.pods.all_mut().iter_mut().filter(|pod| is_pending(pod)) {
            if let Ok((node, _)) = snapshot.schedule(pod) {
                let pod = Arc::make_mut(pod);
                pod.spec.get_or_insert_default().node_name = Some(node);
                pod.status =
                    test_support::from_value(json!({"conditions": [{"type": "Ready", "status": "True"}]})).ok();
                bound_any = true;
            }
        }
        if bound_any {
            self.schedule();
        }
    }

    /// Registers the node of a starting machine and creates its DaemonSet Pod. `choice` is the machine's index, modulo
    /// the number of starting machines. Returns `false` if none is starting.
    pub(super) fn join_node(&mut self, choice: usize) -> bool {
        let mut starting: Vec<_> =
            self.view.machines.iter_mut().filter(|machine| machine.claim.state == ClaimState::Coming).collect();
        let Some(index) = choice.checked_rem(starting.len()) else { return false };
        starting[index].claim.state = ClaimState::Joined;
        let node = starting[index].claim.node.clone();
        self.view.nodes.push(new_node(&node, starting[index].machine_type, &self.settings));
        if let Some(set) = self.view.daemon_sets.first() {
            let mut spec = json!(set.spec.as_ref().unwrap().template.spec);
            spec["nodeSelector"] = json!({HOSTNAME: node});
            self.add_pod("DaemonSet", "agent", &format!("agent-{node}"), &spec);
        }
        true
    }

    pub(super) fn execute(&mut self, step: &Step) {
        let (now, node_labels) = (self.now.to_string(), self.settings.node_labels());
        match step {
            Step::Launch(types) => {
                for machine_type in types {
                    let (node, state) = (format!("n{:02}", self.launched.len()), ClaimState::Coming);
                    let claim = Claim {
                        name: node.clone(),
                        node,
                        pod_range: None,
                        state,
                        message: String::new(),
                        expiry: None,
                    };
                    self.view.machines.push(Machine { claim, machine_type: *machine_type });
                    self.launched.push(*machine_type);
                }
            }
            Step::Replace(nodes) => {
                for (old, machine_type) in nodes {
                    self.view.replaced_nodes.insert(format!("n{:02}", self.launched.len()), old.clone());
                    self.execute(&Step::Launch(vec![*machine_type]));
                }
            }
            Step::Abandon(claim) | Step::Release(claim) => {
                assert!(matches!(step, Step::Abandon(_)) || pods_to_move(&self.view, &claim.node).next().is_none());
                self.view.machines.retain(|machine| machine.claim != *claim);
                self.view.nodes.retain(|node| name(&node.metadata) != claim.node);
                self.view.pods.all_mut().retain(|pod| node_of(pod) != claim.node);
            }
            Step::Cordon(node) | Step::Uncordon(node) => {
                let (node, cordon) = (self.node_mut(node), matches!(step, Step::Cordon(_)));
                node.spec.get_or_insert_default().unschedulable = Some(cordon);
                node.metadata.annotations = cordon.then(|| [(SCALE_IN_ANNOTATION.to_owned(), now)].into());
            }
            Step::Evict(pod)
            | Step::Move(pod, _)
            | Step::EvictFromExpiring(pod)
            | Step::EvictForImages(pod)
            | Step::DeleteFromExpiring(pod) => {
                self.evictions += 1;
                let replacement = self.pod_mut(name(&pod.metadata));
                replacement.spec.get_or_insert_default().node_name = None;
                replacement.status = None;
            }
            Step::StopDaemon(pod) => self.view.pods.all_mut().retain(|other| other != pod),
            Step::Nominate(pod, node) => {
                self.pod_mut(name(&pod.metadata)).status.get_or_insert_default().nominated_node_name =
                    Some(node.clone());
            }
            Step::SetLabels(node) => self.node_mut(node).metadata.labels.get_or_insert_default().extend(node_labels),
            Step::RecordUsage(namespace, records) => {
                let annotations = json!({scheduling::sizing::USAGE_ANNOTATION: records.to_annotation()});
                self.view.namespaces =
                    vec![object(json!({"metadata": {"name": namespace, "annotations": annotations}}))];
            }
        }
    }

    /// Runs the scheduler, then one decision and its steps.
    pub(super) fn step(&mut self) -> Decision {
        self.schedule();
        let decision = decide(&self.view, &self.state, &self.settings, self.now);
        self.state = decision.state.clone();
        decision.steps.iter().for_each(|step| self.execute(step));
        let is_replaced = |machine: &&Machine| self.view.replaced_nodes.values().any(|old| *old == machine.claim.node);
        assert!(self.view.machines.iter().filter(|machine| !is_replaced(machine)).count() <= self.settings.max_nodes);
        decision
    }

    /// Joins nodes and advances the time until the scaler has neither a step nor a timer.
    pub(super) fn settle(&mut self) -> Decision {
        for _ in 0..300 {
            let decision = self.step();
            if !self.join_node(0) && decision.steps.is_empty() {
                let Some(time) = decision.wake_at else { return decision };
                self.now = time;
            }
        }
        panic!("the scaler does not settle: {} launches, {} evictions", self.launched.len(), self.evictions);
    }
}
