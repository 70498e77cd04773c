//! Runs the `sh` blocks of each tutorial in order, and expects its `text` blocks as output.

mod public_server;

use anyhow::{Context, Result, ensure};
use e2e::idunn::{Host, Programs};
use e2e::{Artifacts, Cli, TestEnv};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

const GETTING_STARTED: &str = include_str!("../../../../../docs/tutorials/getting-started.md");
const README: &str = include_str!("../../../../../README.md");
const RENTED_NODE: &str = include_str!("../../../../../docs/tutorials/rented-node.md");
const IDUNN: &str = include_str!("../../../../../docs/idunn/README.md");
const SCRIPT_TIMEOUT: &str = "600s";
/// Stops a tutorial's background server if a command fails. The server may exit before it is killed.
const CLEANUP_TRAP: &str = "trap 'jobs -pr | xargs -r kill -KILL || true; wait' EXIT";
/// Imports the archive of [`create_nginx_archive`], so that the server contacts no registry.
const IMPORT_NGINX: &str = "socialweb-computer admin image import nginx.tar --name nginx:1.27";

/// Returns a page's fenced code blocks in one language.
pub(crate) fn code_blocks<'a>(page: &'a str, language: &'a str) -> impl Iterator<Item = &'a str> {
    page.split("```").skip(1).step_by(2).filter_map(move |block| block.strip_prefix(language)?.strip_prefix('\n'))
}

/// Installs the programs below `directory`, and returns a value of `PATH` that selects them.
fn install_programs(directory: &Path, artifacts: &Artifacts) -> Result<PathBuf> {
    let bin_dir = directory.join("bin");
    fs::create_dir_all(&bin_dir)?;
    for file in [&artifacts.program, &artifacts.agent, &artifacts.kubectl] {
        // A symbolic link would not work, because the program looks for the agent next to its resolved path.
        let copy = bin_dir.join(file.file_name().context("an artifact has no file name")?);
        fs::hard_link(file, &copy).or_else(|_| fs::copy(file, &copy).map(drop))?;
    }
    // `deploy` would prefer an image of this host's container engines.
    for engine in ["docker", "podman"] {
        symlink("/bin/false", bin_dir.join(engine))?;
    }
    Ok(format!("{}:{}", bin_dir.display(), std::env::var("PATH")?).into())
}

/// Writes `nginx.tar`, an image of busybox's web server with the document root and the page title of nginx.
fn create_nginx_archive(directory: &Path) -> Result<()> {
    let content = tempfile::tempdir()?;
    let document_root = content.path().join("usr/share/nginx/html");
    fs::create_dir_all(&document_root)?;
    fs::write(document_root.join("index.html"), "<title>Welcome to nginx!</title>\n")?;
    let status = Command::new("tar").args(["-cf", "layer.tar", "usr"]).current_dir(content.path()).status()?;
    ensure!(status.success(), "tar failed ({status})");
    let script = "trap exit TERM; httpd -f -h /usr/share/nginx/html & wait";
    let archive = e2e::archive_with_layer(directory, script, &content.path().join("layer.tar"))?;
    Ok(fs::rename(archive, directory.join("nginx.tar"))?)
}

/// Inserts `commands` before the page's `deploy` command.
fn before_deploy(page: &str, commands: &str) -> Result<String> {
    let position =
        page.find("URL=$(socialweb-computer deploy nginx:1.27 ").context("the page does not deploy nginx")?;
    let (before, after) = page.split_at(position);
    Ok(format!("{before}{commands}\n{after}"))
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
    shell.env("no_proxy", "*");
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

/// Follows a page that starts its own server and deploys nginx. `TestEnv` only cleans up, and prints `serve.log` after a failure.
fn follow_with_local_server(page: &str) -> Result<()> {
    let artifacts = Artifacts::from_environment()?;
    let env = TestEnv::without_server(artifacts.clone(), &["--no-prepare"])?;
    let state_dir = env.directory().join("state");
    fs::remove_dir_all(&state_dir)?;
    let path = install_programs(env.directory(), &artifacts)?;
    create_nginx_archive(env.directory())?;
    let page = before_deploy(page, IMPORT_NGINX)?;
    follow(&page, env.directory(), &[("SOCIALWEB_STATE", &state_dir), ("PATH", &path)])?;

    env.start()?;
    ensure!(env.run(&["cluster", "list"])? == "no clusters\n", "the page did not delete its cluster");
    env.teardown()
}

#[test]
fn the_quick_start_of_the_readme_ends_at_a_url() -> Result<()> {
    let section = README.split("\n## ").find(|section| section.starts_with("Quick start")).context("no quick start")?;
    follow_with_local_server(&section.replace(" &\n", " 2> serve.log &\n"))
}

mod long {
    use super::*;

    #[test]
    fn getting_started_prints_the_documented_output() -> Result<()> {
        follow_with_local_server(GETTING_STARTED)
    }

    #[test]
    fn rented_node_prints_the_documented_output() -> Result<()> {
        let artifacts = Artifacts::from_environment()?;
        let cli = Cli::new(artifacts.clone())?;
        let path = install_programs(cli.home(), &artifacts)?;
        create_nginx_archive(cli.home())?;
        let page = before_deploy(RENTED_NODE, &format!("{IMPORT_NGINX} --state \"$SOCIALWEB_DEV_STATE\""))?;
        let state_home = cli.home().join("state");
        let config_home = cli.home().join("config");
        follow(
            &page,
            cli.home(),
            &[("XDG_STATE_HOME", &state_home), ("XDG_CONFIG_HOME", &config_home), ("PATH", &path)],
        )?;

        ensure!(cli.run("dev status")?.status.code() == Some(3), "the tutorial did not stop the environment");
        ensure!(cli.dev_machines()?.is_empty(), "the tutorial left a VM");
        cli.teardown()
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
}
