//! The `member` commands, which share an account on a gateway, and select a shared one.

use crate::arguments::member::{MemberCommand, MemberOptions};
use crate::output::{Format, table};
use crate::program::PROGRAM;
use crate::remote::{LoginStore, Session, environment_token, gateway_nsid, printable};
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
    removal: Removal,
}

/// The access that is left after a role was removed or lowered.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Removal {
    remaining_access: Vec<RemainingAccess>,
    unchecked: Vec<String>,
    /// Set after `--revoke`, and if invitations have ended with the role.
    #[serde(skip_serializing_if = "Option::is_none")]
    revoked: Option<Vec<RemainingAccess>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    repeat: Vec<Repeat>,
}

/// A removed member whose access in an unchecked cluster is still to be revoked.
#[derive(Serialize, Deserialize)]
struct Repeat {
    member: Did,
    cluster: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RemainingAccess {
    cluster: Option<String>,
    kind: String,
    namespace: Option<String>,
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    author_unknown: bool,
}

/// Runs `member`.
pub(crate) async fn run(output: Format, MemberOptions { remote, command }: MemberOptions) -> Result<ExitCode> {
    let store = remote.config.login_store()?;
    let session = Session::new(store.select(remote.selected_gateway()?.as_ref())?)?;
    match command {
        MemberCommand::Add { member, role, cluster } => {
            let input = json!({"member": member, "role": role, "cluster": cluster});
            let added: Addition = session.call(&Call::procedure(&gateway_nsid("addMember")).json(&input)).await?;
            let mut text = render_addition(&added.grant, session.login.selected_account());
            text.push_str(&render_removal(&added.removal, false));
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
        MemberCommand::Remove { member, cluster, revoke } => {
            let mut input = json!({"member": member, "cluster": cluster});
            if revoke {
                input["revoke"] = true.into();
            }
            let removal: Removal = session.call(&Call::procedure(&gateway_nsid("removeMember")).json(&input)).await?;
            let scope = cluster.map(|name| format!(" from the cluster {name}")).unwrap_or_default();
            let text = format!("removed {member}{scope}{}", render_removal(&removal, revoke));
            output.print(&removal, || printable(&text))?;
            if revoke {
                check_revoked(&removal)?;
            }
            let mut login = session.login;
            if scope.is_empty() && [login.account(), login.did.as_str()].contains(&member.to_string().as_str()) {
                login.switch_to(None, None);
                store.save(&login)?;
            }
        }
        MemberCommand::Accounts => {
            let memberships = memberships(&session).await?;
            output.print(&memberships, || printable(&render_memberships(&memberships)))?;
        }
        MemberCommand::Switch { owner } => switch(output, &store, session, owner).await?,
    }
    Ok(ExitCode::SUCCESS)
}

fn check_revoked(removal: &Removal) -> Result<()> {
    ensure!(
        removal.remaining_access.is_empty() && removal.unchecked.is_empty(),
        "the member is removed, but some access may remain; the output lists it, and the clusters to check"
    );
    Ok(())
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
    handle.as_ref().map_or(did.as_str(), Handle::as_str).to_owned()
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

fn render_access(entries: &[RemainingAccess]) -> String {
    let row = |entry: &RemainingAccess| {
        let name = match &entry.id {
            Some(id) => format!("{} ({id})", entry.name),
            None if entry.author_unknown => format!("{} (author unknown)", entry.name),
            None => entry.name.clone(),
        };
        vec![cell(&entry.cluster, "-"), entry.kind.clone(), cell(&entry.namespace, "-"), name]
    };
    table(&["CLUSTER", "KIND", "NAMESPACE", "NAME"], &entries.iter().map(row).collect::<Vec<_>>())
}

fn render_removal(removal: &Removal, has_tried_revoke: bool) -> String {
    let mut text = String::new();
    let revoked = removal.revoked.as_deref().unwrap_or_default();
    if !revoked.is_empty() {
        text.push_str("\nthese are revoked:\n");
        text.push_str(&render_access(revoked));
    }
    if !removal.remaining_access.is_empty() {
        let advice = if has_tried_revoke {
            "delete those that you do not need"
        } else {
            "delete those that you do not need, or use `member remove --revoke`"
        };
        text.push_str(&format!("\nthese still grant access; {advice}:\n"));
        text.push_str(&render_access(&removal.remaining_access));
        let commands: Vec<String> = removal.remaining_access.iter().filter_map(removal_command).collect();
        if has_tried_revoke && !commands.is_empty() {
            text.push_str(
                "\nothers may have created these, or depend on them; check each before you run its command:\n",
            );
            text.push_str(&commands.join("\n"));
        }
    }
    if !removal.unchecked.is_empty() {
        let clusters = removal.unchecked.join(", ");
        text.push_str(&format!(
            "\nthese clusters could not be read; check their bindings and token Secrets: {clusters}"
        ));
    }
    if !removal.repeat.is_empty() {
        text.push_str("\nstart those clusters, and run:");
        for Repeat { member, cluster } in &removal.repeat {
            text.push_str(&format!("\n  {PROGRAM} member remove {member} --cluster {cluster} --revoke"));
        }
    }
    text
}

/// Returns the command that removes an entry which `--revoke` has left.
fn removal_command(entry: &RemainingAccess) -> Option<String> {
    // The name of a binding may contain almost any character.
    let name = format!("'{}'", entry.name.replace('\'', r"'\''"));
    let flag =
        |flag: &str, value: &Option<String>| value.as_ref().map(|value| format!(" {flag} {value}")).unwrap_or_default();
    match entry.kind.as_str() {
        "Member" => Some(format!("  {PROGRAM} member remove {name}{}", flag("--cluster", &entry.cluster))),
        "ClusterRoleBinding" | "RoleBinding" | "Secret" => {
            let kind = entry.kind.to_lowercase();
            let cluster = cell(&entry.cluster, "-");
            Some(format!("  kubectl delete {kind}/{name}{}  # in {cluster}", flag("-n", &entry.namespace)))
        }
        _ => None,
    }
}
