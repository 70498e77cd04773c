//! `service audit`: compares an installation's files and running processes with what was installed.

use crate::error::Result;
use crate::installation::Installation;
use crate::layout::PROGRAM;
use crate::manager::Phase;
use crate::process::{Child, ListChildren, ProcessType, executable_link};
use crate::releases::{self, Sha256};
use runtime::IoContext;
use serde::Serialize;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The result of one check.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    /// The file or process that was checked.
    pub subject: String,
    /// The problem and its fix, or `None` if the check passed.
    pub problem: Option<String>,
}

fn finding(subject: impl ToString, passed: bool, problem: String) -> Finding {
    Finding { subject: subject.to_string(), problem: (!passed).then_some(problem) }
}

/// Runs all checks. It changes nothing.
pub fn audit(installation: &Installation, list_children: ListChildren) -> Result<Vec<Finding>> {
    let state_dir = installation.state_dir();
    let children = list_children(state_dir).path_context("list the VMs in", state_dir)?;
    let mut findings = audit_files(installation)?;
    findings.extend(audit_processes(installation, &children)?);
    Ok(findings)
}

fn audit_files(installation: &Installation) -> Result<Vec<Finding>> {
    let layout = &installation.layout;
    let id = &layout.id;
    let current = installation.current();
    let mut findings = Vec::new();
    for release in [current].into_iter().chain(installation.previous()) {
        let problem = format!("its file is missing or changed; run `{PROGRAM} service upgrade` with a good copy");
        findings.push(finding(format!("release {release}"), releases::is_intact(layout, release.sha256), problem));
    }
    let problem =
        format!("it does not point to {current}, as after an interrupted upgrade; run `{PROGRAM} service restart`");
    findings.push(finding(
        layout.current_link().display(),
        releases::selected(layout) == Some(current.sha256),
        problem,
    ));
    let problem = format!("it is missing, disabled or changed; run `{PROGRAM} service install {id}`");
    findings.push(finding("service definition", installation.manager.is_registered(&installation.spec())?, problem));
    for path in [&layout.config_file(), installation.state_dir()] {
        let is_private = path.metadata().is_ok_and(|metadata| metadata.mode() & 0o027 == 0);
        let problem = format!("it is missing, or open to other users; run `chmod g-w,o= {}`", path.display());
        findings.push(finding(path.display(), is_private, problem));
    }
    // A changed executable must not be run.
    if findings[0].problem.is_none() {
        let problem = installation.check(current.sha256)?.err();
        findings.push(Finding { subject: "configuration and store".to_owned(), problem });
    }
    Ok(findings)
}

fn audit_processes(installation: &Installation, children: &[Child]) -> Result<Vec<Finding>> {
    let (status, current) = (installation.manager.status()?, installation.current());
    let digest = |path: &Path| Sha256::of_file(path).ok();
    let executable = |pid| fs::read_link(executable_link(pid)).unwrap_or_default().display().to_string();
    let restart = format!("run `{PROGRAM} service restart {}`", installation.layout.id);
    let mut findings = vec![match status.pid.filter(|_| status.phase == Phase::Running) {
        Some(pid) => {
            let problem = format!("it runs {}, which is not release {current}; {restart}", executable(pid));
            finding(format!("server, process {pid}"), digest(&executable_link(pid)) == Some(current.sha256), problem)
        }
        None => finding("server", false, format!("its phase is {:?}; {restart}", status.phase)),
    }];
    for child in children.iter().filter(|child| child.is_running()) {
        let (pid, expected) = (child.id.pid, &child.expected_executable);
        let matches = digest(&executable_link(pid)).is_some_and(|actual| Some(actual) == digest(expected));
        let fix = if child.kind == ProcessType::Server { restart.as_str() } else { "replace the node" };
        let problem = format!("it runs {}, which differs from {}; {fix}", executable(pid), expected.display());
        findings.push(finding(format!("{}, process {pid}", child.name), matches, problem));
    }
    let known: Vec<u32> =
        children.iter().map(|child| child.id.pid).chain(status.pid).chain(status.supervisor_pid).collect();
    for pid in installation.manager.members()? {
        // A process without an executable has exited.
        if !known.contains(&pid) && !is_log_writer(pid, installation.state_dir()) && !executable(pid).is_empty() {
            let problem = format!("it runs {}, and is neither the server nor one of its VMs", executable(pid));
            findings.push(finding(format!("process {pid}"), false, problem));
        }
    }
    Ok(findings)
}

/// Whether a process is a `cat` that copies a VM's output to a file in the state directory.
fn is_log_writer(pid: u32, state_dir: &Path) -> bool {
    let state_dir = state_dir.canonicalize().unwrap_or_else(|_| state_dir.to_owned());
    fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|arguments| arguments == b"cat\0")
        && fs::read_link(format!("/proc/{pid}/fd/1")).is_ok_and(|output| output.starts_with(&state_dir))
}
