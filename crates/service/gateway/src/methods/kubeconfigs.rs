//! The methods that issue, list and revoke kubeconfigs.
//!
//! Each kubeconfig contains a client certificate for one of the caller's clusters. The control plane records the
//! certificate's serial number and the session that requested it, so that it can be revoked singly or at sign-out.

mod holders;

use self::holders::Holders;
use super::operator::root_client;
use super::{Call, datetime, omit_nulls};
use crate::auth::Caller;
use crate::cluster::{ClusterName, check_ready, name_of};
use crate::members::{Member, issuer_prefix};
use crate::sessions::Session;
use crate::{CliHint as _, Error, ErrorKind, Result};
use api::account::{CertificateRecord, MemberRole};
use api::kcp::tenancy::is_path;
use api::{Cluster, Workspace};
use atproto::Secret;
use controller_runtime::{ApiKind, Client};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;

const MIN_TTL_SECS: i64 = 60;
const MAX_TTL_SECS: i64 = 86_400;
const MAX_OPERATOR_TTL_SECS: i64 = 7 * 86_400;
/// The `kubeconfig` subresource accepts no shorter lifetime.
const MIN_UNRECORDED_TTL: Duration = Duration::from_secs(600);
const DEFAULT_TTL: Duration = Duration::from_secs(28_800);
/// The valid kubeconfigs of one member for one cluster.
const MAX_PER_MEMBER: usize = 32;
/// Leaves some of a cluster's 500 records for its owner.
const MAX_OF_ALL_MEMBERS: usize = 400;
/// RFC 5280 limits a serial number to 20 bytes.
const MAX_SERIAL_DIGITS: usize = 40;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct KubeconfigRequest {
    name: ClusterName,
    ttl_seconds: Option<i64>,
    #[serde(default)]
    no_expiry: bool,
}

impl KubeconfigRequest {
    /// Returns `None` for no expiry.
    fn lifetime(&self, max_secs: i64) -> Result<Option<Duration>> {
        match (self.ttl_seconds, self.no_expiry) {
            (Some(0), _) | (None, true) => Ok(None),
            (None, false) => Ok(Some(DEFAULT_TTL)),
            (Some(_), true) => Err(Error::invalid("ttlSeconds and noExpiry cannot be combined")),
            (Some(ttl), false) if (MIN_TTL_SECS..=max_secs).contains(&ttl) => {
                Ok(Some(Duration::from_secs(ttl.unsigned_abs())))
            }
            (Some(_), false) => {
                Err(Error::invalid(format!("ttlSeconds must be from {MIN_TTL_SECS} to {max_secs}, or 0 for no expiry")))
            }
        }
    }
}

fn max_ttl_secs(caller: &Caller) -> i64 {
    if caller.is_operator_account_sign_in() { MAX_OPERATOR_TTL_SECS } else { MAX_TTL_SECS }
}

/// `getKubeconfig`: issues a new kubeconfig for a Ready cluster. A missing cluster is created in the stopped state, and
/// the call then fails until the user starts it. A token creates no cluster in this way.
pub(crate) async fn issue(Call { caller, input }: Call) -> Result<Value> {
    let request: KubeconfigRequest = input.parse()?;
    let gateway = &caller.gateway;
    let name = &*request.name;
    let lifetime = request.lifetime(max_ttl_secs(&caller))?;
    if caller.token().is_none() {
        caller.ensure_cluster(name, false, None).await?;
    }
    caller.ready_cluster(name).await?;
    let _lock = gateway.lock_account(&caller.account.did).await;
    // A sign-out or a deletion may have finished while this call waited.
    caller.revalidate().await?;
    let cluster = caller.cluster(name).await?;
    check_ready(&cluster)?;
    let lifetime = caller.limit_lifetime(lifetime).await?;
    let issued_by = caller.session.as_ref().map_or("", Session::id);
    let (kubeconfig, CertificateRecord { serial, not_after, .. }) = match (&caller.member, caller.token()) {
        (_, Some(token)) => issue_for_token(&caller, token, &cluster, lifetime).await?,
        (Some(member), None) => issue_for_member(&caller, member, &cluster, lifetime, issued_by).await?,
        (None, None) => {
            let address = caller.api_address();
            let issued =
                gateway.control_plane.issue_kubeconfig(&caller.account, &cluster, lifetime, issued_by, address).await;
            if let Some(lifetime) = lifetime
                && caller.uses_socket()
                && issued.as_ref().is_err_and(Error::is_out_of_space)
            {
                return issue_on_full_disk(&caller, &cluster, lifetime).await;
            }
            issued?
        }
    };
    tracing::info!(did = %caller.user(), cluster = name, %serial, "issued a kubeconfig");
    Ok(
        json!({"kubeconfig": kubeconfig, "instance": cluster.metadata.uid, "serial": serial, "notAfter": datetime(not_after)}),
    )
}

