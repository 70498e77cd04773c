//! Upstream's default FlowSchemas and PriorityLevelConfigurations. They exist for compatibility only; this server has
//! its own flow control.
//!
//! Source: the Kubernetes documentation of API Priority and Fairness, "Defaults".

use crate::auth::{GROUP_AUTHENTICATED, GROUP_MASTERS, GROUP_UNAUTHENTICATED};
use Subject::{Group, ServiceAccount, User};
use serde_json::{Value, json};

const API_VERSION: &str = "flowcontrol.apiserver.k8s.io/v1";
const CONTROLLER_MANAGER: Subject = User("system:kube-controller-manager");
const SCHEDULER: Subject = User("system:kube-scheduler");
const ALL_USERS: &[Subject] = &[Group(GROUP_UNAUTHENTICATED), Group(GROUP_AUTHENTICATED)];

/// A subject that a FlowSchema matches.
#[derive(Clone, Copy)]
enum Subject {
    User(&'static str),
    Group(&'static str),
    /// A ServiceAccount in `kube-system`.
    ServiceAccount(&'static str),
}

impl Subject {
    fn to_json(self) -> Value {
        match self {
            User(name) => json!({"kind": "User", "user": {"name": name}}),
            Group(name) => json!({"kind": "Group", "group": {"name": name}}),
            ServiceAccount(name) => {
                json!({"kind": "ServiceAccount", "serviceAccount": {"name": name, "namespace": "kube-system"}})
            }
        }
    }
}

/// A resource rule.
struct ResourceRule {
    verbs: &'static [&'static str],
    group: &'static str,
    resources: &'static [&'static str],
    cluster_scope: bool,
}

/// The requests that a FlowSchema matches.
enum Requests {
    All,
    Health,
    Matching(&'static [ResourceRule]),
}

impl Requests {
    fn to_policy_rule(&self, subjects: &[Subject]) -> Value {
        let subjects: Vec<Value> = subjects.iter().map(|subject| subject.to_json()).collect();
        let resources = |rule: &ResourceRule| {
            let mut value = json!({
                "verbs": rule.verbs, "apiGroups": [rule.group], "resources": rule.resources, "namespaces": ["*"],
            });
            if rule.cluster_scope {
                value["clusterScope"] = true.into();
            }
            value
        };
        match self {
            Self::All => json!({
                "subjects": subjects,
                "resourceRules": [resources(&ResourceRule {
                    verbs: &["*"], group: "*", resources: &["*"], cluster_scope: true,
                })],
                "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
            }),
            Self::Health => json!({
                "subjects": subjects,
                "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"]}],
            }),
            Self::Matching(rules) => json!({
                "subjects": subjects, "resourceRules": rules.iter().map(resources).collect::<Vec<_>>(),
            }),
        }
    }
}

const LEASES: Requests = Requests::Matching(&[ResourceRule {
    verbs: &["get", "create", "update"],
    group: "coordination.k8s.io",
    resources: &["leases"],
    cluster_scope: false,
}]);
const ENDPOINTS: Requests = Requests::Matching(&[ResourceRule {
    verbs: &["get", "create", "update"],
    group: "",
    resources: &["endpoints"],
    cluster_scope: false,
}]);
const LEADER_ELECTION_LOCKS: Requests = Requests::Matching(&[
    ResourceRule {
        verbs: &["get", "create", "update"],
        group: "",
        resources: &["endpoints", "configmaps"],
        cluster_scope: false,
    },
    ResourceRule {
        verbs: &["get", "create", "update"],
        group: "coordination.k8s.io",
        resources: &["leases"],
        cluster_scope: false,
    },
]);
const NODE_STATUS: Requests = Requests::Matching(&[
    ResourceRule { verbs: &["*"], group: "", resources: &["nodes", "nodes/status"], cluster_scope: true },
    ResourceRule { verbs: &["*"], group: "coordination.k8s.io", resources: &["leases"], cluster_scope: false },
]);

/// `(name, priority level, precedence, distinguisher method, subjects, requests)`.
type FlowSchemaRow = (&'static str, &'static str, i64, &'static str, &'static [Subject], Requests);

