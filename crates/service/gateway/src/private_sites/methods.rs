//! The methods that read and change the access settings of clusters, and the account's policy for previews.

use crate::auth::Caller;
use crate::cluster::{ClusterName, check_not_draining, check_ready, name_of};
use crate::methods::members::invitations::destination;
use crate::methods::{Call, Input, datetime};
use crate::{ErrorKind, Result};
use api::Cluster;
use api::access::tickets::{Audience, Subject};
use api::access::{AccessMode, Credential};
use deploy::access::{self, Change, NewCredential, Summary};
use deploy::isolation;
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};

/// A visit token also ends with the caller's session or pipeline token.
const VISIT_TOKEN_LIFETIME: SignedDuration = SignedDuration::from_hours(6);

async fn named_cluster(caller: &Caller, input: &Input) -> Result<Cluster> {
    #[derive(Deserialize)]
    struct Named {
        cluster: ClusterName,
    }
    let Named { cluster } = input.parse()?;
    caller.cluster(&cluster).await
}

/// `getClusterAccess`.
pub(crate) async fn get(Call { caller, input }: Call) -> Result<Value> {
    Ok(json!(Summary::of(&named_cluster(&caller, &input).await?)?))
}

/// `updateClusterAccess`.
pub(crate) async fn update(Call { caller, input }: Call) -> Result<Value> {
    let cluster = named_cluster(&caller, &input).await?;
    let change: Change = input.parse()?;
    let isolation: isolation::Change = input.parse()?;
    let changes_only_mode = json!(change) == json!(Change { access: change.access, ..Change::default() });
    if caller.permissions().is_some() && !changes_only_mode {
        return Err(ErrorKind::Forbidden.with("no token may change the exceptions of a private cluster; log in"));
    }
    caller.check_access_change(&cluster, change.access)?;
    caller.check_isolation_change(&cluster, isolation)?;
    if isolation.suspend_cron_jobs.is_some() {
        check_ready(&cluster)?;
    }
    isolation.apply(&caller.workspace(), &caller.client_of(&cluster), &cluster).await?;
    let updated = access::update(&caller.workspace(), &cluster, &change).await?;
    // A restore of the deleted cluster would lack this change.
    check_not_draining(&updated)?;
    Ok(json!(Summary::of(&updated)?))
}

/// `createAccessCredential`.
pub(crate) async fn create_credential(Call { caller, input }: Call) -> Result<Value> {
    let cluster = named_cluster(&caller, &input).await?;
    check_not_draining(&cluster)?;
    let mut new: NewCredential = input.parse()?;
    if let Some(page) = &new.page {
        destination::check_served(&cluster, page)?;
    }
    new.created_by = caller.member.as_ref().map(|member| member.account.did.to_string());
    if !cluster.is_private() && cluster.is_running() {
        new.has_private_routes = deploy::has_private_routes(&caller.client_of(&cluster)).await?;
    }
    let _lock = caller.gateway.lock_account(&caller.account.did).await;
    // The caller may have been removed while this call waited.
    caller.revalidate().await?;
    let created = access::create_credential(&caller.workspace(), &cluster, &new).await?;
    Ok(json!(created))
}

/// `revokeAccessCredential`.
pub(crate) async fn revoke_credential(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Revocation {
        id: String,
    }
    let cluster = named_cluster(&caller, &input).await?;
    let Revocation { id } = input.parse()?;
    let has_id = |credential: &Credential| credential.id == id;
    if access::revoke_credentials(&caller.workspace(), &cluster, &has_id).await? == 0 {
        return Err(ErrorKind::NotFound.with("the cluster has no share link or header secret with this ID"));
    }
    // A restore of the deleted cluster would return the credential.
    check_not_draining(&named_cluster(&caller, &input).await?)?;
    Ok(json!({}))
}

/// `createVisitToken`: returns a header secret that has the caller's access, and is stored nowhere.
pub(crate) async fn create_visit_token(Call { caller, input }: Call) -> Result<Value> {
    let cluster = named_cluster(&caller, &input).await?;
    if let Some(token) = caller.token()
        && let Some(permissions) = caller.permissions()
    {
        token.check_visit(permissions, &cluster)?;
    }
    let no_session = || ErrorKind::Forbidden.with("a service token cannot get a visit token; log in, or use a token");
    let subject = Subject::Session(caller.session.as_ref().ok_or_else(no_session)?.reference().to_owned());
    let key = caller.gateway.control_plane.visitor_key().await?;
    let expires_at = Timestamp::now() + VISIT_TOKEN_LIFETIME;
    let token = key.sign(&cluster, Audience::Header, &subject.to_string(), expires_at);
    Ok(json!({"token": token, "expiresAt": datetime(expires_at)}))
}

/// `getAccessPolicy`.
pub(crate) async fn get_policy(Call { caller, .. }: Call) -> Result<Value> {
    describe_policy(&caller).await
}

/// `updateAccessPolicy`.
pub(crate) async fn update_policy(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Policy {
        private_previews: Option<bool>,
    }
    if let Some(is_required) = input.parse::<Policy>()?.private_previews {
        caller.gateway.control_plane.require_private_previews(&caller.account, is_required).await?;
    }
    describe_policy(&caller).await
}

/// The policy changes no existing cluster, so the output lists those that it would have made private.
async fn describe_policy(caller: &Caller) -> Result<Value> {
    let is_required = caller.requires_private_previews().await?;
    let mut clusters = caller.clusters().await?;
    clusters.retain(|cluster| cluster.expires_at().is_some() && !cluster.is_private());
    let public_previews: Vec<&str> = clusters.iter().map(name_of).collect();
    Ok(json!({"privatePreviews": is_required, "publicPreviews": public_previews}))
}

/// Returns the cluster of `createCluster`, with the access that the input names. Creates it if it is missing.
pub(crate) async fn ensure_cluster(caller: &Caller, input: &Input) -> Result<Cluster> {
    #[derive(Deserialize)]
    struct Request {
        name: ClusterName,
        access: Option<AccessMode>,
    }
    let Request { name, access: requested } = input.parse()?;
    let cluster = caller.ensure_cluster(&name, true, requested).await?;
    let Some(mode) = requested else { return Ok(cluster) };
    caller.check_access_change(&cluster, requested)?;
    Ok(access::set_mode(&caller.workspace(), cluster, mode).await?)
}
