//! The well-known `system:*` RBAC roles, which third-party software refers to by name.
//!
//! The built-in controllers and scheduler run in the server process and need no role. Nodes use the node authorizer, so
//! the `system:node` binding has no subjects.

use super::role::Grant::{NamedResources, NonResourceUrls};
use super::role::{Grant, Subject, allow, cluster_binding, cluster_role, role, role_binding};
use serde_json::Value;

const READ: &str = "get list watch";
const EVENTS: Grant = allow("create patch update", "core events.k8s.io", "events");
const TOKEN_REVIEWS: Grant = allow("create", "authentication.k8s.io", "tokenreviews");
const ACCESS_REVIEWS: Grant = allow("create", "authorization.k8s.io", "subjectaccessreviews");
const CREATE_LEASES: Grant = allow("create", "coordination.k8s.io", "leases");

const CONTROLLER_MANAGER: &str = "system:kube-controller-manager";
const SCHEDULER: &str = "system:kube-scheduler";

/// Every ClusterRole.
const CLUSTER_ROLES: &[(&str, &[Grant])] = &[
    ("system:auth-delegator", &[TOKEN_REVIEWS, ACCESS_REVIEWS]),
    ("system:certificates.k8s.io:certificatesigningrequests:nodeclient", &[CSR_NODE]),
    ("system:certificates.k8s.io:certificatesigningrequests:selfnodeclient", &[CSR_SELF_NODE]),
    ("system:certificates.k8s.io:kube-apiserver-client-approver", &[approve("kubernetes.io/kube-apiserver-client")]),
    (
        "system:certificates.k8s.io:kube-apiserver-client-kubelet-approver",
        &[approve("kubernetes.io/kube-apiserver-client-kubelet")],
    ),
    ("system:certificates.k8s.io:kubelet-serving-approver", &[approve("kubernetes.io/kubelet-serving")]),
    ("system:certificates.k8s.io:legacy-unknown-approver", &[approve("kubernetes.io/legacy-unknown")]),
    ("system:kube-aggregator", &[allow(READ, "core", "endpoints services")]),
    (
        CONTROLLER_MANAGER,
        &[
            EVENTS,
            CREATE_LEASES,
            NamedResources {
                verbs: "get update",
                groups: "coordination.k8s.io",
                resources: "leases",
                names: "kube-controller-manager",
            },
            allow("create", "core", "secrets serviceaccounts"),
            allow("delete", "core", "secrets"),
            allow("get", "core", "configmaps namespaces secrets serviceaccounts"),
            allow("update", "core", "secrets serviceaccounts"),
            TOKEN_REVIEWS,
            ACCESS_REVIEWS,
            allow("list watch", "*", "*"),
            allow("create", "core", "serviceaccounts/token"),
        ],
    ),
    ("system:kube-dns", &[allow("list watch", "core", "endpoints services")]),
    (
        SCHEDULER,
        &[
            EVENTS,
            CREATE_LEASES,
            NamedResources {
                verbs: "get update",
                groups: "coordination.k8s.io",
                resources: "leases",
                names: "kube-scheduler",
            },
            allow(READ, "core", "nodes"),
            allow("delete get list watch", "core", "pods"),
            allow("create", "core", "bindings pods/binding"),
            allow("patch update", "core", "pods/status"),
            allow(READ, "core", "replicationcontrollers services"),
            allow(READ, "apps", "replicasets statefulsets"),
            allow(READ, "policy", "poddisruptionbudgets"),
            allow(READ, "core", "persistentvolumeclaims persistentvolumes"),
            TOKEN_REVIEWS,
            ACCESS_REVIEWS,
            allow(READ, "core", "namespaces"),
            allow(READ, "storage.k8s.io", "csidrivers csinodes csistoragecapacities"),
        ],
    ),
    (
        "system:kubelet-api-admin",
        &[
            allow(READ, "core", "nodes"),
            allow("proxy", "core", "nodes"),
            allow(
                "*",
                "core",
                "nodes/configz nodes/healthz nodes/log nodes/metrics nodes/pods nodes/proxy nodes/stats",
            ),
        ],
    ),
    (
        "system:monitoring",
        &[NonResourceUrls("/healthz /healthz/* /livez /livez/* /metrics /metrics/slis /readyz /readyz/*")],
    ),
    ("system:node", NODE_GRANTS),
    (
        "system:node-bootstrapper",
        &[allow("create get list watch", "certificates.k8s.io", "certificatesigningrequests")],
    ),
    ("system:node-problem-detector", &[allow("get", "core", "nodes"), allow("patch", "core", "nodes/status"), EVENTS]),
    (
        "system:node-proxier",
        &[
            allow("list watch", "core", "endpoints services"),
            allow(READ, "core", "nodes"),
            EVENTS,
            allow("list watch", "discovery.k8s.io", "endpointslices"),
        ],
    ),
    (
        "system:persistent-volume-provisioner",
        &[
            allow("create delete get list watch", "core", "persistentvolumes"),
            allow("get list update watch", "core", "persistentvolumeclaims"),
            allow(READ, "storage.k8s.io", "storageclasses"),
            allow("watch", "core", "events"),
            EVENTS,
        ],
    ),
    (
        "system:service-account-issuer-discovery",
        &[NonResourceUrls("/.well-known/openid-configuration /openid/v1/jwks")],
    ),
    (
        "system:volume-scheduler",
        &[
            allow("get list patch update watch", "core", "persistentvolumes"),
            allow(READ, "storage.k8s.io", "storageclasses"),
            allow("get list patch update watch", "core", "persistentvolumeclaims"),
        ],
    ),
];

