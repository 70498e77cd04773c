//! The installation of a gateway asks for its backups, and takes over a restored state directory.

use crate::confinement::is_root;
use anyhow::{Context, Result, ensure};
use e2e::service::ServiceHost;
use e2e::{Artifacts, Streaming, WAIT_TIMEOUT};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

const CONFIG: &str = "no-prepare = true\nmax-local-nodes = 0\ngateway-listen = '127.0.0.1:0'\n";
const SECRET_START: &str = "AGE-SECRET-KEY-1";

/// Runs a command line of the program on a terminal.
fn start_on_terminal(host: &ServiceHost, line: &str) -> Result<Streaming> {
    let line = format!("{} {line}", host.program().display());
    Streaming::start(Command::new("script").args(["--quiet", "--return", "-c", &line, "/dev/null"]))
}

fn paste_secret(mut command: Streaming, secret: &str) -> Result<String> {
    command.wait_for_output("Recovery secret:", WAIT_TIMEOUT)?;
    command.write_stdin(&format!("{secret}\n"))?;
    let (status, output) = command.wait(WAIT_TIMEOUT)?;
    ensure!(status.success(), "{output}");
    Ok(output)
}

#[test]
fn a_new_gateway_needs_a_choice_and_an_installed_one_does_not() -> Result<()> {
    let host = ServiceHost::staged_in_place(Artifacts::from_environment()?)?;
    let install = format!("service install gateway --config-file {}", host.write("gateway.toml", CONFIG)?);
    host.run(&install)?.expect_error("or --no-backups")?;
    host.run(&format!("{install} --no-backups --backup-to /mnt/backups"))?.expect_error("contradicts")?;
    ensure!(!host.path("/").exists(), "the refused installation has created files");
    host.run(&format!("{install} --no-backups"))?.ok()?;
    host.run(&install)?.ok()?;

    let added = host.run(&format!("service install gateway --backup-to {}", host.path("/backups").display()))?;
    ensure!(added.status.success() && added.errors.contains("admin backup secret create"), "{added:?}");
    ensure!(!format!("{added:?}").contains(SECRET_START), "the secret may have gone into a log");
    Ok(())
}

#[test]
fn the_answers_on_a_terminal_give_a_secret_with_which_another_account_takes_over() -> Result<()> {
    if !is_root() {
        test_support::skip!("needs root, because the service has its own account");
    }
    let disk = tempfile::tempdir()?;
    fs::set_permissions(disk.path(), Permissions::from_mode(0o755))?;
    let repository = disk.path().join("backups").display().to_string();
    let new_host = || {
        let host = ServiceHost::staged_in_place(Artifacts::from_environment()?)?;
        let config = host.write("gateway.toml", CONFIG)?;
        fs::set_permissions(Path::new(&config).with_file_name(""), Permissions::from_mode(0o755))?;
        let agent = host.write("agent", "")?;
        anyhow::Ok((host, format!("service install gateway --user nobody --config-file {config} --agent {agent}")))
    };

    let (first, install) = new_host()?;
    let mut command = start_on_terminal(&first, &format!("{install} --root {}", first.path("/").display()))?;
    command.wait_for_output("Where should backups go?", WAIT_TIMEOUT)?;
    command.write_stdin(&format!("{repository}\n"))?;
    let rest = command.wait_for_rest_of_line(SECRET_START, 3 * WAIT_TIMEOUT)?;
    let secret = format!("{SECRET_START}{}", rest.trim());
    paste_secret(command, &secret)?;
    first.operate("cluster create kept")?;
    first.operate("admin backup create")?;
    first.run("service uninstall gateway --purge")?.ok()?;

    let (second, install) = new_host()?;
    let state = second.state("gateway");
    let restore = format!("admin restore --replace --from {repository} --state {}", state.display());
    paste_secret(start_on_terminal(&second, &restore)?, &secret)?;
    let installed = second.run(&format!("{install} --backup-to {repository}"))?;
    ensure!(installed.status.success() && !installed.errors.contains("secret create"), "{installed:?}");
    ensure!(second.operate("cluster list")?.contains("kept"), "the cluster is lost");
    second.operate("admin backup create")?;
    let report = second.run("doctor")?.output;
    let finding = report.lines().find(|line| line.contains("recovery-key")).context("no finding")?;
    ensure!(finding.starts_with("ok"), "{report}");
    Ok(())
}
