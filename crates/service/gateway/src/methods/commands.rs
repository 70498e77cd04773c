//! The methods that run a single command in an app's release.

use super::Call;
use super::apps::Target;
use crate::permissions::Action;
use crate::{ErrorKind, Result};
use api::account::MemberRole;
use deploy::command::{Command, Status, belongs_to_release};
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
struct Selection {
    id: String,
    #[serde(default)]
    offset: usize,
}

/// `startAppCommand`.
pub(crate) async fn start(Call { caller, input }: Call) -> Result<Value> {
    let Target { cluster, name } = input.parse()?;
    let command: Command = input.parse()?;
    Ok(json!(command.start(&caller.owner_client(&cluster).await?, &name).await?))
}

/// `getAppCommand`.
pub(crate) async fn get(Call { caller, input }: Call) -> Result<Value> {
    let Target { cluster, name } = input.parse()?;
    let Selection { id, offset } = input.parse()?;
    let cluster_name = cluster.to_string();
    let cluster = caller.ready_cluster(&cluster).await?;
    let status = Status::read(&caller.client_of(&cluster), &cluster, &name, &id, offset).await?;
    let status = status.ok_or_else(|| ErrorKind::NotFound.with("the app has no such command"))?;
    // The output of `app run` often has secrets, so it needs the rights of `startAppCommand`.
    if !belongs_to_release(&name, &id) {
        if let Some(member) = &caller.member {
            member.check_cluster(&cluster_name, Some(&cluster), MemberRole::Edit)?;
        }
        if let Some(permissions) = caller.permissions() {
            permissions.check_action(Action::Deploy)?;
        }
    }
    Ok(json!(status))
}

/// `stopAppCommand`.
pub(crate) async fn stop(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Request {
        id: Option<String>,
    }
    let Target { cluster, name } = input.parse()?;
    let Request { id } = input.parse()?;
    let stopped = deploy::command::stop(&caller.owner_client(&cluster).await?, &name, id.as_deref()).await?;
    Ok(json!({"stopped": stopped}))
}
