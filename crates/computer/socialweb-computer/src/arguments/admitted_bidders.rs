//! The arguments of `admin bidder`.

use clap::Subcommand;

#[derive(Subcommand, Debug)]
pub(crate) enum AdmissionCommand {
    /// Print a secret token that gives one bidder this server's relays and a public URL
    Admit {
        /// A name of your choice for the bidder
        name: String,
    },
    /// List the admitted bidders and their URLs
    List,
    /// Take a bidder's public URL away. Its OAuth session ends with it
    Remove {
        /// The name from `admin bidder list`
        name: String,
    },
}
