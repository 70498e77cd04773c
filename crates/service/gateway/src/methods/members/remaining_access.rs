//! Lists the objects and credentials that still grant access after a member's removal: those that the member created,
//! and the bindings that name them.

mod revocation;

pub(super) use revocation::revoke;

use crate::auth::Caller;
use crate::cluster::{check_ready, name_of};
use crate::members::Membership;
use crate::methods::elements;
use crate::sessions::Session;
use crate::{ErrorKind, Result};
use api::Cluster;
use api::access::CredentialKind;
use api::account::{GRANTED_BY_ANNOTATION, MemberRole};
use atproto::Did;
use controller_runtime::{ApiKind, encode};
use serde::Serialize;
use serde_json::{Value, json};
use std::time::Duration;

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
        let is_annotated = object["metadata"]["annotations"][GRANTED_BY_ANNOTATION] == did;
        (is_annotated && !is_empty_binding) || subjects.iter().any(|subject| is_user(subject, did))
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

/// An element of `remainingAccess`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    kind: &'static str,
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<String>,
    /// Set for a share link or header secret, whose name need not be unique.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    /// Set for a webhook from a release that recorded no author.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    author_unknown: bool,
    #[serde(skip)]
    target: Target,
}

enum Target {
    Token(Box<Session>),
    Webhook,
    Member(Did),
    /// A grant of another author, in which the member has changed the role.
    ChangedGrant,
    /// It is revoked as soon as it is found.
    Invitation,
    AccessCredential,
    Object(&'static Collection),
}

impl Entry {
    fn new(kind: &'static str, name: &str, target: Target) -> Self {
        Self { kind, name: name.to_owned(), cluster: None, namespace: None, id: None, author_unknown: false, target }
    }
}

struct Findings {
    entries: Vec<Entry>,
    /// The clusters that could not be read.
    unchecked: Vec<String>,
}

pub(super) fn none() -> Value {
    json!({"remainingAccess": [], "unchecked": []})
}

/// Whether the output of `removeMember` has no entry that is known to concern the member.
pub(super) fn is_empty(report: &Value) -> bool {
    elements(&report["revoked"]).is_empty()
        && elements(&report["remainingAccess"]).iter().all(|entry| entry["authorUnknown"] == true)
}

/// Returns the output of `removeMember`. `membership` has the grants that the member keeps, `scope` is the cluster that
/// the call named, and `clusters` are those in which the member's role has fallen. It revokes only the invitations,
/// which have ended with the role.
pub(super) async fn report(
    caller: &Caller,
    membership: &Membership,
    scope: Option<&str>,
    clusters: &[Cluster],
) -> Result<Value> {
    let invitations = revocation::revoke_invitations(caller, membership, scope).await?;
    let Findings { entries, unchecked } = find(caller, membership, scope, clusters).await?;
    let mut output = json!({"remainingAccess": entries, "unchecked": unchecked});
    if !invitations.is_empty() {
        output["revoked"] = json!(invitations);
    }
    Ok(output)
}

async fn find(caller: &Caller, membership: &Membership, scope: Option<&str>, clusters: &[Cluster]) -> Result<Findings> {
    let did = &membership.member;
    let mut entries = if scope.is_none() { search_account(caller, did).await? } else { Vec::new() };
    for other in caller.gateway.sessions.members(&caller.account).await? {
        for grant in other.grants.iter().filter(|grant| grant.created_by.as_ref() == Some(did)) {
            if scope.is_none() || grant.cluster_name() == scope {
                let name = other.handle.as_ref().map_or(other.member.as_str(), |handle| handle.as_str());
                let target =
                    if grant.has_earlier_author { Target::ChangedGrant } else { Target::Member(other.member.clone()) };
                let entry = Entry::new("Member", name, target);
                entries.push(Entry { cluster: grant.cluster_name().map(str::to_owned), ..entry });
            }
        }
    }
    let mut unchecked = Vec::new();
    let deadline = tokio::time::Instant::now() + READ_TIMEOUT;
    for cluster in clusters {
        if membership.role(cluster.metadata.uid.as_deref()) == Some(MemberRole::Admin) {
            continue;
        }
        let has_read_credentials = search_access_credentials(cluster, did.as_str(), &mut entries).is_ok();
        let search = search_cluster(caller, cluster, did.as_str(), &mut entries);
        let has_read_objects = matches!(tokio::time::timeout_at(deadline, search).await, Ok(Ok(())));
        if !has_read_credentials || !has_read_objects {
            unchecked.push(name_of(cluster).to_owned());
        }
    }
    Ok(Findings { entries, unchecked })
}

/// Finds the tokens, the rules and the webhook of a member.
async fn search_account(caller: &Caller, did: &Did) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for token in caller.gateway.sessions.api_tokens(&caller.account).await? {
        if let Some(scope) = &token.api
            && scope.rule_id.is_none()
            && scope.created_by.as_ref() == Some(did)
        {
            entries.push(Entry::new("Token", &scope.name, Target::Token(Box::new(token.clone()))));
        }
    }
    if let Some(webhooks) = &caller.gateway.options.webhooks
        && let Some(webhook) = webhooks.get(&caller.account).await?
        && webhook.author.as_ref().is_none_or(|author| author == did)
    {
        let entry = Entry::new("Webhook", &webhook.origin, Target::Webhook);
        entries.push(Entry { author_unknown: webhook.author.is_none(), ..entry });
    }
    Ok(entries)
}

/// Finds the share links and header secrets of a member. The cluster may be stopped, or public for now.
fn search_access_credentials(cluster: &Cluster, did: &str, entries: &mut Vec<Entry>) -> Result<()> {
    for credential in deploy::access::Summary::of(cluster)?.credentials {
        if credential.created_by.as_deref() == Some(did) {
            let kind = if credential.kind == CredentialKind::Link { "ShareLink" } else { "HeaderSecret" };
            let entry = Entry::new(kind, &credential.name, Target::AccessCredential);
            entries.push(Entry { cluster: Some(name_of(cluster).to_owned()), id: Some(credential.id), ..entry });
        }
    }
    Ok(())
}

async fn search_cluster(caller: &Caller, cluster: &Cluster, did: &str, entries: &mut Vec<Entry>) -> Result<()> {
    check_ready(cluster)?;
    for collection in &COLLECTIONS {
        let selector = encode(collection.field_selector);
        let first_page =
            format!("{}?fieldSelector={selector}&limit={OBJECTS_PER_PAGE}", collection.api_kind().path(""));
        let mut path = first_page.clone();
        loop {
            let page: Value = caller.client_of(cluster).get_json(&path).await?;
            for object in elements(&page["items"]).iter().filter(|object| collection.concerns(object, did)) {
                if entries.len() >= MAX_ENTRIES {
                    return Err(ErrorKind::ClusterUnavailable.with("the list is too long"));
                }
                let metadata = &object["metadata"];
                let name = metadata["name"].as_str().unwrap_or_default();
                entries.push(Entry {
                    cluster: Some(name_of(cluster).to_owned()),
                    namespace: metadata["namespace"].as_str().map(str::to_owned),
                    ..Entry::new(collection.kind, name, Target::Object(collection))
                });
            }
            let Some(token) = page["metadata"]["continue"].as_str().filter(|token| !token.is_empty()) else { break };
            path = format!("{first_page}&continue={}", encode(token));
        }
    }
    Ok(())
}

fn is_user(subject: &Value, did: &str) -> bool {
    subject["kind"] == "User" && subject["name"] == did
}
