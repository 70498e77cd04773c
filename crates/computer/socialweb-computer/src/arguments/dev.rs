//! Arguments of the `dev` commands, which run a local development environment. The environment includes a server, and
//! accepts the flags of the `serve` command for it.

use super::existing_file;
use super::remote::ConfigFlag;
use atproto::Handle;
use clap::Subcommand;
use std::path::PathBuf;

#[derive(Subcommand, Debug)]
pub(crate) enum DevCommand {
    /// Start the environment in the background, and wait until it is ready
    Up {
        /// An image archive to import, also into a running environment
        #[arg(long = "image", value_name = "FILE", value_parser = existing_file, help_heading = "Images")]
        images: Vec<PathBuf>,
        /// The image of plain VMs [default: the one that `bidder image build` creates, also while the environment runs]
        #[arg(long, value_name = "DIR", help_heading = "Images")]
        guest_image: Option<PathBuf>,
        /// Flags for `serve`
        #[arg(last = true)]
        serve_flags: Vec<String>,
    },
    /// Stop the environment and its VMs. Its data is kept
    Down,
    /// Show whether the environment is running, and its addresses and accounts
    Status,
    /// Print shell commands that point the CLI at the environment
    Env,
    /// Log the CLI in as a sample account, without a browser
    Login {
        /// The sample account
        #[arg(default_value = "first.test", value_parser = Handle::from_input)]
        handle: Handle,
        #[command(flatten)]
        config: ConfigFlag,
    },
    /// The background process that `dev up` starts
    #[command(hide = true)]
    Daemon {
        #[arg(long, help_heading = "Images")]
        guest_image: Option<PathBuf>,
        #[arg(last = true)]
        serve_flags: Vec<String>,
    },
}
