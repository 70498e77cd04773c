//! The `member` commands, which share an account, and select a shared one.

use super::access_report::Report;
use super::target::{self, Change};
use crate::arguments::invitation::InvitationCommand;
use crate::arguments::member::{MemberCommand, MemberOptions};
use crate::output::{Format, table};
use crate::paths::Paths;
use crate::program::PROGRAM;
use crate::remote::{LoginStore, Session, account_name, environment_token, gateway_nsid, printable};
use anyhow::{Context, Result, ensure};
use atproto::xrpc::Call;
use atproto::{AtIdentifier, Did, Handle};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::process::ExitCode;

/// A role of a member of the selected account.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Grant {
    did: Did,
    handle: Option<Handle>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    role: String,
    cluster: Option<String>,
    created_at: Timestamp,
}

/// A role of the user in another account.
#[derive(Serialize, Deserialize)]
struct Membership {
    owner: Did,
    handle: Option<Handle>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    role: String,
    cluster: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Addition {
    #[serde(flatten)]
    grant: Grant,
    #[serde(flatten)]
    report: Report,
}

/// Runs `member`.
pub(crate) async fn run(paths: &Paths, output: Format, options: MemberOptions) -> Result<ExitCode> {
    let MemberOptions { target: flags, command } = options;
    let store = || flags.remote.config.login_store();
    let session = match command {
        // The operator is a member of no account, so these two always use a saved login.
        MemberCommand::Accounts | MemberCommand::Switch { .. } => {
            ensure!(!flags.local, "the operator is a member of no other account; omit --local");
            Session::new(store()?.select(flags.remote.selected_gateway()?.as_ref())?)?
        }
        MemberCommand::List | MemberCommand::Invitation(InvitationCommand::List) => {
            target::connect(paths, &flags, Change::None).await?
        }
        _ => target::connect(paths, &flags, Change::Account).await?,
    };
    match command {
        MemberCommand::Add { member, role, cluster, adopt } => {
            let input = json!({"member": member, "role": role, "cluster": cluster, "adopt": adopt});
            let added: Addition = session.call(&Call::procedure(&gateway_nsid("addMember")).json(&input)).await?;
            let mut text = render_addition(&added.grant, session.login.selected_account());
            text.push_str(&added.report.render());
            output.print(&added, || printable(&text))?;
        }
        MemberCommand::Invitation(command) => super::invitation::run(output, &session, command).await?,
        MemberCommand::List => {
            #[derive(Deserialize)]
            struct List {
                members: Vec<Grant>,
            }
            let List { members } = session.call(&Call::query(&gateway_nsid("listMembers"))).await?;
            output.print(&members, || printable(&render_members(&members)))?;
        }
        MemberCommand::Remove { member, cluster, adopt, revoke } => {
            let input = json!({"member": member, "cluster": cluster, "adopt": adopt, "revoke": revoke});
            let report: Report = session.call(&Call::procedure(&gateway_nsid("removeMember")).json(&input)).await?;
            let scope = cluster.map(|name| format!(" from the cluster {name}")).unwrap_or_default();
            let text = format!("removed {member}{scope}{}", report.render());
            output.print(&report, || printable(&text))?;
            ensure!(
                !revoke || report.is_complete(),
                "the member is removed, but some access may remain; the output lists it, and the clusters to check"
            );
            let mut login = session.login;
            let has_left = scope.is_empty() && [login.account(), login.did.as_str()].contains(&&*member.to_string());
            if has_left && !login.is_local() {
                login.switch_to(None, None);
                store()?.save(&login)?;
            }
        }
        MemberCommand::Accounts => {
            let memberships = memberships(&session).await?;
            output.print(&memberships, || printable(&render_memberships(&memberships)))?;
        }
        MemberCommand::Switch { owner } => switch(output, &store()?, session, owner).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn memberships(session: &Session) -> Result<Vec<Membership>> {
    #[derive(Deserialize)]
    struct List {
        memberships: Vec<Membership>,
    }
    Ok(session.call::<List>(&Call::query(&gateway_nsid("listMemberships"))).await?.memberships)
}

/// Tells a user who lists their own clusters that other accounts share theirs.
pub(super) async fn print_shared_notice(session: &Session) {
    // A pipeline's token cannot list them.
    if session.login.owner().is_none() && memberships(session).await.is_ok_and(|list| !list.is_empty()) {
        eprintln!("note: other accounts share clusters with you; see `{PROGRAM} member accounts`");
    }
}

async fn switch(output: Format, store: &LoginStore, session: Session, owner: Option<AtIdentifier>) -> Result<()> {
    ensure!(environment_token().is_none(), "SOCIALWEB_TOKEN belongs to one account; unset it to use your login");
    let mut login = session.login.clone();
    let own_names = [login.account(), login.did.as_str()];
    match owner.map(|owner| owner.to_string()).filter(|name| !own_names.contains(&name.as_str())) {
        None => login.switch_to(None, None),
        Some(name) => {
            let mut matching = memberships(&session).await?;
            matching.retain(|entry| entry.owner.as_str() == name || display_name(&entry.owner, &entry.handle) == name);
            let found = matching.first();
            let found = found.with_context(|| format!("you are not a member of {name}; see `member accounts`"))?;
            ensure!(
                matching.iter().all(|entry| entry.owner == found.owner),
                "several accounts have had the handle {name}; pass the DID that `member accounts` shows"
            );
            login.switch_to(Some(&found.owner), found.handle.clone());
        }
    }
    store.save(&login)?;
    let selected = json!({"gateway": login.gateway, "account": login.owner().unwrap_or_else(|| login.did.clone())});
    output.print(&selected, || format!("commands now use the account of {}", login.selected_account()))
}

fn display_name(did: &Did, handle: &Option<Handle>) -> String {
    account_name(did, handle.as_ref()).to_owned()
}

fn cell(text: &Option<String>, default: &str) -> String {
    text.as_deref().unwrap_or(default).to_owned()
}

fn render_addition(grant: &Grant, owner: String) -> String {
    let scope = grant.cluster.as_ref().map_or("the whole account".to_owned(), |name| format!("the cluster {name}"));
    format!(
        "{} has the role {} in {scope}\nafter logging in to this gateway, they run: {PROGRAM} member switch {owner}",
        cell(&grant.name, &display_name(&grant.did, &grant.handle)),
        grant.role
    )
}

fn render_members(grants: &[Grant]) -> String {
    if grants.is_empty() {
        return format!("no members; add one with `{PROGRAM} member add HANDLE --role ROLE`");
    }
    let row = |grant: &Grant| {
        let name = cell(&grant.name, &display_name(&grant.did, &grant.handle));
        vec![name, grant.role.clone(), cell(&grant.cluster, "(all)"), grant.did.to_string()]
    };
    table(&["MEMBER", "ROLE", "CLUSTER", "DID"], &grants.iter().map(row).collect::<Vec<_>>())
}

fn render_memberships(memberships: &[Membership]) -> String {
    if memberships.is_empty() {
        return "no account is shared with you".to_owned();
    }
    let row = |entry: &Membership| {
        let name = cell(&entry.name, &display_name(&entry.owner, &entry.handle));
        vec![name, entry.role.clone(), cell(&entry.cluster, "(all)"), entry.owner.to_string()]
    };
    table(&["OWNER", "ROLE", "CLUSTER", "DID"], &memberships.iter().map(row).collect::<Vec<_>>())
}