/// Issues a kubeconfig without a record, because the operator needs kubectl to free space.
async fn issue_on_full_disk(caller: &Caller, cluster: &Cluster, lifetime: Duration) -> Result<Value> {
    let name = name_of(cluster);
    let seconds = lifetime.max(MIN_UNRECORDED_TTL).as_secs().cast_signed();
    let client = root_client(&caller.gateway);
    let mut output = issue_unrecorded(&client, ApiKind::of::<Cluster>(), name, seconds).await?;
    output["instance"] = json!(cluster.metadata.uid);
    tracing::warn!(cluster = name, "the disk is full, so the operator has got a kubeconfig that cannot be revoked");
    Ok(output)
}

/// Uses the `kubeconfig` subresource of a Cluster or a Workspace, which stores nothing.
async fn issue_unrecorded(client: &Client, kind: ApiKind, name: &str, seconds: i64) -> Result<Value> {
    let body = json!({"apiVersion": api::API_VERSION, "kind": "Kubeconfig", "spec": {"expirationSeconds": seconds}});
    let response = client.dynamic(kind).create_subresource("", name, api::KUBECONFIG, &body).await?;
    let status = &response["status"];
    Ok(json!({"kubeconfig": status["kubeconfig"], "notAfter": status["expirationTimestamp"]}))
}

/// Issues the certificate of an administrator. Unlike with the owner's, the credentials that it obtains end with it.
async fn issue_for_token(
    caller: &Caller,
    token: &Session,
    cluster: &Cluster,
    lifetime: Option<Duration>,
) -> Result<(Secret, CertificateRecord)> {
    caller.check_test_cluster(cluster)?;
    let lifetime =
        lifetime.ok_or_else(|| ErrorKind::Forbidden.with("a token's kubeconfig must expire; pass --lifetime"))?;
    let ends_at = cluster.expires_at().unwrap_or_default().min(token.expires_at);
    let time_left = Duration::try_from(Timestamp::now().duration_until(ends_at)).unwrap_or_default();
    let issued_by = token.issuer_prefix() + token.id();
    let access = caller.gateway.control_plane.member_access();
    access.issue_kubeconfig(cluster, &caller.account.did, MemberRole::Admin, lifetime.min(time_left), &issued_by).await
}

async fn issue_for_member(
    caller: &Caller,
    member: &Member,
    cluster: &Cluster,
    lifetime: Option<Duration>,
    session_id: &str,
) -> Result<(Secret, CertificateRecord)> {
    let lifetime = lifetime.ok_or_else(|| {
        ErrorKind::Forbidden
            .with("a member's kubeconfig must expire")
            .with_cli_hint("; use `cluster kubeconfig --exec`, which renews it")
    })?;
    let did = caller.user();
    let mut held = caller.gateway.control_plane.certificates(cluster).await?;
    held.retain(|record| record.revoked_at.is_none() && record.member().is_some());
    if held.len() >= MAX_OF_ALL_MEMBERS {
        let message =
            format!("a cluster's members can have {MAX_OF_ALL_MEMBERS} kubeconfigs together; revoke one first");
        return Err(ErrorKind::Forbidden.with(message));
    }
    held.retain(|record| record.member() == Some(did.as_str()));
    if held.len() >= MAX_PER_MEMBER {
        let message = format!("a member can have {MAX_PER_MEMBER} kubeconfigs for a cluster; revoke one first");
        return Err(ErrorKind::Forbidden.with(message));
    }
    let issued_by = issuer_prefix(did) + session_id;
    member.access.issue_kubeconfig(cluster, did, member.role_in(cluster), lifetime, &issued_by).await
}

