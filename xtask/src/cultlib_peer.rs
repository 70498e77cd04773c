//! Checks the Python service in `tests/interop/cultlib-peer`, which Idunn's tests deploy.

use crate::clients::{create_if_missing, pip_install};
use crate::step::{run_step, target_directory, workspace_root};
use anyhow::Result;
use std::process::Command;

const RUFF_PACKAGE: &str = "ruff==0.17.8";
const MYPY_PACKAGE: &str = "mypy==2.5.0";

/// Checks the format, the lints and the types. mypy needs the Debian packages of the tests.
pub(crate) fn check() -> Result<()> {
    let tools = target_directory().join(format!("{RUFF_PACKAGE}-{MYPY_PACKAGE}"));
    create_if_missing(&tools, |directory| pip_install(RUFF_PACKAGE, &[MYPY_PACKAGE, "--target"], directory))?;
    for command_line in ["ruff format --diff --no-cache", "ruff check --no-cache", "mypy"] {
        let mut command = Command::new("python3");
        command.arg("-m").args(command_line.split(' ')).arg(".").env("PYTHONPATH", &tools);
        command.current_dir(workspace_root().join("tests/interop/cultlib-peer"));
        run_step(&format!("CultLib peer: {command_line}"), &mut command, "Fix the findings above.")?;
    }
    Ok(())
}
