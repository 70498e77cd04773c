//! The gateway's part in private clusters: the methods for their settings, the rights to change those, and the sign-in
//! of their members. The Ingress proxy enforces the settings.

pub(crate) mod methods;
mod rights;
pub(crate) mod sign_in;

use crate::auth::{Access, authorize, person};
use crate::service::Gateway;
use crate::sessions::Session;
use crate::{Admission, Error, ErrorKind, Result};
use api::Cluster;
use api::access::tickets::{Audience, SIGN_IN_PATH, Subject, Visitor};
use api::account::{MemberRole, ROOT, is_account_id, workspace_of};
use atproto::Did;
use jiff::{SignedDuration, Timestamp};

const URL_CHECK_LIFETIME: SignedDuration = SignedDuration::from_mins(1);

impl Admission {
    /// The URL at which the members of private clusters sign in.
    pub fn visitor_sign_in_url(&self) -> String {
        self.0.site.url(SIGN_IN_PATH).into()
    }

    /// Returns the visitor, if the session or pipeline token with this reference has access to a private cluster.
    pub async fn check_visitor(&self, cluster: &Cluster, reference: &str) -> Result<Option<Visitor>> {
        let Some(session) = self.0.sessions.find_referenced(reference).await? else { return Ok(None) };
        match self.0.admit_visitor(&session, cluster).await {
            Ok(visitor) => Ok(Some(visitor)),
            Err(error) if is_refusal(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether the member who has created a share link or a header secret is still an administrator of `cluster`, and
    /// may use the gateway.
    pub async fn check_author(&self, cluster: &Cluster, author: &str) -> Result<bool> {
        let gateway = &*self.0;
        let Ok(author) = author.parse::<Did>() else { return Ok(false) };
        let logical_cluster = cluster.status.logical_cluster.as_deref().unwrap_or_default();
        let Some(owner) = gateway.control_plane.cluster_owner(logical_cluster).await? else { return Ok(false) };
        let membership = gateway.sessions.membership(&owner, &author).await?;
        let role = membership.and_then(|membership| membership.role(cluster.metadata.uid.as_deref()));
        if role != Some(MemberRole::Admin) {
            return Ok(false);
        }
        match person::check_standing(gateway, &author).await {
            Ok(()) => Ok(true),
            Err(error) if is_refusal(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

pub(crate) fn is_refusal(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::Unauthorized | ErrorKind::Forbidden | ErrorKind::IdentityRevoked)
}

impl Gateway {
    /// Admits the owner, the members with any role in the cluster, and the tokens that deploy to it or test in it.
    async fn admit_visitor(&self, session: &Session, cluster: &Cluster) -> Result<Visitor> {
        let user = &session.did;
        // The message does not name the owner.
        let stranger =
            || ErrorKind::Forbidden.with(format!("this site is private; ask its owner to add {user} as a member"));
        authorize(self, user, Some(session), Access::Full).await?.ok_or_else(stranger)?;
        let logical_cluster = cluster.status.logical_cluster.as_deref().unwrap_or_default();
        let owner = self.control_plane.cluster_owner(logical_cluster).await?.ok_or_else(stranger)?;
        if !session.is_sign_in() {
            let permissions = &session.api.as_ref().ok_or_else(stranger)?.permissions;
            // A token's patterns name only the clusters of the account's top workspace.
            let workspace = workspace_of(logical_cluster);
            let is_in_top_workspace = workspace == ROOT || is_account_id(workspace);
            if *user != owner || !is_in_top_workspace {
                return Err(stranger());
            }
            session.check_visit(permissions, cluster)?;
            return Ok(Visitor::default());
        }
        if *user != owner {
            let role = match self.membership(&owner, user).await {
                Ok((_, membership)) => membership.role(cluster.metadata.uid.as_deref()),
                Err(error) if is_refusal(&error) => None,
                Err(error) => return Err(error),
            };
            role.ok_or_else(stranger)?;
        }
        Ok(Visitor { user: Some(user.to_string()) })
    }

    /// Returns the secret with which the gateway's own request reaches a private app.
    pub(crate) async fn url_check_secret(&self, cluster: &Cluster, has_private_url: bool) -> Result<Option<String>> {
        if !cluster.is_private() && !has_private_url {
            return Ok(None);
        }
        let key = self.control_plane.visitor_key().await?;
        let expires_at = Timestamp::now() + URL_CHECK_LIFETIME;
        Ok(Some(key.sign(cluster, Audience::Header, &Subject::Server.to_string(), expires_at)))
    }
}
