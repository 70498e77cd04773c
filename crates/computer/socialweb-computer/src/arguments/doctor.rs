//! The arguments of `doctor`.

use clap::{Args, ValueEnum};
use host::ServerKind;
use std::path::PathBuf;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Role {
    /// The control plane, `serve`
    Gateway,
    /// The server that rents out this host, `bidder run`
    Bidder,
    /// The server that keeps the rentals of one account, `requester run`
    Requester,
}

impl Role {
    pub(crate) fn kind(self) -> ServerKind {
        match self {
            Self::Gateway => ServerKind::Gateway,
            Self::Bidder => ServerKind::Bidder,
            Self::Requester => ServerKind::Requester,
        }
    }
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Server")]
pub(crate) struct DoctorOptions {
    /// The server to check
    #[arg(default_value = "gateway")]
    pub(crate) role: Role,
    /// The name of the bidder, if it was installed with one
    #[arg(long, value_name = "NAME", conflicts_with = "state_dir")]
    pub(crate) name: Option<String>,
    /// The configuration to check if the server is down [default: that of the installed server]
    #[arg(long, value_name = "FILE", value_parser = super::existing_file)]
    pub(crate) config_file: Option<PathBuf>,
    /// The --root with which the server was installed
    #[arg(long, value_name = "DIR", default_value = "/")]
    pub(crate) root: PathBuf,
    #[command(flatten)]
    pub(crate) bidder_state: super::bidder::StateDirFlag,
}
