//! The `member invitation` commands.

use crate::arguments::invitation::InvitationCommand;
use crate::output::{Format, table};
use crate::program::PROGRAM;
use crate::remote::{Session, gateway_nsid, printable};
use anyhow::Result;
use atproto::Did;
use atproto::xrpc::Call;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Invitation {
    id: String,
    role: String,
    cluster: Option<String>,
    created_by: Option<Did>,
    created_at: Timestamp,
    expires_at: Timestamp,
    return_to: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Created {
    url: String,
    #[serde(flatten)]
    invitation: Invitation,
}

pub(super) async fn run(output: Format, session: &Session, command: InvitationCommand) -> Result<()> {
    match command {
        InvitationCommand::Create { role, cluster, expires_after, return_to } => {
            let input = json!({"role": role, "cluster": cluster, "ttlSeconds": expires_after, "returnTo": return_to});
            let call = Call::procedure(&gateway_nsid("createInvitation")).json(&input);
            let created: Created = session.call(&call).await?;
            output.print(&created, || printable(&created.url))?;
            let expires_at = created.invitation.expires_at;
            eprintln!("note: the link works once, until {expires_at:.0}, and is not shown again");
        }
        InvitationCommand::List => {
            #[derive(Deserialize)]
            struct List {
                invitations: Vec<Invitation>,
            }
            let List { invitations } = session.call(&Call::query(&gateway_nsid("listInvitations"))).await?;
            output.print(&invitations, || printable(&render(&invitations)))?;
        }
        InvitationCommand::Revoke { id } => {
            let call = Call::procedure(&gateway_nsid("revokeInvitation")).json(&json!({"id": id}));
            session.call::<Value>(&call).await?;
            output.print(&json!({"revoked": id}), || format!("revoked the invitation {id}"))?;
        }
    }
    Ok(())
}

fn render(invitations: &[Invitation]) -> String {
    if invitations.is_empty() {
        return format!("no open invitations; create one with `{PROGRAM} member invitation create --role ROLE`");
    }
    let row = |invitation: &Invitation| {
        let cluster = invitation.cluster.as_deref().unwrap_or("(all)").to_owned();
        vec![invitation.id.clone(), invitation.role.clone(), cluster, format!("{:.0}", invitation.expires_at)]
    };
    table(&["ID", "ROLE", "CLUSTER", "EXPIRES"], &invitations.iter().map(row).collect::<Vec<_>>())
}
