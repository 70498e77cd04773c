//! The arguments of `doctor`.

use clap::Args;
use host::Role;
use std::path::PathBuf;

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
