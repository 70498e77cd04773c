//! Revokes what a user has created as an administrator of another account. They keep their role.
//!
//! The replica that owns that account does the work, because only its lock excludes the calls that create credentials and
//! change members.

use crate::members::removal::{Disposal, Removal};
use crate::members::report::Report;
use crate::members::{LockedAccount, Membership};
use crate::service::Gateway;
use crate::{ErrorKind, Result};
use api::account::{MemberRole, workspace_name};
use atproto::Did;
use runtime::{BoxError, TaskSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use transport::owners::{self, Owners};
use transport::tcp::Stream;

/// The note of a stream has the DIDs of the owner and the member. The response is a [`Report`] as one line of JSON.
const SERVICE: &str = "gateway-revocations";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_REPORT_BYTES: u64 = 16 << 20;

/// Revokes what `member` has created in the account of `owner`.
pub(super) async fn revoke(gateway: &Gateway, owner: &Did, member: &Did) -> Result<Report> {
    let delegated = delegate(gateway, owner, member).await;
    complete(owner, delegated, revoke_here(gateway, owner, member)).await
}

/// Runs `local` unless another replica has done the work. That replica's outage must not leave a thief's credentials valid,
/// but without its lock, `local` can miss one that is being created.
async fn complete(
    owner: &Did,
    delegated: Result<Option<Report>, BoxError>,
    local: impl Future<Output = Result<Report>>,
) -> Result<Report> {
    match delegated {
        Ok(Some(report)) => Ok(report),
        Ok(None) => local.await,
        Err(error) => {
            tracing::warn!(%owner, %error, "revoking credentials without the replica that owns their account");
            local.await?;
            Err(ErrorKind::ClusterUnavailable.with(format!(
                "some of what you have created in {owner} may remain, because its server does not respond; try again"
            )))
        }
    }
}

/// Returns `None` if this replica owns the account.
async fn delegate(gateway: &Gateway, owner: &Did, member: &Did) -> Result<Option<Report>, BoxError> {
    let Some(replicas) = &gateway.options.owners else { return Ok(None) };
    let Some(account) = gateway.account_id(&workspace_name(owner.as_str())).await? else { return Ok(None) };
    let note = format!("{owner} {member}");
    match owners::open(&**replicas, SERVICE, &account, &note, Ipv4Addr::UNSPECIFIED.into()).await? {
        Some(stream) => read_report(stream).await.map(Some),
        None => Ok(None),
    }
}

#[expect(clippy::disallowed_methods, reason = "a replica writes the report, and its size is limited")]
async fn read_report(stream: Box<dyn Stream>) -> Result<Report, BoxError> {
    let mut reader = tokio::io::BufReader::new(stream.take(MAX_REPORT_BYTES));
    let mut line = String::new();
    tokio::time::timeout(RESPONSE_TIMEOUT, tokio::io::AsyncBufReadExt::read_line(&mut reader, &mut line)).await??;
    Ok(serde_json::from_str(&line)?)
}

/// Serves the revocations of the other replicas, if there are any.
pub(crate) fn serve_replicas(gateway: &Arc<Gateway>, tasks: &TaskSet) {
    let Some(replicas) = &gateway.options.owners else { return };
    let gateway = gateway.clone();
    let handler_replicas = replicas.clone();
    let handler: owners::Handler = Box::new(move |stream, _| {
        let gateway = gateway.clone();
        let replicas = handler_replicas.clone();
        Box::pin(async move {
            if let Err(error) = respond(&gateway, &*replicas, stream).await {
                tracing::warn!(%error, "cannot revoke credentials for another replica");
            }
        })
    });
    replicas.serve(SERVICE, tasks, handler);
}

async fn respond(gateway: &Gateway, replicas: &dyn Owners, mut stream: Box<dyn Stream>) -> Result<(), BoxError> {
    let (_, note) = owners::accept(replicas, &mut stream).await?;
    let (owner, member) = note.split_once(' ').ok_or("the request names no member")?;
    let owner: Did = owner.parse()?;
    let member: Did = member.parse()?;
    let report = revoke_here(gateway, &owner, &member).await?;
    let line = serde_json::to_string(&report)? + "\n";
    stream.write_all(line.as_bytes()).await?;
    Ok(stream.shutdown().await?)
}

async fn revoke_here(gateway: &Gateway, owner: &Did, member: &Did) -> Result<Report> {
    let mut report = Report::default();
    let account = gateway.control_plane.account(owner).await?;
    let Some(account) = account.filter(|account| !account.deleting) else { return Ok(report) };
    let locked = LockedAccount::new(gateway, &account).await?;
    // These include the grants for deleted clusters.
    let grants = gateway.sessions.membership(owner, member).await?.map(|own| own.grants).unwrap_or_default();
    for grant in grants {
        if grant.role == MemberRole::Admin {
            let scope = grant.cluster_name().map(str::to_owned);
            let removal = Removal { previous: None, membership: Membership::new(&account, member.clone()), scope };
            locked.remove(removal, Disposal::RevokeWithMembers, member, &mut report).await?;
        }
    }
    Ok(report)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_revocation_without_the_owning_replica_runs_here_and_then_fails() {
        let owner: Did = "did:web:owner.test".parse().unwrap();
        for (delegated, runs_here, must_be_repeated) in [
            (Ok(Some(Report::default())), false, false),
            (Ok(None), true, false),
            (Err(BoxError::from("no response")), true, true),
        ] {
            let mut has_run = false;
            let local = async {
                has_run = true;
                Ok(Report::default())
            };
            let error = complete(&owner, delegated, local).await.err();
            assert_eq!(has_run, runs_here);
            assert_eq!(error.is_some_and(|error| error.message.ends_with("try again")), must_be_repeated);
        }
    }
}