/// Lists the certificates that the caller may see and revoke. A token, and a member who is not an administrator, have
/// only their own.
async fn visible_certificates(caller: &Caller, cluster: &Cluster) -> Result<Vec<CertificateRecord>> {
    let mut records = caller.gateway.control_plane.certificates(cluster).await?;
    if let Some(token) = caller.token() {
        caller.check_test_cluster(cluster)?;
        let prefix = token.issuer_prefix();
        records.retain(|record| record.issued_by.starts_with(&prefix));
    } else if !is_administrator(caller, cluster) {
        records.retain(|record| record.member() == Some(caller.user().as_str()));
    }
    Ok(records)
}

fn is_administrator(caller: &Caller, cluster: &Cluster) -> bool {
    caller.token().is_none() && caller.member.as_ref().is_none_or(|member| member.role_in(cluster) == MemberRole::Admin)
}

/// `getWorkspaceKubeconfig`: issues a kubeconfig for the caller's workspace and those below it. It always expires,
/// because only signing out revokes it.
pub(crate) async fn issue_for_workspace(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Request {
        ttl_seconds: Option<i64>,
        path: Option<String>,
    }
    let Request { ttl_seconds, path } = input.parse()?;
    if caller.account.did.is_operator() {
        return issue_for_path(&caller, path.as_deref().unwrap_or_default(), ttl_seconds).await;
    }
    if path.is_some() {
        return Err(Error::invalid("omit the path; the kubeconfig is valid in all workspaces of your account"));
    }
    let lifetime = match ttl_seconds {
        None => DEFAULT_TTL,
        Some(ttl @ MIN_TTL_SECS..=MAX_TTL_SECS) => Duration::from_secs(ttl.unsigned_abs()),
        Some(_) => return Err(Error::invalid(format!("ttlSeconds must be from {MIN_TTL_SECS} to {MAX_TTL_SECS}"))),
    };
    let _lock = caller.gateway.lock_account(&caller.account.did).await;
    // A sign-out may have finished while this call waited.
    caller.revalidate().await?;
    let lifetime = caller.limit_lifetime(Some(lifetime)).await?.unwrap_or(lifetime);
    let issued_by = caller.session.as_ref().map_or("", Session::id);
    let (kubeconfig, CertificateRecord { serial, not_after, .. }) =
        caller.gateway.control_plane.issue_workspace_kubeconfig(&caller.account, lifetime, issued_by).await?;
    tracing::info!(did = %caller.account.did, %serial, "issued a workspace kubeconfig");
    Ok(json!({"kubeconfig": kubeconfig, "serial": serial, "notAfter": datetime(not_after)}))
}

/// Issues the operator a kubeconfig for a workspace below `root`. It has no record, so no sign-out could revoke one that
/// the thief of a session has obtained. It therefore needs the socket.
async fn issue_for_path(caller: &Caller, path: &str, ttl_seconds: Option<i64>) -> Result<Value> {
    if !caller.uses_socket() {
        return Err(ErrorKind::Forbidden
            .with("the operator's workspace kubeconfigs cannot be revoked, so request them on the server's host"));
    }
    let parts = if is_path(path) { path.rsplit_once(':') } else { None };
    let Some((parent, name)) = parts else {
        return Err(Error::invalid(
            "give the path of a workspace below root, such as root:team; for root itself, use admin.kubeconfig in the \
             state directory",
        ));
    };
    let seconds = ttl_seconds.unwrap_or(DEFAULT_TTL.as_secs().cast_signed());
    let client = root_client(&caller.gateway).cluster(parent);
    let output = issue_unrecorded(&client, ApiKind::of::<Workspace>(), name, seconds)
        .await
        .map_err(|error| error.kind.with(format!("cannot issue a kubeconfig for {path}: {}", error.message)))?;
    tracing::info!(path, "issued the operator a workspace kubeconfig");
    Ok(output)
}

