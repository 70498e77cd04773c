//! The `market` commands. They control which accounts may rent VMs from each other.
//!
//! An AT Protocol account has a user name (handle) and a permanent ID (DID). A *vouch* is a public statement of trust
//! in another account.
//!
//! One account (the *agent*) can act for another (its *operator*). For example, a host's account acts for the host's
//! owner. Once both have confirmed this, the agent shares the operator's vouches.

mod acting_account;

pub(super) use acting_account::DirectAccess;

use crate::arguments::trust::{
    ActingAccountFlags, AgentOfCommand, IdentityCommand, IdentityOptions, OtherAccount, PolicyCommand, VouchCommand,
    VouchOptions,
};
use crate::output::{Format, table};
use crate::paths::Paths;
use acting_account::ActingAccount;
use anyhow::{Context, Result, bail, ensure};
use atproto::{AtIdentifier, Handle};
use market::trust::{self, Change, Related, Summary};
use serde_json::json;
use std::process::ExitCode;

/// Runs `market vouch`.
pub(crate) async fn vouch(
    paths: &Paths,
    output: Format,
    VouchOptions { flags, command }: VouchOptions,
) -> Result<ExitCode> {
    match command {
        VouchCommand::Add(other) => apply(paths, output, &flags, Change::Vouch, other).await?,
        VouchCommand::Remove(other) => apply(paths, output, &flags, Change::RemoveVouch, other).await?,
        VouchCommand::List => {
            let vouches = ActingAccount::select(paths, &flags).await?.summary().await?.vouches;
            output.print(&vouches, || match vouches[..] {
                [] => "no vouches; add one with `socialweb-computer market vouch add ACCOUNT`".into(),
                _ => accounts_table("HANDLE", "MUTUAL", &vouches),
            })?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs `market identity`.
pub(crate) async fn identity(
    paths: &Paths,
    output: Format,
    IdentityOptions { flags, command }: IdentityOptions,
) -> Result<ExitCode> {
    match command {
        IdentityCommand::Show => {
            let summary = ActingAccount::select(paths, &flags).await?.summary().await?;
            output.print(&summary, || describe(&summary))?;
        }
        IdentityCommand::Associate(other) => apply(paths, output, &flags, Change::Associate, other).await?,
        IdentityCommand::Dissociate(other) => apply(paths, output, &flags, Change::Dissociate, other).await?,
        IdentityCommand::AgentOf(command) => set_operator(paths, output, &flags, command).await?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs `market policy`.
pub(crate) fn policy(output: Format, PolicyCommand::Check { policy }: PolicyCommand) -> Result<ExitCode> {
    output.print(&market::policy::load(&policy)?, || "the policy is valid".into())?;
    Ok(ExitCode::SUCCESS)
}

async fn apply(
    paths: &Paths,
    output: Format,
    flags: &ActingAccountFlags,
    change: Change,
    other: OtherAccount,
) -> Result<()> {
    let (account, subject) = (ActingAccount::select(paths, flags).await?, other.subject);
    let did = account.apply(change, &subject).await?;
    let name = account.name();
    output.print(&json!({"change": change, "did": did}), || match change {
        Change::Vouch => format!("{name} vouches for {subject}"),
        Change::RemoveVouch => format!("{name} does not vouch for {subject}"),
        Change::Associate => format!(
            "{name} confirms {subject} as its agent\n\
                 `market identity show` tells whether the agent also names this operator"
        ),
        Change::Dissociate => format!("{subject} is not an agent of {name}"),
    })
}

/// Adds an operator to the account's DID document, or removes one.
async fn set_operator(
    paths: &Paths,
    output: Format,
    flags: &ActingAccountFlags,
    command: AgentOfCommand,
) -> Result<()> {
    let (is_agent, options) = match command {
        AgentOfCommand::Add(options) => (true, options),
        AgentOfCommand::Remove(options) => (false, options),
    };
    let agent =
        flags.account.as_ref().context("a gateway cannot change a DID document; pass --account and --password-file")?;
    ensure!(flags.password_file.is_some(), "a change of the DID document needs --password-file");
    let access = DirectAccess::new(paths, flags, agent).await?;
    let operator = match &options.operator {
        AtIdentifier::Did(did) if !is_agent => did.clone(),
        operator => access.network.resolver().resolve(operator).await?.did,
    };
    let (repository, token) = (access.repository()?, options.email_token.as_deref());
    match trust::set_agent_of(&access.network, &repository, &operator, is_agent, token).await {
        Err(error) if token.is_none() && needs_email_code(&error.message) => {
            trust::request_email_token(&repository).await?;
            bail!("the server of {agent} has emailed a confirmation code; repeat the command with --email-token CODE");
        }
        result => result.with_context(|| format!("cannot change the DID document of {agent}"))?,
    }
    output.print(&json!({"did": repository.did(), "operator": operator, "isAgent": is_agent}), || {
        let operator = &options.operator;
        if is_agent {
            format!(
                "{agent} names {operator} as its operator\n\
                 next, as {operator}: socialweb-computer market identity associate {agent}"
            )
        } else {
            format!("{agent} is not an agent of {operator}")
        }
    })
}

fn describe(summary: &Summary) -> String {
    let Summary { did, handle, vouches, agents, operators } = summary;
    let handle = handle.as_ref().map_or("-", Handle::as_str);
    let mut sections = vec![format!("handle:   {handle}\ndid:      {did}\nvouches:  {}\n", vouches.len())];
    for (heading, accounts) in [("OPERATOR", operators), ("AGENT", agents)] {
        if !accounts.is_empty() {
            sections.push(accounts_table(heading, "CONFIRMED", accounts));
        }
    }
    sections.join("\n")
}

fn accounts_table(handle_heading: &str, confirmed_heading: &str, accounts: &[Related]) -> String {
    let row = |account: &Related| {
        let confirmed = account.confirmed.map_or("unknown", |confirmed| if confirmed { "yes" } else { "no" });
        [account.handle.as_ref().map_or("-", Handle::as_str), account.did.as_str(), confirmed].map(String::from).into()
    };
    table(&[handle_heading, "DID", confirmed_heading], &accounts.iter().map(row).collect::<Vec<_>>())
}

/// Whether a PDS asks for a confirmation code. The protocol defines no error name for that.
fn needs_email_code(message: &str) -> bool {
    message.contains("email")
}

#[cfg(test)]
mod tests {
    use super::needs_email_code;

    #[test]
    fn only_a_refusal_that_mentions_email_asks_for_a_code() {
        assert!(needs_email_code("email confirmation token required (InvalidRequest, HTTP 400)"));
        assert!(!needs_email_code("the token is invalid (InvalidToken, HTTP 400)"));
    }
}
