//! The life of the gateway and the bidder as system services, from `install` to `uninstall`. It runs in the Debian VM.

use crate::service::{digest, is_closed, start_load};
use anyhow::{Result, ensure};
use e2e::Artifacts;
use e2e::service::ServiceHost;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) const UNIT: &str = "socialweb-computer-gateway.service";
/// A port below 1024 shows that the account has the capability to bind it.
const CONFIG: &str = "no-prepare = true\nlisten = '127.0.0.1:443'\ngateway-listen = '127.0.0.1:8788'\n";

/// Runs a command, requires success, and returns its stdout and stderr.
pub(crate) fn shell(line: &str) -> Result<String> {
    let output = Command::new("sh").args(["-c", line]).output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned();
    ensure!(output.status.success(), "`{line}` failed: {text}");
    Ok(text)
}

pub(super) fn run(program: &Path) -> Result<()> {
    // The VM runs no nodes.
    let artifacts = Artifacts {
        program: program.to_owned(),
        agent: PathBuf::new(),
        image: PathBuf::new(),
        kubectl: PathBuf::new(),
    };
    let host = ServiceHost::in_disposable_vm(artifacts)?;
    let result = install_and_upgrade(&host).and_then(|()| uninstall(&host));
    if result.is_err() {
        println!("{}", shell("journalctl --no-pager --lines=80 --unit='socialweb-computer-*'")?);
    }
    result
}

pub(crate) fn move_to_server_cgroup(pid: u32) -> Result<()> {
    let cgroup = shell(&format!("systemctl show --value --property=ControlGroup {UNIT}"))?;
    Ok(fs::write(format!("/sys/fs/cgroup{cgroup}/cgroup.procs"), pid.to_string())?)
}

fn expect_account(host: &ServiceHost, role: &str) -> Result<()> {
    let pid = host.process(role, "Server")?.id().pid;
    let uid: u32 = shell(&format!("id -u socialweb-{role}"))?.parse()?;
    ensure!(uid != 0 && fs::metadata(format!("/proc/{pid}"))?.uid() == uid, "the {role} runs under another account");
    Ok(())
}

fn install_and_upgrade(host: &ServiceHost) -> Result<()> {
    let installed = host.json("service install gateway --no-backups")?;
    println!("installed: {installed}");
    let first = digest(&installed["current"])?;
    ensure!(
        installed["manager"] == "systemd" && shell(&format!("systemctl is-enabled {UNIT}"))? == "enabled",
        "no unit"
    );
    let warnings = shell(&format!("systemd-analyze verify --man=no {UNIT}"))?;
    ensure!(!warnings.contains("socialweb"), "the unit is invalid: {warnings}");
    expect_account(host, "gateway")?;
    ensure!(host.json("service install gateway")?["changed"] == false, "a repeated installation changed something");
    host.run(&format!("service install gateway --config-file {}", host.write("gateway.toml", CONFIG)?))?.ok()?;
    host.operate("cluster create kept")?;

    // This process stands for a VM, which is in the unit's cgroup and must outlive the server.
    let mut bystander = Command::new("sleep").arg("3600").spawn()?;
    move_to_server_cgroup(bystander.id())?;
    let (next, load) = (host.next_release()?, start_load(host)?);
    let expect_serving = |release: &str| host.expect_release(release).and_then(|()| load.check());
    println!("{}", host.run(&next.upgrade())?.ok()?);
    expect_serving(&next.sha256)?;
    load.expect_no_errors()?;
    let log = shell(&format!("journalctl --sync; journalctl --output=cat --unit {UNIT}"))?;
    ensure!(log.contains("handed over"), "the old process has not handed over: {log}");

    let crashing = host.faulty_release("crashing", "echo 'a bug at startup'; sleep 1; exit 7")?;
    let message = host.run(&crashing.upgrade())?.expect_error("The switch was undone")?;
    println!("{message}");
    ensure!(message.contains("a bug at startup"), "the server's output is missing");
    let hanging = host.faulty_release("hanging", "exec sleep 600")?;
    host.run(&format!("{} --timeout 10", hanging.upgrade()))?.expect_error("The switch was undone")?;
    expect_serving(&next.sha256)?;

    println!("{}", host.run("service rollback")?.ok()?);
    expect_serving(&first)?;
    host.crash_server()?;
    load.finish()?;

    ensure!(bystander.try_wait()?.is_none(), "a restart killed another process of the unit");
    let audit = host.run("service audit")?;
    ensure!(!audit.status.success() && audit.output.contains("sleep, and is neither"), "{audit:?}");
    bystander.kill()?;
    bystander.wait()?;
    host.with_bidder(|| {
        expect_account(host, "bidder")?;
        host.run("service restart bidder")?.ok()?;
        println!("{}{}", host.run("service list")?.ok()?, host.run("service audit")?.ok()?);
        host.run("service uninstall bidder --purge")?.ok().map(drop)
    })
}

fn uninstall(host: &ServiceHost) -> Result<()> {
    let api = host.site("address")?;
    println!("{}", host.run("service uninstall gateway")?.ok()?);
    ensure!(is_closed(&api), "the API's port is still open");
    ensure!(shell(&format!("systemctl show --value -p LoadState {UNIT}"))? == "not-found", "the unit remains");

    // The kept account, configuration and state also work under the supervisor.
    host.run("service install gateway --manager supervisor")?.ok()?;
    expect_account(host, "gateway")?;
    ensure!(host.operate("cluster list")?.contains("kept"), "the cluster is lost");
    host.run("service uninstall gateway --purge")?.ok()?;
    let remains = shell("find /etc /opt /run /var -name '*socialweb*'; grep socialweb /etc/passwd /etc/group; true")?;
    ensure!(remains.is_empty(), "--purge has left: {remains}");
    Ok(())
}