const FLOW_SCHEMAS: [FlowSchemaRow; 13] = [
    ("exempt", "exempt", 1, "", &[Group(GROUP_MASTERS)], Requests::All),
    ("probes", "exempt", 2, "", ALL_USERS, Requests::Health),
    (
        "system-leader-election",
        "leader-election",
        100,
        "ByUser",
        &[CONTROLLER_MANAGER, SCHEDULER, ServiceAccount("*")],
        LEASES,
    ),
    (
        "endpoint-controller",
        "workload-high",
        150,
        "ByUser",
        &[
            CONTROLLER_MANAGER,
            ServiceAccount("endpoint-controller"),
            ServiceAccount("endpointslicemirroring-controller"),
        ],
        ENDPOINTS,
    ),
    ("workload-leader-election", "leader-election", 200, "ByUser", &[ServiceAccount("*")], LEADER_ELECTION_LOCKS),
    ("system-node-high", "node-high", 400, "ByUser", &[Group("system:nodes")], NODE_STATUS),
    ("system-nodes", "system", 500, "ByUser", &[Group("system:nodes")], Requests::All),
    ("kube-controller-manager", "workload-high", 800, "ByNamespace", &[CONTROLLER_MANAGER], Requests::All),
    ("kube-scheduler", "workload-high", 800, "ByNamespace", &[SCHEDULER], Requests::All),
    ("kube-system-service-accounts", "workload-high", 900, "ByNamespace", &[ServiceAccount("*")], Requests::All),
    ("service-accounts", "workload-low", 9000, "ByUser", &[Group("system:serviceaccounts")], Requests::All),
    ("global-default", "global-default", 9900, "ByUser", ALL_USERS, Requests::All),
    ("catch-all", "catch-all", 10_000, "ByUser", ALL_USERS, Requests::All),
];

/// `(name, concurrency shares, lendable percent, queues, hand size)`.
const QUEUING_PRIORITY_LEVELS: [(&str, i64, i64, i64, i64); 6] = [
    ("global-default", 20, 50, 128, 6),
    ("leader-election", 10, 0, 16, 4),
    ("node-high", 40, 25, 64, 6),
    ("system", 30, 33, 64, 6),
    ("workload-high", 40, 50, 128, 6),
    ("workload-low", 100, 90, 128, 6),
];

pub(super) fn objects() -> Vec<Value> {
    let mut objects = vec![
        priority_level(
            "exempt",
            &json!({"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}}),
        ),
        priority_level("catch-all", &limited_spec(5, 0, &json!({"type": "Reject"}))),
    ];
    objects.extend(QUEUING_PRIORITY_LEVELS.map(|(name, shares, lendable_percent, queues, hand_size)| {
        let queuing = json!({"queues": queues, "handSize": hand_size, "queueLengthLimit": 50});
        priority_level(name, &limited_spec(shares, lendable_percent, &json!({"type": "Queue", "queuing": queuing})))
    }));
    objects.extend(FLOW_SCHEMAS.iter().map(flow_schema));
    objects
}

fn limited_spec(shares: i64, lendable_percent: i64, response: &Value) -> Value {
    json!({"type": "Limited", "limited": {
        "nominalConcurrencyShares": shares, "lendablePercent": lendable_percent, "limitResponse": response,
    }})
}

fn metadata(name: &str) -> Value {
    json!({"name": name, "annotations": {"apf.kubernetes.io/autoupdate-spec": "true"}})
}

fn priority_level(name: &str, spec: &Value) -> Value {
    json!({
        "apiVersion": API_VERSION, "kind": "PriorityLevelConfiguration",
        "metadata": metadata(name), "spec": spec, "status": {},
    })
}

fn flow_schema((name, level, precedence, distinguisher, subjects, requests): &FlowSchemaRow) -> Value {
    let message =
        format!("This FlowSchema references the PriorityLevelConfiguration object named {level:?} and it exists");
    let mut schema = json!({
        "apiVersion": API_VERSION, "kind": "FlowSchema", "metadata": metadata(name),
        "spec": {
            "priorityLevelConfiguration": {"name": level},
            "matchingPrecedence": precedence,
            "rules": [requests.to_policy_rule(subjects)],
        },
        "status": {"conditions": [{"type": "Dangling", "status": "False", "reason": "Found", "message": message}]},
    });
    if !distinguisher.is_empty() {
        schema["spec"]["distinguisherMethod"] = json!({"type": distinguisher});
    }
    schema
}
