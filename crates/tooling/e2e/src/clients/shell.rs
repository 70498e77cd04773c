//! Runs shell commands with the Kubernetes clients on `PATH` and a private home directory.

use crate::program::{self, CommandOutput};
use crate::wait::COMMAND_TIMEOUT;
use anyhow::{Context, Result};
use std::env;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use test_artifacts::CLIENTS_VARIABLE;

/// The directory of the clients that `cargo xtask e2e` downloads. Programs are in `bin`, and libraries are in `python`
/// and `node_modules`.
#[derive(Clone, Debug)]
pub struct Tools(PathBuf);

impl Tools {
    /// Reads the directory from `E2E_CLIENTS`.
    ///
    /// # Errors
    /// If the variable is unset. `cargo xtask e2e` sets it.
    pub fn from_environment() -> Result<Self> {
        let directory = env::var_os(CLIENTS_VARIABLE).with_context(|| {
            format!("{CLIENTS_VARIABLE} is not set: run these tests with `cargo xtask e2e clients`")
        })?;
        Ok(Self(directory.into()))
    }

    /// The variable that [`Self::from_environment`] reads.
    pub fn variable() -> &'static str {
        CLIENTS_VARIABLE
    }
}

/// A shell environment whose `KUBECONFIG` points to one cluster.
#[derive(Clone, Debug)]
pub struct Shell {
    tools: PathBuf,
    home: PathBuf,
    kubeconfig: PathBuf,
    examples: PathBuf,
    search_path: OsString,
}

impl Shell {
    /// Creates `home` and copies the kubeconfig into it. Scripts see `examples` as `$EXAMPLES`.
    ///
    /// # Errors
    /// If the directory cannot be set up.
    pub fn new(tools: &Tools, home: &Path, kubeconfig: &Path, examples: &Path) -> Result<Self> {
        fs::create_dir_all(home)?;
        // A session may change its kubeconfig.
        let private_copy = home.join("kubeconfig");
        fs::copy(kubeconfig, &private_copy)?;
        let inherited_path = env::var_os("PATH").unwrap_or_default();
        let search_path = env::join_paths([tools.0.join("bin")].into_iter().chain(env::split_paths(&inherited_path)))?;
        Ok(Self {
            tools: tools.0.clone(),
            home: home.to_owned(),
            kubeconfig: private_copy,
            examples: examples.to_owned(),
            search_path,
        })
    }

    /// Runs a script with stderr redirected to stdout. A nonzero exit status is not an error.
    ///
    /// # Errors
    /// If the script times out.
    pub fn run(&self, script: &str) -> Result<CommandOutput> {
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("exec 2>&1\n{script}")).current_dir(&self.home).env_clear();
        command.envs([crate::kubectl::GO_GC_SETTING]);
        command.env("PATH", &self.search_path).env("HOME", &self.home).env("KUBECONFIG", &self.kubeconfig);
        command.env("EXAMPLES", &self.examples).env("PYTHONPATH", self.tools.join("python"));
        command.env("NODE_PATH", self.tools.join("node_modules"));
        program::run(&mut command, b"", COMMAND_TIMEOUT)
    }
}