/// Revokes a cluster's valid certificates, or only those that `issuer` requested. Returns their number.
pub(super) async fn revoke_all(caller: &Caller, cluster: &Cluster, issuer: Option<&Session>) -> Result<usize> {
    let mut records = caller.gateway.control_plane.certificates(cluster).await?;
    records
        .retain(|record| record.revoked_at.is_none() && issuer.is_none_or(|session| session.id() == record.issued_by));
    for record in &records {
        caller.gateway.control_plane.revoke_certificate(cluster, &record.serial).await?;
    }
    Ok(records.len())
}

/// `listKubeconfigs`.
pub(crate) async fn list(Call { caller, input }: Call) -> Result<Value> {
    let cluster = caller.cluster(&input.cluster_name()?).await?;
    let certificates = visible_certificates(&caller, &cluster).await?;
    let mut holders = Holders::new(&caller);
    let mut kubeconfigs = Vec::new();
    for certificate in &certificates {
        let mut entry = omit_nulls(json!({
            "serial": certificate.serial,
            "notAfter": datetime(certificate.not_after),
            "createdAt": datetime(certificate.created_at),
            "member": certificate.member(),
            "noExpiry": certificate.no_expiry,
            "revoked": certificate.revoked_at.is_some(),
            "revokedAt": certificate.revoked_at.map(datetime),
        }));
        holders.add_to(&mut entry, certificate).await?;
        kubeconfigs.push(entry);
    }
    Ok(json!({"kubeconfigs": kubeconfigs, "offer": describe_offer(&caller, &cluster).await?}))
}

/// Describes the kubeconfigs that `getKubeconfig` would give the caller.
async fn describe_offer(caller: &Caller, cluster: &Cluster) -> Result<Value> {
    let sign_in_lifetime = caller.sign_in_lifetime().await?;
    let max_ttl_seconds = max_ttl_secs(caller).unsigned_abs();
    Ok(omit_nulls(json!({
        "role": caller.member.as_ref().map(|member| member.role_in(cluster)),
        "maxTtlSeconds": sign_in_lifetime.map_or(max_ttl_seconds, |lifetime| lifetime.as_secs().min(max_ttl_seconds)),
        "allowsNoExpiry": sign_in_lifetime.is_none() && caller.member.is_none() && caller.token().is_none(),
    })))
}

/// `revokeKubeconfig`.
pub(crate) async fn revoke(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Revocation {
        name: ClusterName,
        serial: String,
    }
    let Revocation { name, serial } = input.parse()?;
    // OpenSSL prints serial numbers in upper case or with colons.
    let serial = serial.trim().replace(':', "").to_ascii_lowercase();
    if !(1..=MAX_SERIAL_DIGITS).contains(&serial.len()) || !serial.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(Error::invalid(format!("serial must have 1 to {MAX_SERIAL_DIGITS} hexadecimal digits")));
    }
    let cluster = caller.cluster(&name).await?;
    let may_revoke = is_administrator(&caller, &cluster)
        || visible_certificates(&caller, &cluster).await?.iter().any(|record| record.serial == serial);
    if !may_revoke || !caller.gateway.control_plane.revoke_certificate(&cluster, &serial).await? {
        return Err(ErrorKind::KubeconfigNotFound.with(format!("the cluster has no kubeconfig with serial {serial}")));
    }
    tracing::info!(did = %caller.account.did, cluster = &*name, %serial, "revoked a kubeconfig");
    Ok(json!({"serial": serial, "revoked": true}))
}
