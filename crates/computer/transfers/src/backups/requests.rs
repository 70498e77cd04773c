//! Serves the operator's requests about the backups.

use super::health::Reader;
use super::recovery::Step;
use super::{Backups, disabled};
use anyhow::Result;
use apimachinery::status::ApiError;
use apiserver::request::RequestInfo;
use backup::repository::BackupInfo;
use serde_json::{Value, json};
use std::sync::Arc;
use store::Store;

/// The limit of the damaged files and of the omissions that a response names for one backup.
const MAX_LISTED_FILES: usize = 200;

impl Backups {
    async fn respond(&self, request: Request) -> Result<Value> {
        let needs_lock = !matches!(request, Request::List { .. } | Request::Secret { .. });
        let _lock = if needs_lock { Some(self.operation_lock.lock().await) } else { None };
        let repository = self.target.repository.to_string();
        Ok(match request {
            Request::List { lists_moments } => {
                self.require_used_repository().await?;
                let mut listing = self.target.repository.list().await?;
                listing.backups.iter_mut().for_each(abbreviate);
                let timelines = self.target.repository.timelines().await?;
                let moments = if lists_moments { Some(self.target.repository.moments().await?) } else { None };
                let health = self.health(Reader::Operator).await?;
                json!({
                    "repository": repository, "server": self.status().await?.server, "listing": listing,
                    "timelines": timelines, "moments": moments, "completeUntil": health.continuous_until(),
                    "restore": health.summary(),
                    "replacedServers": self.target.repository.replaced_servers().await?,
                })
            }
            Request::Create { allows_new_repository } => {
                if allows_new_repository {
                    self.forget_absent_repository().await?;
                }
                let (mut info, uploaded_bytes) = self.back_up().await?;
                if allows_new_repository && let Some(continuous) = &self.continuous {
                    continuous.maintenance_requested.notify_one();
                }
                abbreviate(&mut info);
                json!({"repository": repository, "backup": info, "uploadedBytes": uploaded_bytes})
            }
            Request::Verify => {
                let mut verification = self.verify().await?;
                verification.damaged.iter_mut().for_each(|backup| backup.files.truncate(MAX_LISTED_FILES));
                json!({"repository": repository, "verification": verification})
            }
            Request::Promote => {
                let replaced = self.promote().await?;
                json!({"repository": repository, "server": self.server_id().await?, "replaced": replaced})
            }
            Request::Prune => {
                let deleted = self.prune_now().await?;
                json!({"repository": repository, "deleted": deleted})
            }
            Request::Secret { step, recipient } => {
                Box::pin(self.change_recovery_secret(step, &recipient)).await?;
                json!({"repository": repository})
            }
            Request::Delete { id, is_forced } => {
                self.delete(&id, is_forced).await.map(|()| json!({"repository": repository}))?
            }
        })
    }
}

enum Request {
    List { lists_moments: bool },
    Create { allows_new_repository: bool },
    Verify,
    Promote,
    Prune,
    Secret { step: Step, recipient: String },
    Delete { id: String, is_forced: bool },
}

/// Serves the operator's requests below `/transfers/backups`.
///
/// | Request | Response |
/// | --- | --- |
/// | `GET backups[?moments=true]` | `repository`, `server`, `listing`, `timelines`, `moments`, `completeUntil`, `restore` and `replacedServers` |
/// | `POST backups[?newRepository=true]` | `repository`, `backup` and `uploadedBytes` |
/// | `POST backups/verify` | `repository` and `verification` |
/// | `POST backups/promote` | `repository`, `server` and `replaced` |
/// | `POST backups/prune` | `repository` and `deleted` |
/// | `POST backups/secret/create?recipient=KEY`, `POST backups/secret/confirm?recipient=KEY` | `repository` |
/// | `POST backups/delete?id=ID[&force=true]` | `repository` |
/// | `POST backups/disable` | Nothing. Only a server without a repository accepts it |
pub(crate) async fn serve(
    backups: Option<Arc<Backups>>,
    store: &dyn Store,
    info: &RequestInfo,
) -> Result<Value, ApiError> {
    let secret = |step| Request::Secret { step, recipient: info.query("recipient").unwrap_or_default().to_owned() };
    let request = match (info.verb.as_str(), info.path.as_str()) {
        ("get", "/transfers/backups") => Request::List { lists_moments: info.query("moments") == Some("true") },
        ("post", "/transfers/backups") => {
            Request::Create { allows_new_repository: info.query("newRepository") == Some("true") }
        }
        ("post", "/transfers/backups/verify") => Request::Verify,
        ("post", "/transfers/backups/promote") => Request::Promote,
        ("post", "/transfers/backups/prune") => Request::Prune,
        ("post", "/transfers/backups/secret/create") => secret(Step::Create),
        ("post", "/transfers/backups/secret/confirm") => secret(Step::Confirm),
        ("post", "/transfers/backups/delete") => Request::Delete {
            id: info.query("id").unwrap_or_default().to_owned(),
            is_forced: info.query("force") == Some("true"),
        },
        ("post", "/transfers/backups/disable") => {
            if backups.is_some() {
                return Err(ApiError::bad_request(
                    "the server has a backup repository; restart it without --backup-to first",
                ));
            }
            disabled::disable(store).await.map_err(|error| ApiError::unavailable(format!("{error:#}")))?;
            return Ok(json!({}));
        }
        _ => return Err(ApiError::no_such_path()),
    };
    let unconfigured = || ApiError::bad_request("the server has no backup repository; start it with --backup-to");
    let backups = backups.ok_or_else(unconfigured)?;
    // A separate task completes the operation even if the client disconnects.
    let task = runtime::spawn(async move {
        let may_delete_timeline = matches!(request, Request::Prune | Request::Delete { .. });
        let response = backups.respond(request).await;
        if may_delete_timeline {
            backups.request_timeline_check().await;
        }
        backups.status_changed.notify_one();
        response
    });
    task.await.map_err(ApiError::internal)?.map_err(|error| ApiError::unavailable(format!("{error:#}")))
}

/// Removes the lists whose length depends on the tenants.
fn abbreviate(info: &mut BackupInfo) {
    info.clusters.clear();
    info.omissions.truncate(MAX_LISTED_FILES);
}
