//! The arguments of the `member invitation` commands, which manage the links that make people members.

use super::member::Role;
use super::units;
use clap::Subcommand;

#[derive(Subcommand, Debug)]
pub(crate) enum InvitationCommand {
    /// Print a link that gives a role to the first person who signs in and accepts it
    Create {
        /// The new member's role
        #[arg(long, value_enum, help_heading = "Rights")]
        role: Role,
        /// The only cluster to share [default: the whole account]
        #[arg(long, value_name = "NAME", help_heading = "Rights")]
        cluster: Option<String>,
        /// How long the link works, up to 30d
        #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = units::seconds, help_heading = "Link")]
        expires_after: u32,
        /// The page that opens after the acceptance: a URL of a shared cluster, or a path on the gateway
        #[arg(long, value_name = "URL", help_heading = "Link")]
        return_to: Option<String>,
    },
    /// List the invitations that can still be accepted
    List,
    /// Revoke an invitation
    Revoke {
        /// The ID, as `member invitation list` shows it
        id: String,
    },
}