const CSR_NODE: Grant = allow("create", "certificates.k8s.io", "certificatesigningrequests/nodeclient");
const CSR_SELF_NODE: Grant = allow("create", "certificates.k8s.io", "certificatesigningrequests/selfnodeclient");

const NODE_GRANTS: &[Grant] = &[
    TOKEN_REVIEWS,
    allow("create", "authorization.k8s.io", "localsubjectaccessreviews subjectaccessreviews"),
    allow(READ, "core", "services"),
    allow("create get list watch", "core", "nodes"),
    allow("patch update", "core", "nodes/status"),
    allow("patch update", "core", "nodes"),
    allow("create patch update", "core", "events"),
    allow(READ, "core", "pods"),
    allow("create delete", "core", "pods"),
    allow("patch update", "core", "pods/status"),
    allow("create", "core", "pods/eviction"),
    allow(READ, "core", "configmaps secrets"),
    allow("get", "core", "persistentvolumeclaims persistentvolumes"),
    allow("get", "core", "endpoints"),
    allow("create get list watch", "certificates.k8s.io", "certificatesigningrequests"),
    allow("create delete get patch update", "coordination.k8s.io", "leases"),
    allow("get", "storage.k8s.io", "volumeattachments"),
    allow("create", "core", "serviceaccounts/token"),
    allow("get patch update", "core", "persistentvolumeclaims/status"),
    allow(READ, "storage.k8s.io", "csidrivers"),
    allow("create delete get patch update", "storage.k8s.io", "csinodes"),
    allow(READ, "node.k8s.io", "runtimeclasses"),
];

/// Grants approval of one signer's certificate requests.
const fn approve(signer: &'static str) -> Grant {
    NamedResources { verbs: "approve", groups: "certificates.k8s.io", resources: "signers", names: signer }
}

/// ClusterRoleBindings and their subjects.
const CLUSTER_BINDINGS: &[(&str, &[Subject])] = &[
    (CONTROLLER_MANAGER, &[Subject::User(CONTROLLER_MANAGER)]),
    ("system:kube-dns", &[Subject::ServiceAccount("kube-dns")]),
    (SCHEDULER, &[Subject::User(SCHEDULER)]),
    ("system:monitoring", &[Subject::Group("system:monitoring")]),
    ("system:node", &[]),
    ("system:node-proxier", &[Subject::User("system:kube-proxy")]),
    ("system:service-account-issuer-discovery", &[Subject::Group("system:serviceaccounts")]),
    ("system:volume-scheduler", &[Subject::User(SCHEDULER)]),
];

/// Leader election Roles in `kube-system`, and their users.
const LEADER_ELECTION_ROLES: [(&str, &str); 2] = [
    ("system::leader-locking-kube-controller-manager", CONTROLLER_MANAGER),
    ("system::leader-locking-kube-scheduler", SCHEDULER),
];

/// The roles and bindings.
pub(super) fn objects() -> Vec<Value> {
    const NAMESPACE: &str = "kube-system";
    let mut objects: Vec<Value> =
        CLUSTER_ROLES.iter().map(|(name, grants)| cluster_role(name, grants.iter().copied())).collect();
    objects.extend(CLUSTER_BINDINGS.iter().map(|(name, subjects)| cluster_binding(name, subjects)));
    for (name, user) in LEADER_ELECTION_ROLES {
        let leases = allow("create get list update watch", "coordination.k8s.io", "leases leasecandidates");
        objects.push(role(NAMESPACE, name, [leases]));
        objects.push(role_binding(NAMESPACE, name, &[Subject::User(user)]));
    }
    objects
}
