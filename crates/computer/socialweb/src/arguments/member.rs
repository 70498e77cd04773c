//! The arguments of the `member` commands, which share an account.

use super::remote::TargetFlags;
use atproto::{AtIdentifier, Did};
use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;

#[derive(Args, Debug)]
pub struct MemberOptions {
    #[command(flatten)]
    pub(crate) target: TargetFlags,
    #[command(subcommand)]
    pub(crate) command: MemberCommand,
}

#[derive(Subcommand, Debug)]
pub(crate) enum MemberCommand {
    /// Give another account a role, or change it
    Add {
        /// The member's atproto handle or DID
        #[arg(value_name = "HANDLE", value_parser = AtIdentifier::from_input)]
        member: AtIdentifier,
        /// The member's role
        #[arg(long, value_enum, help_heading = "Rights")]
        role: Role,
        /// The only cluster to share [default: the whole account]
        #[arg(long, value_name = "NAME", help_heading = "Rights")]
        cluster: Option<String>,
        /// Keep the tokens, links and other credentials that a lower role would end, and make them the owner's
        #[arg(long, help_heading = "Rights")]
        adopt: bool,
    },
    /// Manage the links with which people become members
    #[command(subcommand)]
    Invitation(super::invitation::InvitationCommand),
    /// List the members and their roles
    List,
    /// Remove a member, and revoke their credentials and the tokens, links, invitations and webhook that they created
    Remove {
        /// The handle or DID, as `member list` shows them
        #[arg(value_name = "HANDLE", value_parser = AtIdentifier::from_input)]
        member: AtIdentifier,
        /// Remove only the role in this cluster [default: every role]
        #[arg(long, value_name = "NAME", help_heading = "Rights")]
        cluster: Option<String>,
        /// Keep what they created, and make it the owner's. They may still know its secrets
        #[arg(long, conflicts_with = "revoke", help_heading = "Rights")]
        adopt: bool,
        /// Also remove the members that they added, and fail if any access remains. It also works after the removal
        #[arg(long, help_heading = "Rights")]
        revoke: bool,
    },
    /// List the accounts of which you are a member
    Accounts,
    /// Select the account that later commands and the credential helper use
    Switch {
        /// The owner's handle or DID, or `operator` [default: your own account]
        #[arg(value_name = "HANDLE", value_parser = parse_owner)]
        owner: Option<AtIdentifier>,
    },
}

#[derive(Clone, Copy, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    /// Read objects and logs, but no secrets
    View,
    /// Also deploy, change workloads, run commands and read secrets
    Edit,
    /// Also change settings, RBAC and members, and delete clusters
    Admin,
}

fn parse_owner(text: &str) -> anyhow::Result<AtIdentifier> {
    if text == "operator" {
        return Ok(Did::operator().into());
    }
    Ok(AtIdentifier::from_input(text)?)
}
