//! Checks that this host can run machines with a Firecracker program.

use super::{Firecracker, api, process};
use crate::network::egress;
use crate::{Architecture, Error, HostOptions, acceleration, launch, program};
use os_linux::process::Process;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// The oldest supported major and minor version.
const MIN_VERSION: (u32, u32) = (1, 16);
const VERSION_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Firecracker {
    /// Checks the host's architecture and the program's version. Blocks, and leaves no files.
    ///
    /// # Errors
    /// When the program is missing or too old, or the host is not supported.
    pub fn check_program(&self) -> Result<(), Error> {
        require_amd64(Architecture::NATIVE)?;
        let mut command = Command::new(self.resolve_program());
        let output = program::run(command.arg("--version"), &std::env::temp_dir(), VERSION_TIMEOUT)?;
        check_version(&output).map_err(|cause| unusable(&format!("{} {cause}", self.program.display())))
    }

    /// Also checks the guests' architecture and KVM, and starts a confined process without a guest.
    pub(crate) fn check_host(&self, options: &HostOptions) -> Result<(), Error> {
        self.check_program()?;
        require_amd64(options.architecture())?;
        acceleration::check_kvm_access().map_err(|error| {
            unusable(&format!("cannot open /dev/kvm: {error}. Load the KVM module and join the group kvm, or use QEMU"))
        })?;
        let program = self.resolve_program();
        let (mut jail, _tap_peer) = process::create_jail(&program, &egress::compile(&[]))?;
        jail.kill_with_parent();
        let process = process::spawn(process::base_command(&program), jail, Vec::new())?;
        let result = wait_for_api(&process, options.monitor_timeout).and_then(|()| check_seccomp(&process));
        launch::kill(&process, options);
        result
    }
}

pub(crate) fn unusable(cause: &str) -> Error {
    Error::ProgramFailed { program: "Firecracker".to_owned(), detail: cause.to_owned() }
}

fn require_amd64(architecture: Architecture) -> Result<(), Error> {
    if architecture != Architecture::Amd64 {
        return Err(unusable(&format!("{architecture} is not supported; use QEMU")));
    }
    Ok(())
}

/// Checks the output of `--version`, and explains how the program is unsuitable.
fn check_version(output: &str) -> Result<(), String> {
    let version = output.strip_prefix("Firecracker v").and_then(|rest| rest.split_whitespace().next());
    let mut numbers = version.unwrap_or_default().split('.').map(str::parse::<u32>);
    let (Some(version), Some(Ok(major)), Some(Ok(minor))) = (version, numbers.next(), numbers.next()) else {
        return Err("is not Firecracker".to_owned());
    };
    if (major, minor) < MIN_VERSION {
        return Err(format!("has version {version}; install {}.{} or later", MIN_VERSION.0, MIN_VERSION.1));
    }
    Ok(())
}

fn wait_for_api(process: &Process, timeout: Duration) -> Result<(), Error> {
    let started_at = Instant::now();
    while let Err(error) = api::ping(process, timeout) {
        if process.wait_ended(POLL_INTERVAL).unwrap_or(true) {
            return Err(unusable("it exits in its jail; install the static executable of an official release"));
        }
        if started_at.elapsed() >= timeout {
            return Err(unusable(&format!("its API does not answer: {error}")));
        }
    }
    Ok(())
}

/// Debug builds, and builds for the GNU C library, have no seccomp filters.
fn check_seccomp(process: &Process) -> Result<(), Error> {
    let threads_dir = format!("/proc/{}/task", process.id().pid);
    let threads = fs::read_dir(&threads_dir).map_err(Error::file("read", Path::new(&threads_dir)))?;
    let inherited_filters = count_seccomp_filters(Path::new("/proc/thread-self"));
    if !threads.flatten().any(|thread| count_seccomp_filters(&thread.path()) > inherited_filters) {
        return Err(unusable("this build has no seccomp filter; install the executable of an official release"));
    }
    Ok(())
}

fn count_seccomp_filters(thread_dir: &Path) -> Option<u32> {
    let status = fs::read_to_string(thread_dir.join("status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("Seccomp_filters:")?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_firecracker_is_accepted() {
        for version in ["1.16.0", "1.17.0-dev", "2.0.0"] {
            assert_eq!(check_version(&format!("Firecracker v{version}\n\nexiting\n")), Ok(()));
        }
        assert_eq!(check_version("Firecracker v1.9.1\n"), Err("has version 1.9.1; install 1.16 or later".to_owned()));
        for output in ["", "Firecracker v", "Firecracker v1", "QEMU emulator version 10.0.2"] {
            assert_eq!(check_version(output), Err("is not Firecracker".to_owned()), "{output}");
        }
    }
}
