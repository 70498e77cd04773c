//! The program that runs the commands: the client `socialweb`, or `socialweb-computer`, which also has a server.

use crate::paths::Paths;
use anyhow::{Context, Result};
use async_trait::async_trait;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::OnceLock;

/// The operations on the server of this host that need the server's crates.
#[async_trait]
pub trait LocalServer: Sync {
    /// Waits until the server responds on its socket, and returns a path with which this process can connect to it.
    async fn wait_for_socket(&self, paths: &Paths) -> Result<PathBuf>;

    /// Describes the process that holds the state directory, with advice for the case that it does not respond.
    fn state_holder(&self, state_dir: &Path) -> Option<String>;
}

static LOCAL_SERVER: OnceLock<&dyn LocalServer> = OnceLock::new();

/// Marks this process as `socialweb-computer`. It must precede the first command.
pub fn set_local_server(server: &'static dyn LocalServer) {
    LOCAL_SERVER.get_or_init(|| server);
}

pub(crate) fn local_server() -> Result<&'static dyn LocalServer> {
    LOCAL_SERVER.get().copied().context("socialweb works only with gateways; omit --local, or run socialweb-computer")
}

pub(crate) fn is_client() -> bool {
    LOCAL_SERVER.get().is_none()
}

/// Returns the name of the program.
pub(crate) fn name() -> &'static str {
    if is_client() { "socialweb" } else { "socialweb-computer" }
}

/// Stands for [`name`] in format strings.
pub(crate) const PROGRAM: Name = Name;

pub(crate) struct Name;

impl fmt::Display for Name {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(name())
    }
}

/// Prints the error of a command, and returns the exit code of the process.
pub fn exit_code(result: Result<ExitCode>) -> ExitCode {
    result.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}
