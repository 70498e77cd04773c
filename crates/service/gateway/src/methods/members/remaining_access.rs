//! Lists what a removed member created, or what names them, that still grants access.

use crate::auth::Caller;
use crate::cluster::{check_ready, name_of};
use crate::members::Membership;
use crate::methods::{elements, omit_nulls};
use crate::{ErrorKind, Result};
use api::Cluster;
use api::account::{GRANTED_BY_ANNOTATION, MemberRole};
use controller_runtime::encode;
use serde_json::{Value, json};
use std::time::Duration;

const READ_TIMEOUT: Duration = Duration::from_secs(10);
const OBJECTS_PER_PAGE: usize = 100;
const MAX_ENTRIES: usize = 500;

/// The kinds that grant access, with the path and the start of the query of their lists.
const COLLECTIONS: [(&str, &str); 5] = [
    ("ClusterRoleBinding", "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings?"),
    ("RoleBinding", "/apis/rbac.authorization.k8s.io/v1/rolebindings?"),
    ("CertificateSigningRequest", "/apis/certificates.k8s.io/v1/certificatesigningrequests?"),
    ("Secret", "/api/v1/secrets?fieldSelector=type%3Dkubernetes.io%2Fservice-account-token&"),
    ("Secret", "/api/v1/secrets?fieldSelector=type%3Dbootstrap.kubernetes.io%2Ftoken&"),
];

pub(super) fn none() -> Value {
    json!({"remainingAccess": [], "unchecked": []})
}

/// Returns the output of `removeMember`. `membership` has the grants that the member keeps, `scope` is the cluster that
/// the call named, and `clusters` are those in which the member's role has fallen.
pub(super) async fn report(
    caller: &Caller,
    membership: &Membership,
    scope: Option<&str>,
    clusters: &[Cluster],
) -> Result<Value> {
    let did = &membership.member;
    let mut entries = Vec::new();
    if scope.is_none() {
        for token in caller.gateway.sessions.api_tokens(&caller.account).await? {
            if let Some(token) = token.api.filter(|token| token.rule_id.is_none())
                && token.created_by.as_ref() == Some(did)
            {
                entries.push(json!({"kind": "Token", "name": token.name}));
            }
        }
    }
    for other in caller.gateway.sessions.members(&caller.account).await? {
        for grant in other.grants.iter().filter(|grant| grant.created_by.as_ref() == Some(did)) {
            if scope.is_none() || grant.cluster_name() == scope {
                let name = other.handle.as_ref().map_or(other.member.as_str(), |handle| handle.as_str());
                entries.push(omit_nulls(json!({"kind": "Member", "name": name, "cluster": grant.cluster_name()})));
            }
        }
    }
    let mut unchecked = Vec::new();
    let deadline = tokio::time::Instant::now() + READ_TIMEOUT;
    for cluster in clusters {
        if membership.role(cluster.metadata.uid.as_deref()) == Some(MemberRole::Admin) {
            continue;
        }
        let search = search_cluster(caller, cluster, did.as_str(), &mut entries);
        if !matches!(tokio::time::timeout_at(deadline, search).await, Ok(Ok(()))) {
            unchecked.push(name_of(cluster));
        }
    }
    Ok(json!({"remainingAccess": entries, "unchecked": unchecked}))
}

async fn search_cluster(caller: &Caller, cluster: &Cluster, did: &str, entries: &mut Vec<Value>) -> Result<()> {
    check_ready(cluster)?;
    for (kind, collection) in COLLECTIONS {
        let first_page = format!("{collection}limit={OBJECTS_PER_PAGE}");
        let mut path = first_page.clone();
        loop {
            let page: Value = caller.client_of(cluster).get_json(&path).await?;
            for object in elements(&page["items"]).iter().filter(|object| concerns(object, did)) {
                if entries.len() >= MAX_ENTRIES {
                    return Err(ErrorKind::ClusterUnavailable.with("the list is too long"));
                }
                let metadata = &object["metadata"];
                entries.push(omit_nulls(json!({
                    "cluster": name_of(cluster),
                    "kind": kind,
                    "namespace": metadata["namespace"],
                    "name": metadata["name"],
                })));
            }
            let Some(token) = page["metadata"]["continue"].as_str().filter(|token| !token.is_empty()) else { break };
            path = format!("{first_page}&continue={}", encode(token));
        }
    }
    Ok(())
}

fn concerns(object: &Value, did: &str) -> bool {
    object["metadata"]["annotations"][GRANTED_BY_ANNOTATION] == did
        || object["spec"]["username"] == did
        || elements(&object["subjects"]).iter().any(|subject| subject["kind"] == "User" && subject["name"] == did)
}
