//! Tests that the packaged server works outside the source checkout, and under a low open file limit.
//!
//! The other tests pass `--agent` with the path of the node agent, the program that runs in each node's VM. An
//! installed server must find the agent on its own.

use anyhow::{Result, ensure};
use e2e::{Artifacts, IMAGE, PackageFormat, TestEnv};
use std::fs;
use std::net::TcpStream;
use std::process::Command;

/// Runs a Pod on a new node, then tears the environment down.
pub(crate) fn run_a_pod(env: TestEnv) -> Result<()> {
    let kubectl = env.cluster("one", &[])?;
    kubectl.run_ok(&["run", "pod", "--image", IMAGE, "--", "sleep", "600"])?;
    kubectl.wait(&["pod/pod"], "--for=condition=Ready")?;
    ensure!(kubectl.output(&["exec", "pod", "--", "hostname"])? == "pod\n", "exec returned the wrong host name");
    env.run(&["cluster", "delete", "one"])?;
    env.wait_for_no_machines()?;
    env.teardown()
}

#[test]
fn the_debian_package_has_an_apparmor_profile_for_hosts_that_restrict_user_namespaces() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (root, scripts) = (directory.path().join("root"), directory.path().join("scripts"));
    let package = PackageFormat::Deb.pack(&[], 1, directory.path())?;
    ensure!(Command::new("dpkg-deb").arg("--control").args([&package, &scripts]).status()?.success());
    let has_profile_after = |script: &str, action: &str| {
        let status = Command::new(scripts.join(script)).arg(action).env("DPKG_ROOT", &root).status()?;
        ensure!(status.success(), "{script} failed");
        let profile = fs::read_to_string(root.join("etc/apparmor.d/socialweb-computer")).unwrap_or_default();
        Ok(profile.contains("/usr/bin/socialweb-computer flags=(unconfined) {\n  userns,"))
    };
    for name in ["etc/apparmor.d/abi/4.0", "proc/sys/kernel"] {
        fs::create_dir_all(root.join(name))?;
    }
    ensure!(!has_profile_after("postinst", "configure")?, "a host without the restriction got a profile");
    fs::write(root.join("proc/sys/kernel/apparmor_restrict_unprivileged_userns"), "1\n")?;
    ensure!(has_profile_after("postinst", "configure")?, "no profile was written");
    ensure!(has_profile_after("postrm", "upgrade")?, "an upgrade removed the profile");
    ensure!(!has_profile_after("postrm", "remove")?, "the profile was not removed");
    Ok(())
}

#[test]
fn idle_connections_cannot_exhaust_a_low_open_file_limit() -> Result<()> {
    // The server must raise its soft limit of 64 files to the hard limit of 512. The test then opens 600 connections.
    let env = TestEnv::launched_by(Artifacts::from_environment()?, &["prlimit", "--nofile=64:512"], &["--no-prepare"])?;
    let url = fs::read_to_string(env.directory().join("state/address"))?;
    let address = url.trim().trim_start_matches("https://");
    let mut idle_connections = Vec::new();
    for batch in 0..6 {
        for _ in 0..100 {
            idle_connections.push(TcpStream::connect(address)?);
        }
        env.run(&["cluster", "create", &format!("c{batch}")])?;
    }
    let log = fs::read_to_string(env.directory().join("serve.log"))?;
    ensure!(
        log.contains("open_files=512") && !log.contains("Too many open files"),
        "the limit was not raised, or was exhausted: {log}"
    );
    drop(idle_connections);
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn the_installed_program_runs_a_pod() -> Result<()> {
        run_a_pod(TestEnv::installed(Artifacts::from_environment()?, &[])?)
    }

    #[test]
    fn the_debian_package_runs_a_pod() -> Result<()> {
        run_a_pod(TestEnv::packaged(Artifacts::from_environment()?, PackageFormat::Deb, &[])?)
    }
}
