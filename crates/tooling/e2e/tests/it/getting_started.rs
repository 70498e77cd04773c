//! Runs the `sh` blocks of `docs/tutorials/getting-started.md` unchanged in one shell, and expects its `text` blocks as output.

use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, TestEnv};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

const GUIDE: &str = include_str!("../../../../../docs/tutorials/getting-started.md");
const SCRIPT_TIMEOUT: &str = "600s";
/// Stops the guide's background server if a command fails.
const CLEANUP_TRAP: &str = "trap 'jobs -pr | xargs -r kill -KILL; wait' EXIT";

/// The guide's fenced code blocks in one language.
fn code_blocks(language: &str) -> impl Iterator<Item = &'static str> {
    GUIDE.split("```").skip(1).step_by(2).filter_map(move |block| block.strip_prefix(language)?.strip_prefix('\n'))
}

/// Lays `directory` out like a checkout after `cargo xtask artifacts`.
fn create_checkout(directory: &Path, artifacts: &Artifacts) -> Result<()> {
    let bin_dir = directory.join("target/bin");
    fs::create_dir_all(&bin_dir)?;
    for file in [&artifacts.program, &artifacts.agent, &artifacts.image, &artifacts.kubectl] {
        // A symbolic link would not work, because the program looks for the agent next to its resolved path.
        let copy = bin_dir.join(file.file_name().context("an artifact has no file name")?);
        fs::hard_link(file, &copy).or_else(|_| fs::copy(file, &copy).map(drop))?;
    }
    symlink(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples"), directory.join("examples"))?;
    // `TestEnv` prints this log after a failure.
    Ok(symlink(directory.join("serve.log"), directory.join("target/serve.log"))?)
}

#[test]
fn the_guides_commands_print_the_documented_output() -> Result<()> {
    // The guide starts its own server, which picks a free port in a new state directory. `TestEnv` only cleans up.
    let artifacts = Artifacts::from_environment()?;
    let env = TestEnv::new(artifacts.clone(), &["--no-prepare"])?;
    env.crash();
    let state_dir = env.directory().join("state");
    fs::remove_dir_all(&state_dir)?;
    create_checkout(env.directory(), &artifacts)?;

    let script = format!("{CLEANUP_TRAP}\n{}", code_blocks("sh").collect::<String>());
    let output = Command::new("timeout")
        .args([SCRIPT_TIMEOUT, "bash", "-euxo", "pipefail", "-c", &script])
        .current_dir(env.directory())
        .env("SOCIALWEB_STATE", &state_dir)
        .env("KUBECONFIG", "/dev/null")
        .env("KUBECACHEDIR", env.directory().join("kubectl-cache"))
        .env_remove("SOCIALWEB_AGENT")
        .output()?;
    let (stdout, trace) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "the script failed ({}):\n{stdout}\n{trace}", output.status);

    // Expected lines must appear in order. A trailing `...` matches the rest of a line.
    let mut lines = stdout.lines();
    ensure!(code_blocks("text").next().is_some(), "the guide shows no output");
    for expected in code_blocks("text").flat_map(str::lines) {
        let matches =
            |line: &str| expected.strip_suffix("...").map_or(line == expected, |prefix| line.starts_with(prefix));
        ensure!(lines.any(matches), "{expected:?} is missing from the output:\n{stdout}");
    }

    // Starting fails if the guide has left its server running.
    env.start()?;
    ensure!(env.run(&["cluster", "list"])? == "no clusters\n", "the guide did not delete its cluster");
    env.teardown()
}
