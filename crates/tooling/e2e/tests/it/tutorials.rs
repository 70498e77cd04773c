//! Runs the `sh` blocks of each tutorial in order, and expects its `text` blocks as output.

mod public_server;

use anyhow::{Context, Result, ensure};
use e2e::idunn::{Host, Programs};
use e2e::{Artifacts, Cli, TestEnv};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

const GETTING_STARTED: &str = include_str!("../../../../../docs/tutorials/getting-started.md");
const README: &str = include_str!("../../../../../README.md");
const RENTED_NODE: &str = include_str!("../../../../../docs/tutorials/rented-node.md");
const IDUNN: &str = include_str!("../../../../../docs/idunn/README.md");
const SCRIPT_TIMEOUT: &str = "600s";
/// Stops a tutorial's background server if a command fails. The server may exit before it is killed.
const CLEANUP_TRAP: &str = "trap 'jobs -pr | xargs -r kill -KILL || true; wait' EXIT";

/// Returns a page's fenced code blocks in one language.
pub(crate) fn code_blocks<'a>(page: &'a str, language: &'a str) -> impl Iterator<Item = &'a str> {
    page.split("```").skip(1).step_by(2).filter_map(move |block| block.strip_prefix(language)?.strip_prefix('\n'))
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

/// Runs the commands of `page` in `directory`, with the additional environment `variables`, and checks their output.
fn follow(page: &str, directory: &Path, variables: &[(&str, &Path)]) -> Result<()> {
    e2e::acquire_vm_slot()?;
    let script = format!("{CLEANUP_TRAP}\n{}", code_blocks(page, "sh").collect::<String>());
    let mut shell = Command::new("timeout");
    shell.args([SCRIPT_TIMEOUT, "bash", "-euxo", "pipefail", "-c", &script]).current_dir(directory);
    for name in ["SOCIALWEB_AGENT", "SOCIALWEB_CONFIG", "SOCIALWEB_GATEWAY", "SOCIALWEB_STATE"] {
        shell.env_remove(name);
    }
    shell.env("KUBECONFIG", "/dev/null").env("KUBECACHEDIR", directory.join("kubectl-cache"));
    let output = shell.envs(variables.iter().copied()).output()?;
    let (stdout, trace) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "the script failed ({}):\n{stdout}\n{trace}", output.status);

    ensure!(code_blocks(page, "text").next().is_some(), "the tutorial shows no output");
    check_output(page, &stdout)
}

/// Checks that the lines of the `text` blocks appear in order. A trailing `...` matches the rest of a line.
fn check_output(page: &str, stdout: &str) -> Result<()> {
    let mut lines = stdout.lines();
    for expected in code_blocks(page, "text").flat_map(str::lines) {
        let matches =
            |line: &str| expected.strip_suffix("...").map_or(line == expected, |prefix| line.starts_with(prefix));
        ensure!(lines.any(matches), "{expected:?} is missing from the output:\n{stdout}");
    }
    Ok(())
}

#[test]
fn the_quick_start_of_the_readme_ends_at_a_url() -> Result<()> {
    let artifacts = Artifacts::from_environment()?;
    let env = TestEnv::without_server(artifacts.clone(), &["--no-prepare"])?;
    let state_dir = env.directory().join("state");
    create_checkout(env.directory(), &artifacts)?;
    // The tests reach no registry, so a web server with the same name and page title takes the place of nginx.
    let script = "echo '<title>Welcome to nginx!</title>' > /index.html; trap exit TERM; httpd -f -h / & wait";
    let archive = e2e::archive_with_script(env.directory(), script)?;
    env.run(&["admin", "image", "import", archive.to_str().context("invalid path")?, "--name", "nginx:1.27"])?;

    let section = README.split("\n## ").find(|section| section.starts_with("Quick start")).context("no quick start")?;
    // The server gets a free port, and more time to start than `deploy` allows on a busy host.
    let wait = "until socialweb-computer admin status; do kill -0 $!; sleep 1; done";
    let page = section.replace("127.0.0.1:8080 &", &format!("127.0.0.1:0 2> target/serve.log &\n{wait}"));
    let path = format!("{}:{}", env.directory().join("target/bin").display(), std::env::var("PATH")?);
    let variables = [("SOCIALWEB_STATE", &*state_dir), ("PATH", Path::new(&path)), ("no_proxy", Path::new("*"))];
    follow(&page, env.directory(), &variables)?;

    env.start()?;
    ensure!(env.run(&["cluster", "list"])? == "no clusters\n", "the quick start did not delete its cluster");
    env.teardown()
}

#[test]
fn idunn_prints_the_documented_output() -> Result<()> {
    let programs = Programs::from_environment()?;
    let path = format!("{}:{}", programs.to_variable().1.display(), std::env::var("PATH")?);
    let host = Host::new(programs)?;
    let git_config = host.path().join("gitconfig");
    fs::write(&git_config, "[user]\nname = Test\nemail = test@example.invalid\n")?;

    // The test uses a temporary directory and free ports, and creates no group on the machine.
    let address = host.service_address();
    let page = IDUNN
        .replace("/var/tmp", &host.path().to_string_lossy())
        .replace("--listen", &format!("--state-group nogroup --private-ports {} --listen", address.port()))
        .replace("127.0.0.1:8080", &address.to_string());
    let variables = [("IDUNN_ROOT", host.path()), ("PATH", Path::new(&path)), ("GIT_CONFIG_GLOBAL", &git_config)];
    follow(&page, host.path(), &variables)?;
    host.teardown()
}

mod long {
    use super::*;

    #[test]
    fn getting_started_prints_the_documented_output() -> Result<()> {
        // The tutorial starts its own server, which picks a free port in a new state directory. `TestEnv` only cleans
        // up.
        let artifacts = Artifacts::from_environment()?;
        let env = TestEnv::without_server(artifacts.clone(), &["--no-prepare"])?;
        let state_dir = env.directory().join("state");
        fs::remove_dir_all(&state_dir)?;
        create_checkout(env.directory(), &artifacts)?;
        follow(GETTING_STARTED, env.directory(), &[("SOCIALWEB_STATE", &state_dir)])?;

        // Starting fails if the tutorial has left its server running.
        env.start()?;
        ensure!(env.run(&["cluster", "list"])? == "no clusters\n", "the tutorial did not delete its cluster");
        env.teardown()
    }

    #[test]
    fn rented_node_prints_the_documented_output() -> Result<()> {
        let artifacts = Artifacts::from_environment()?;
        let cli = Cli::new(artifacts.clone())?;
        create_checkout(cli.home(), &artifacts)?;
        let (state_home, config_home) = (cli.home().join("state"), cli.home().join("config"));
        follow(RENTED_NODE, cli.home(), &[("XDG_STATE_HOME", &state_home), ("XDG_CONFIG_HOME", &config_home)])?;

        ensure!(cli.run("dev status")?.status.code() == Some(3), "the tutorial did not stop the environment");
        ensure!(cli.dev_machines()?.is_empty(), "the tutorial left a VM");
        cli.teardown()
    }
}
