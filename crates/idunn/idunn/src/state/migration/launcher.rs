//! A wrapper process that runs a service's data migration script. It first recreates the empty output directory, so
//! that the script's user owns it.
//!
//! `cp -a`, `rsync -a` and `shutil.copytree` set the directory's mode and times, which only its owner may do. The
//! daemon cannot create it with that owner, because the user is allocated only when the process starts.

use crate::workload::Launch;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::{fs, io};

/// The subcommand of the helper executable `idunn-keeper` that runs [`main`].
pub const SUBCOMMAND: &str = "migrate";

/// Rewrites `launch` to run its script through this wrapper. `helper_path` is the path of the helper executable
/// `idunn-keeper`.
pub(crate) fn wrap(launch: &mut Launch, helper_path: &Path, output_dir: &Path) -> io::Result<()> {
    let script = std::mem::replace(&mut launch.executable, helper_path.canonicalize()?);
    if crate::release::digest(&script)? != launch.executable_digest {
        return Err(io::Error::other(format!("{} was modified after the build", script.display())));
    }
    launch.executable_digest = crate::release::digest(&launch.executable)?;
    launch
        .arguments
        .splice(..0, [SUBCOMMAND.to_owned(), output_dir.display().to_string(), script.display().to_string()]);
    Ok(())
}

/// Takes the empty output directory, the script and its arguments. Exits with the script's code.
pub fn main(arguments: &[String]) -> ExitCode {
    run(arguments).unwrap_or_else(|error| {
        eprintln!("idunn: {error}");
        ExitCode::FAILURE
    })
}

fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let [output_dir, script, arguments @ ..] = arguments else {
        return Err("expected a directory and a script".to_owned());
    };
    fs::remove_dir(output_dir)
        .and_then(|()| fs::create_dir(output_dir))
        .map_err(|error| format!("cannot recreate {output_dir}: {error}"))?;
    let status = Command::new(script).args(arguments).status();
    let status = status.map_err(|error| format!("cannot run the migration script; check its `#!` line: {error}"))?;
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    code.map(ExitCode::from).ok_or_else(|| format!("the migration script ended with {status}"))
}
