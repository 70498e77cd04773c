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
    let Some(stream) = connect_to_owner(gateway, owner, member).await? else {
        return revoke_here(gateway, owner, member).await;
    };
    read_report(stream).await.map_err(|error| {
        tracing::warn!(%owner, %member, %error, "another replica has not finished a revocation");
        ErrorKind::ClusterUnavailable.with(format!("cannot revoke what you have created in {owner}; try again"))
    })
}

/// Returns `None` if this replica must do the work.
async fn connect_to_owner(gateway: &Gateway, owner: &Did, member: &Did) -> Result<Option<Box<dyn Stream>>> {
    let Some(replicas) = &gateway.options.owners else { return Ok(None) };
    let Some(account) = gateway.account_id(&workspace_name(owner.as_str())).await? else { return Ok(None) };
    let note = format!("{owner} {member}");
    match owners::open(&**replicas, SERVICE, &account, &note, Ipv4Addr::UNSPECIFIED.into()).await {
        Ok(stream) => Ok(stream),
        // The outage of a replica must not leave a thief's credentials valid.
        Err(error) => {
            tracing::warn!(%owner, %error, "revoking credentials without the replica that owns their account");
            Ok(None)
        }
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
