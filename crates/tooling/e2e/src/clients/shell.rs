//! A shell in a directory of its own that has every client and the kubeconfig of one cluster.

use crate::program::{self, Said};
use anyhow::{Context, Result};
use std::env;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const VARIABLE: &str = "E2E_CLIENTS";

/// Longer than any command of a session waits.
const LONGEST: Duration = Duration::from_secs(240);

/// Where the stock clients are: `bin` with programs, `python` and `node_modules` with libraries.
/// `cargo xtask e2e` fetches them.
#[derive(Clone, Debug)]
pub struct Tools(PathBuf);

impl Tools {
    /// What the environment says.
    ///
    /// # Errors
    /// When it says nothing, as outside `cargo xtask e2e`.
    pub fn from_environment() -> Result<Self> {
        let directory = env::var_os(VARIABLE)
            .with_context(|| format!("{VARIABLE} is not set: run these tests with `cargo xtask e2e clients`"))?;
        Ok(Self(directory.into()))
    }

    /// The variable that [`Self::from_environment`] reads.
    #[must_use]
    pub fn variable() -> &'static str {
        VARIABLE
    }
}

/// A shell as a user with one cluster has it.
#[derive(Clone, Debug)]
pub struct Shell {
    tools: PathBuf,
    home: PathBuf,
    kubeconfig: PathBuf,
    examples: PathBuf,
    path: OsString,
}

impl Shell {
    /// A shell at home in `home`, which is made; `examples` is `$EXAMPLES` in it.
    ///
    /// # Errors
    /// When the home cannot be made.
    pub fn new(tools: &Tools, home: &Path, kubeconfig: &Path, examples: &Path) -> Result<Self> {
        fs::create_dir_all(home)?;
        // A session may change its kubeconfig.
        let own = home.join("kubeconfig");
        fs::copy(kubeconfig, &own)?;
        let inherited = env::var_os("PATH").unwrap_or_default();
        let path = env::join_paths([tools.0.join("bin")].into_iter().chain(env::split_paths(&inherited)))?;
        Ok(Self { tools: tools.0.clone(), home: home.to_owned(), kubeconfig: own, examples: examples.to_owned(), path })
    }

    /// Runs a script, whatever comes of it; what it says on standard error is among its output.
    ///
    /// # Errors
    /// When it does not end.
    pub fn run(&self, script: &str) -> Result<Said> {
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("exec 2>&1\n{script}")).current_dir(&self.home).env_clear();
        command.env("PATH", &self.path).env("HOME", &self.home).env("KUBECONFIG", &self.kubeconfig);
        command.env("EXAMPLES", &self.examples).env("PYTHONPATH", self.tools.join("python"));
        command.env("NODE_PATH", self.tools.join("node_modules"));
        program::run(&mut command, b"", LONGEST)
    }
}
