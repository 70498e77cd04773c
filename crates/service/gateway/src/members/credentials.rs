//! Lists, revokes and adopts the credentials that only the owner and the administrators of an account can create.

use super::report::{Entry, Report};
use super::{GrantedCluster, LockedAccount};
use crate::Result;
use crate::cluster::name_of;
use crate::sessions::Session;
use crate::sessions::invitations::Invitation;
use api::Cluster;
use api::access::{self, CredentialKind};
use api::account::workspace_of;
use controller_runtime::Client;
use jiff::Timestamp;

/// A token, a rule, an invitation, a share link, a header secret or the webhook.
pub(crate) struct Credential<'a> {
    /// The DID of its creator. That of the owner may be omitted.
    pub(crate) author: Option<String>,
    /// `None` if it applies to the whole account.
    pub(crate) cluster: Option<GrantedCluster>,
    pub(crate) entry: Entry,
    record: Record<'a>,
}

enum Record<'a> {
    Token(Box<Session>),
    Webhook,
    Invitation(Box<Invitation>),
    Access { cluster: &'a Cluster, id: String },
}

impl LockedAccount<'_> {
    /// Lists the credentials of the account, and those of `clusters`. It reads no cluster's API, so they may be stopped.
    pub(crate) async fn credentials<'a>(
        &self,
        clusters: &'a [Cluster],
        report: &mut Report,
    ) -> Result<Vec<Credential<'a>>> {
        let sessions = &self.gateway.sessions;
        let mut credentials = Vec::new();
        for token in sessions.api_tokens(self.account).await? {
            let Some(scope) = token.api.as_ref().filter(|scope| scope.rule_id.is_none()) else { continue };
            credentials.push(Credential {
                author: scope.created_by.as_ref().map(ToString::to_string),
                cluster: None,
                entry: Entry::new("Token", &scope.name, None),
                record: Record::Token(Box::new(token)),
            });
        }
        if let Some(webhooks) = &self.gateway.options.webhooks
            && let Some(webhook) = webhooks.get(self.account).await?
        {
            credentials.push(Credential {
                author: webhook.author.as_ref().map(ToString::to_string),
                cluster: None,
                entry: Entry {
                    author_unknown: webhook.author.is_none(),
                    ..Entry::new("Webhook", &webhook.origin, None)
                },
                record: Record::Webhook,
            });
        }
        for invitation in sessions.invitations(&self.account.did).await? {
            if Timestamp::now() < invitation.expires_at {
                credentials.push(Credential {
                    author: invitation.grant.created_by.as_ref().map(ToString::to_string),
                    cluster: invitation.grant.cluster.clone(),
                    entry: Entry::new("Invitation", invitation.id(), invitation.grant.cluster_name()),
                    record: Record::Invitation(Box::new(invitation)),
                });
            }
        }
        for cluster in clusters {
            // Rules that cannot be read admit no visitor, and must not block a removal.
            let Ok(summary) = deploy::access::Summary::of(cluster) else {
                report.unchecked.insert(name_of(cluster).to_owned());
                continue;
            };
            for access::Credential { id, kind, name, created_by, .. } in summary.credentials {
                let kind = if kind == CredentialKind::Link { "ShareLink" } else { "HeaderSecret" };
                credentials.push(Credential {
                    author: created_by,
                    cluster: Some(GrantedCluster::of(cluster)),
                    entry: Entry { id: Some(id.clone()), ..Entry::new(kind, &name, Some(name_of(cluster))) },
                    record: Record::Access { cluster, id },
                });
            }
        }
        Ok(credentials)
    }

    pub(crate) async fn revoke(&self, credential: Credential<'_>, report: &mut Report) -> Result<()> {
        let gateway = self.gateway;
        match &credential.record {
            Record::Token(token) => gateway.revoke_token(self.account, token).await?,
            Record::Webhook => {
                crate::webhooks::webhooks(gateway)?.delete(self.account).await?;
            }
            Record::Invitation(invitation) => {
                gateway.sessions.delete_invitation(invitation).await?;
            }
            Record::Access { cluster, id } => {
                let has_id = |other: &access::Credential| other.id == *id;
                deploy::access::revoke_credentials(&self.workspace_with(cluster), cluster, &has_id).await?;
            }
        }
        report.revoked.push(credential.entry);
        Ok(())
    }

    /// Makes the owner the author of a credential. Its secret stays the same.
    pub(crate) async fn adopt(&self, credential: Credential<'_>, report: &mut Report) -> Result<()> {
        let gateway = self.gateway;
        match &credential.record {
            Record::Token(token) => gateway.sessions.adopt_api_token(self.account, token).await?,
            Record::Webhook => crate::webhooks::webhooks(gateway)?.adopt(self.account).await?,
            Record::Invitation(invitation) => gateway.sessions.adopt_invitation(invitation).await?,
            Record::Access { cluster, id } => {
                deploy::access::adopt_credential(&self.workspace_with(cluster), cluster, id).await?;
            }
        }
        report.adopted.push(credential.entry);
        Ok(())
    }

    /// Returns a client for the workspace that has the Cluster object.
    #[expect(clippy::disallowed_methods, reason = "a full budget must not block a revocation; it reads one Cluster")]
    fn workspace_with(&self, cluster: &Cluster) -> Client {
        let client = self.gateway.control_plane.workspace_client(self.account);
        match cluster.status.logical_cluster.as_deref() {
            Some(logical_cluster) => client.cluster(workspace_of(logical_cluster)),
            None => client,
        }
    }
}
