//! Runs the `sh` blocks of `docs/getting-started.md` unchanged in one shell, and expects its `text` blocks as output.

use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, TestEnv};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

const PAGE: &str = include_str!("../../../../../docs/getting-started.md");
const SCRIPT_TIMEOUT: &str = "600s";
/// Stops the page's background server if a command fails.
const CLEANUP: &str = "trap 'jobs -pr | xargs -r kill -KILL; wait' EXIT";

/// The page's fenced code blocks in one language.
fn code_blocks(language: &str) -> impl Iterator<Item = &'static str> {
    PAGE.split("```").skip(1).step_by(2).filter_map(move |block| block.strip_prefix(language)?.strip_prefix('\n'))
}

/// Lays `directory` out like a checkout after `cargo xtask artifacts`.
fn create_checkout(directory: &Path, artifacts: &Artifacts) -> Result<()> {
    let bin = directory.join("target/bin");
    fs::create_dir_all(&bin)?;
    for file in [&artifacts.program, &artifacts.agent, &artifacts.image, &artifacts.kubectl] {
        // Not a symbolic link: the program looks for the agent next to its resolved path.
        let copy = bin.join(file.file_name().context("an artifact has no file name")?);
        fs::hard_link(file, &copy).or_else(|_| fs::copy(file, &copy).map(drop))?;
    }
    symlink(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples"), directory.join("examples"))?;
    // `TestEnv` prints this log after a failure.
    Ok(symlink(directory.join("serve.log"), directory.join("target/serve.log"))?)
}

#[test]
fn the_commands_of_the_page_work() -> Result<()> {
    // The page starts its own server, which picks a free port in a new state directory. `TestEnv` only cleans up.
    let artifacts = Artifacts::from_environment()?;
    let env = TestEnv::new(artifacts.clone(), &["--no-prepare"])?;
    env.crash();
    let state = env.directory().join("state");
    fs::remove_dir_all(&state)?;
    create_checkout(env.directory(), &artifacts)?;

    let script = format!("{CLEANUP}\n{}", code_blocks("sh").collect::<String>());
    let output = Command::new("timeout")
        .args([SCRIPT_TIMEOUT, "bash", "-euxo", "pipefail", "-c", &script])
        .current_dir(env.directory())
        .env("SOCIALWEB_STATE", &state)
        .env("KUBECONFIG", "/dev/null")
        .env("KUBECACHEDIR", env.directory().join("kubectl-cache"))
        .env_remove("SOCIALWEB_AGENT")
        .output()?;
    let (stdout, trace) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "the script failed ({}):\n{stdout}\n{trace}", output.status);

    // Expected lines must appear in order. A trailing `...` matches the rest of a line.
    let mut lines = stdout.lines();
    ensure!(code_blocks("text").next().is_some(), "the page shows no output");
    for expected in code_blocks("text").flat_map(str::lines) {
        let matches =
            |line: &str| expected.strip_suffix("...").map_or(line == expected, |start| line.starts_with(start));
        ensure!(lines.any(matches), "{expected:?} is missing from the output:\n{stdout}");
    }

    // Starting fails if the page has left its server running.
    env.start()?;
    ensure!(env.run(&["cluster", "list"])? == "no clusters\n", "the page did not delete its cluster");
    env.teardown()
}
