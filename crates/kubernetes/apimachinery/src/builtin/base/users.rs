//! User-facing RBAC roles: `cluster-admin`, `admin`, `edit`, `view`, and the roles bound to all users.

use super::role::Grant::{AllNonResourceUrls, NonResourceUrls};
use super::role::{Grant, Subject, aggregated_into, aggregated_role, allow, cluster_binding, cluster_role};
use crate::auth::{GROUP_AUTHENTICATED, GROUP_MASTERS, GROUP_UNAUTHENTICATED};
use serde_json::Value;

const READ: &str = "get list watch";
const WRITE: &str = "create delete deletecollection patch update";
const READ_WRITE: &str = "create delete deletecollection get list patch update watch";

const EVERYTHING: &[Grant] = &[allow("*", "*", "*"), AllNonResourceUrls];

/// Read access to a namespace. Excludes Secrets, which would allow privilege escalation.
const VIEW: &[Grant] = &[
    allow(
        READ,
        "core",
        "configmaps endpoints persistentvolumeclaims persistentvolumeclaims/status pods replicationcontrollers \
         replicationcontrollers/scale serviceaccounts services services/status",
    ),
    allow(
        READ,
        "core",
        "bindings events limitranges namespaces/status pods/log pods/status replicationcontrollers/status \
         resourcequotas resourcequotas/status",
    ),
    allow(READ, "core", "namespaces"),
    allow(READ, "discovery.k8s.io", "endpointslices"),
    allow(
        READ,
        "apps",
        "controllerrevisions daemonsets daemonsets/status deployments deployments/scale deployments/status \
         replicasets replicasets/scale replicasets/status statefulsets statefulsets/scale statefulsets/status",
    ),
    allow(READ, "autoscaling", "horizontalpodautoscalers horizontalpodautoscalers/status"),
    allow(READ, "batch", "cronjobs cronjobs/status jobs jobs/status"),
    allow(READ, "policy", "poddisruptionbudgets poddisruptionbudgets/status"),
    allow(READ, "networking.k8s.io", "ingresses ingresses/status networkpolicies"),
];

/// Write access to a namespace, excluding RBAC.
const EDIT: &[Grant] = &[
    allow(READ, "core", "pods/attach pods/exec pods/portforward pods/proxy secrets services/proxy"),
    allow("impersonate", "core", "serviceaccounts"),
    allow(WRITE, "core", "pods pods/attach pods/exec pods/portforward pods/proxy"),
    allow("create", "core", "pods/eviction"),
    allow(
        WRITE,
        "core",
        "configmaps events persistentvolumeclaims replicationcontrollers replicationcontrollers/scale secrets \
         serviceaccounts services services/proxy",
    ),
    allow("create", "core", "serviceaccounts/token"),
    allow(
        WRITE,
        "apps",
        "daemonsets deployments deployments/rollback deployments/scale replicasets replicasets/scale statefulsets \
         statefulsets/scale",
    ),
    allow(WRITE, "autoscaling", "horizontalpodautoscalers"),
    allow(WRITE, "batch", "cronjobs jobs"),
    allow(WRITE, "policy", "poddisruptionbudgets"),
    allow(WRITE, "networking.k8s.io", "ingresses networkpolicies"),
    allow(READ_WRITE, "coordination.k8s.io", "leases"),
];

/// RBAC management within a namespace.
const ADMIN: &[Grant] = &[
    allow("create", "authorization.k8s.io", "localsubjectaccessreviews"),
    allow(READ_WRITE, "rbac.authorization.k8s.io", "rolebindings roles"),
];

/// Lets users review their own identity and permissions.
const BASIC_USER: &[Grant] = &[
    allow("create", "authorization.k8s.io", "selfsubjectaccessreviews selfsubjectrulesreviews"),
    allow("create", "authentication.k8s.io", "selfsubjectreviews"),
];

/// Access to API discovery.
const DISCOVERY: &[Grant] =
    &[NonResourceUrls("/api /api/* /apis /apis/* /healthz /livez /openapi /openapi/* /readyz /version /version/")];

/// Access to the health and version endpoints.
const PUBLIC_INFO: &[Grant] = &[NonResourceUrls("/healthz /livez /readyz /version /version/")];

fn concat_grants(parts: &[&[Grant]]) -> Vec<Grant> {
    parts.concat()
}

/// The roles and bindings.
pub(super) fn objects() -> Vec<Value> {
    let authenticated = Subject::Group(GROUP_AUTHENTICATED);
    let all_users = [authenticated, Subject::Group(GROUP_UNAUTHENTICATED)];
    vec![
        cluster_role("cluster-admin", concat_grants(&[EVERYTHING])),
        cluster_binding("cluster-admin", &[Subject::Group(GROUP_MASTERS)]),
        aggregated_role("admin", concat_grants(&[EDIT, VIEW, ADMIN])),
        aggregated_into(aggregated_role("edit", concat_grants(&[EDIT, VIEW])), "admin"),
        aggregated_into(aggregated_role("view", concat_grants(&[VIEW])), "edit"),
        aggregated_into(cluster_role("system:aggregate-to-admin", concat_grants(&[ADMIN])), "admin"),
        aggregated_into(cluster_role("system:aggregate-to-edit", concat_grants(&[EDIT])), "edit"),
        aggregated_into(cluster_role("system:aggregate-to-view", concat_grants(&[VIEW])), "view"),
        cluster_role("system:basic-user", concat_grants(&[BASIC_USER])),
        cluster_binding("system:basic-user", &[authenticated]),
        cluster_role("system:discovery", concat_grants(&[DISCOVERY])),
        cluster_binding("system:discovery", &[authenticated]),
        cluster_role("system:public-info-viewer", concat_grants(&[PUBLIC_INFO])),
        cluster_binding("system:public-info-viewer", &all_users),
    ]
}
