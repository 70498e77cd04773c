//! Removes a member's name from the bindings of clusters, and lists the objects in them that may still grant access.

use crate::auth::Caller;
use crate::cluster::{check_ready, name_of};
use crate::members::removal::{Disposal, Removal};
use crate::members::report::{Entry, Repeat, Report};
use crate::methods::elements;
use crate::{ErrorKind, Result};
use api::Cluster;
use api::account::{GRANTED_BY_ANNOTATION, MemberRole};
use controller_runtime::{ApiKind, DeleteOptions, encode};
use serde_json::Value;
use std::time::Duration;
use tokio::time::Instant;

const READ_TIMEOUT: Duration = Duration::from_secs(10);
const OBJECTS_PER_PAGE: usize = 100;
const MAX_ENTRIES: usize = 500;
const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// Objects that grant access.
struct Collection {
    group: &'static str,
    kind: &'static str,
    field_selector: &'static str,
}

static COLLECTIONS: [Collection; 5] = [
    Collection { group: RBAC_GROUP, kind: "ClusterRoleBinding", field_selector: "" },
    Collection { group: RBAC_GROUP, kind: "RoleBinding", field_selector: "" },
    Collection { group: "certificates.k8s.io", kind: "CertificateSigningRequest", field_selector: "" },
    Collection { group: "", kind: "Secret", field_selector: "type=kubernetes.io/service-account-token" },
    Collection { group: "", kind: "Secret", field_selector: "type=bootstrap.kubernetes.io/token" },
];

impl Collection {
    /// Whether the server records the creator in a field that no client can write.
    fn records_creator(&self) -> bool {
        self.kind == "CertificateSigningRequest"
    }

    /// Whether `object` names the member, or may grant access that the member has given.
    fn concerns(&self, object: &Value, did: &str) -> bool {
        if self.records_creator() {
            return object["spec"]["username"] == did;
        }
        let subjects = elements(&object["subjects"]);
        let is_empty_binding = self.group == RBAC_GROUP && subjects.is_empty();
        (is_granted_by(object, did) && !is_empty_binding) || subjects.iter().any(|subject| is_user(subject, did))
    }

    fn api_kind(&self) -> ApiKind {
        ApiKind {
            group: self.group.into(),
            version: "v1".into(),
            kind: self.kind.into(),
            plural: format!("{}s", self.kind.to_lowercase()).into(),
            namespaced: matches!(self.kind, "RoleBinding" | "Secret"),
        }
    }
}

/// An object that concerns a member.
struct Finding {
    collection: &'static Collection,
    entry: Entry,
}

/// Visits those of `clusters` in which the role of a member has fallen.
pub(super) async fn revoke(
    caller: &Caller,
    removal: &Removal,
    disposal: Disposal,
    clusters: &[Cluster],
    report: &mut Report,
) {
    let did = &removal.membership.member;
    let mut found = Vec::new();
    let deadline = Instant::now() + READ_TIMEOUT;
    let mut entry_limit = MAX_ENTRIES;
    for cluster in clusters.iter().filter(|cluster| removal.affects(cluster)) {
        let kept_role = removal.membership.role(cluster.metadata.uid.as_deref());
        if kept_role == Some(MemberRole::Admin) {
            continue;
        }
        let mut findings = Vec::new();
        let search = search_cluster(caller, cluster, did.as_str(), entry_limit, &mut findings);
        if !matches!(tokio::time::timeout_at(deadline, search).await, Ok(Ok(()))) {
            report.unchecked.insert(name_of(cluster).to_owned());
            // The further call would remove a role that the member keeps in the cluster.
            if disposal == Disposal::RevokeWithMembers && kept_role.is_none() {
                report.repeat.insert(Repeat { member: did.clone(), cluster: name_of(cluster).to_owned() });
            }
        }
        entry_limit -= findings.len();
        let keeps_given_rights = kept_role.is_some() && disposal != Disposal::RevokeWithMembers;
        found.push((cluster, keeps_given_rights, findings));
    }
    for (cluster, keeps_given_rights, findings) in found {
        for finding in findings {
            match revoke_object(caller, cluster, &finding, did.as_str(), keeps_given_rights).await {
                Ok(true) => report.revoked.push(finding.entry),
                Ok(false) => report.add_remaining(finding.entry),
                Err(error) => {
                    tracing::warn!(did = %caller.account.did, kind = &*finding.entry.kind, %error, "cannot revoke access");
                    report.add_remaining(finding.entry);
                }
            }
        }
    }
}

async fn search_cluster(
    caller: &Caller,
    cluster: &Cluster,
    did: &str,
    limit: usize,
    findings: &mut Vec<Finding>,
) -> Result<()> {
    check_ready(cluster)?;
    for collection in &COLLECTIONS {
        let selector = encode(collection.field_selector);
        let first_page =
            format!("{}?fieldSelector={selector}&limit={OBJECTS_PER_PAGE}", collection.api_kind().path(""));
        let mut path = first_page.clone();
        loop {
            let page: Value = caller.client_of(cluster).get_json(&path).await?;
            for object in elements(&page["items"]).iter().filter(|object| collection.concerns(object, did)) {
                if findings.len() >= limit {
                    return Err(ErrorKind::ClusterUnavailable.with("the list is too long"));
                }
                let metadata = &object["metadata"];
                let name = metadata["name"].as_str().unwrap_or_default();
                let namespace = metadata["namespace"].as_str().map(str::to_owned);
                let entry = Entry { namespace, ..Entry::new(collection.kind, name, Some(name_of(cluster))) };
                findings.push(Finding { collection, entry });
            }
            let Some(token) = page["metadata"]["continue"].as_str().filter(|token| !token.is_empty()) else { break };
            path = format!("{first_page}&continue={}", encode(token));
        }
    }
    Ok(())
}

/// Deletes a certificate request of the member, or removes their name from a binding. With `keeps_given_rights`, a
/// binding that another user has written stays as it is. Returns `false` if the object may still grant access.
///
/// It deletes no binding and no Secret. Their annotation does not prove who created them: a change of the subjects
/// replaces it, a copy keeps it, and a client can add it.
async fn revoke_object(
    caller: &Caller,
    cluster: &Cluster,
    finding: &Finding,
    did: &str,
    keeps_given_rights: bool,
) -> Result<bool> {
    let Finding { collection, entry } = finding;
    let client = caller.client_of(cluster);
    let objects = client.dynamic(collection.api_kind());
    let namespace = entry.namespace.as_deref().unwrap_or_default();
    let Some(mut object) = objects.get(namespace, &entry.name).await? else { return Ok(true) };
    if collection.records_creator() && collection.concerns(&object, did) {
        let options = DeleteOptions::of_uid(object["metadata"]["uid"].as_str().unwrap_or_default());
        objects.delete(namespace, &entry.name, &options).await?;
        return Ok(true);
    }
    if keeps_given_rights && !is_granted_by(&object, did) {
        return Ok(false);
    }
    let subjects = elements(&object["subjects"]);
    if subjects.iter().any(|subject| is_user(subject, did)) {
        let others: Value = subjects.iter().filter(|subject| !is_user(subject, did)).cloned().collect();
        object["subjects"] = others;
        objects.update(namespace, &entry.name, &object).await?;
    }
    Ok(!collection.concerns(&object, did))
}

fn is_granted_by(object: &Value, did: &str) -> bool {
    object["metadata"]["annotations"][GRANTED_BY_ANNOTATION] == did
}

fn is_user(subject: &Value, did: &str) -> bool {
    subject["kind"] == "User" && subject["name"] == did
}
