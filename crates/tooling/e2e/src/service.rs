//! Runs `install`, `upgrade` and the related commands, and prepares the executables that they switch between.

mod load;

pub use load::Load;

use crate::ingress::Site;
use crate::market::{Launch, LinkRelay, Network, TENANT_HANDLE};
use crate::{Artifacts, CommandOutput, Kubectl, WAIT_TIMEOUT, gateway, program, until};
use anyhow::{Context, Result, ensure};
use os_linux::process::{Process, ProcessId, start_ticks};
use serde_json::Value;
use std::fs;
use std::io::Write;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

/// Exceeds the program's own timeouts.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(720);

/// An executable to upgrade to.
#[derive(Debug)]
pub struct Candidate {
    /// Its path.
    pub path: PathBuf,
    /// Its digest, as `sha256sum` prints it.
    pub sha256: String,
}

impl Candidate {
    fn new(path: PathBuf) -> Result<Self> {
        let output = program::run(Command::new("sha256sum").arg(&path), b"", COMMAND_TIMEOUT)?.ok()?;
        Ok(Self { path, sha256: output.split(' ').next().context("sha256sum printed nothing")?.to_owned() })
    }

    /// Returns the command line that upgrades to it.
    pub fn upgrade(&self) -> String {
        format!("service upgrade --binary {} --sha256 {}", self.path.display(), self.sha256)
    }
}

/// A host on which services are installed. Dropping it uninstalls them and kills their VMs.
#[derive(Debug)]
pub struct ServiceHost {
    artifacts: Artifacts,
    root: PathBuf,
    directory: TempDir,
}

impl ServiceHost {
    /// Creates a host whose root is a temporary directory. Its services run under the built-in supervisor.
    pub fn staged(artifacts: Artifacts) -> Result<Self> {
        let mut host = Self::staged_in_place(artifacts)?;
        // Each release is copied and hashed, and most of a debug build is symbols.
        let stripped = host.directory.path().join("socialweb-computer");
        program::run(Command::new("strip").arg("-o").arg(&stripped).arg(host.program()), b"", COMMAND_TIMEOUT)?.ok()?;
        host.artifacts.program = stripped;
        Ok(host)
    }

    /// Like [`Self::staged`], but runs the program where it is, such as in an unpacked package.
    pub fn staged_in_place(artifacts: Artifacts) -> Result<Self> {
        crate::acquire_vm_slot()?;
        let directory = tempfile::Builder::new().prefix("socialweb-service-").tempdir()?;
        Ok(Self { artifacts, root: directory.path().join("root"), directory })
    }

    /// Uses the real root directory, accounts and systemd. Call it only in a disposable VM.
    pub fn in_disposable_vm(artifacts: Artifacts) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755))?;
        Ok(Self { artifacts, root: "/".into(), directory })
    }

    /// The program that installs the services.
    pub fn program(&self) -> &Path {
        &self.artifacts.program
    }

    /// Returns the location of an absolute path on this host.
    pub fn path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    /// The default state directory of a role.
    pub fn state(&self, role: &str) -> PathBuf {
        self.path("/var/lib/socialweb-computer").join(role)
    }

    /// Writes a file outside the installation, and returns its path.
    pub fn write(&self, name: &str, content: &str) -> Result<String> {
        let path = self.directory.path().join(name);
        fs::write(&path, content)?;
        Ok(path.display().to_string())
    }

    fn run_program(&self, line: &str, flag: &str, path: &Path) -> Result<CommandOutput> {
        self.run_with_input(line, flag, path, b"")
    }

    fn run_with_input(&self, line: &str, flag: &str, path: &Path, input: &[u8]) -> Result<CommandOutput> {
        let mut command = Command::new(&self.artifacts.program);
        command.args(line.split_whitespace()).arg(flag).arg(path);
        program::run(command.env_remove("SOCIALWEB_STATE").env_remove("SOCIALWEB_CACHE"), input, COMMAND_TIMEOUT)
    }

    /// Runs a command that accepts `--root`. The line is split at whitespace. A nonzero exit status is not an error.
    pub fn run(&self, line: &str) -> Result<CommandOutput> {
        self.run_program(line, "--root", &self.root)
    }

    /// Like [`Self::run`], but requires success and returns the JSON output.
    pub fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(&format!("--output json {line}"))?.ok()?)?)
    }

    /// Runs an operator's command, such as `cluster list`, on the gateway's state, and returns its stdout.
    pub fn operate(&self, line: &str) -> Result<String> {
        self.run_program(line, "--state", &self.state("gateway"))?.ok()
    }

    /// Returns a kubectl for the operator's API of a role.
    pub fn root_kubectl(&self, role: &str) -> Kubectl {
        Kubectl::new(&self.artifacts.kubectl, self.directory.path(), self.state(role).join("admin.kubeconfig"))
    }

    /// Returns a kubectl for one of the gateway's clusters.
    pub fn kubectl(&self, cluster: &str) -> Result<Kubectl> {
        let file = self.directory.path().join(format!("{cluster}.kubeconfig"));
        self.operate(&format!("cluster kubeconfig {cluster} --file {}", file.display()))?;
        Ok(self.root_kubectl("gateway").with_kubeconfig(file))
    }

    /// Returns the address in a file of the gateway's state directory: `address` or `gateway-url`.
    pub fn site(&self, file: &str) -> Result<Site> {
        let url: http::Uri = fs::read_to_string(self.state("gateway").join(file))?.trim().parse()?;
        Ok(Site { host: url.authority().context("no host")?.to_string(), port: url.port_u16().unwrap_or(80) })
    }

    /// Returns the HostProcess objects that `service list` prints for a role and a type, such as `VM`.
    pub fn processes(&self, role: &str, type_: &str) -> Result<Vec<Value>> {
        let mut processes: Vec<Value> = serde_json::from_value(self.json("service list")?["processes"].take())?;
        processes.retain(|process| process["spec"]["role"] == role && process["spec"]["type"] == type_);
        Ok(processes)
    }

    /// Returns the first process of a type, which must be running.
    pub fn process(&self, role: &str, type_: &str) -> Result<Process> {
        let status = self.processes(role, type_)?.first_mut().context("no such process")?["status"].take();
        ensure!(status["phase"] == "Running", "the {type_} of the {role} is not running: {status}");
        let pid = serde_json::from_value(status["pid"].clone())?;
        let start_ticks = start_ticks(pid)?.context("the process has exited")?;
        Process::open(ProcessId { pid, start_ticks })?.context("the process has exited")
    }

    /// Checks that the gateway's server executes the release with this digest.
    pub fn expect_release(&self, sha256: &str) -> Result<()> {
        let executable = fs::read_link(format!("/proc/{}/exe", self.process("gateway", "Server")?.id().pid))?;
        ensure!(executable.ends_with(format!("{sha256}/socialweb-computer")), "the server runs {executable:?}");
        Ok(())
    }

    /// Kills the gateway's server with SIGKILL, and waits until its manager has replaced it.
    pub fn crash_server(&self) -> Result<()> {
        let old = self.process("gateway", "Server")?;
        old.kill()?;
        until("a new server", WAIT_TIMEOUT, || {
            Ok(self.process("gateway", "Server").is_ok_and(|new| new.id() != old.id()))
        })
    }

    /// Kills all processes of the gateway with SIGKILL, and deletes all files of this host.
    pub fn lose(&self) -> Result<()> {
        let mut processes = Vec::new();
        // The supervisor would restart the server, and the server its VMs.
        for type_ in ["Supervisor", "Server", "VM", "Network"] {
            for object in self.processes("gateway", type_)? {
                let Ok(pid) = serde_json::from_value(object["status"]["pid"].clone()) else { continue };
                let Some(start_ticks) = start_ticks(pid)? else { continue };
                processes.extend(Process::open(ProcessId { pid, start_ticks })?);
            }
        }
        for process in processes {
            if !process.wait_ended(Duration::ZERO)? {
                process.kill()?;
            }
            ensure!(process.wait_ended(WAIT_TIMEOUT)?, "a process has survived");
        }
        Ok(fs::remove_dir_all(&self.root)?)
    }

    /// Returns a copy of the program that has another digest.
    pub fn next_release(&self) -> Result<Candidate> {
        let path = self.directory.path().join("next");
        fs::copy(&self.artifacts.program, &path)?;
        fs::File::options().append(true).open(&path)?.write_all(b"next release")?;
        Candidate::new(path)
    }

    /// Returns a shell script as an executable. In `body`, `$PROGRAM` is the real program.
    pub fn script(&self, name: &str, body: &str) -> Result<Candidate> {
        let script = format!("#!/bin/sh\nPROGRAM='{}'\n{body}\n", self.artifacts.program.display());
        Candidate::new(self.write(name, &script)?.into())
    }

    /// Returns an executable that passes the checks of `upgrade`, and then runs `command` instead of a server.
    pub fn faulty_release(&self, name: &str, command: &str) -> Result<Candidate> {
        self.script(name, &format!("case \"$*\" in *--check) exec \"$PROGRAM\" \"$@\";; esac\n{command}"))
    }

    /// Installs a bidder that signs in to a local atproto network, and calls `check` while that network is running.
    pub fn with_bidder(&self, check: impl FnOnce() -> Result<()>) -> Result<()> {
        let network = Network::local()?;
        let relay = LinkRelay::start(&self.artifacts, Ipv4Addr::LOCALHOST.into(), &Launch::default())?;
        let account = network.account("bidder1.test")?;
        let config = format!(
            "cpus = 2\nmemory = '2Gi'\nno-prepare = true\naccount = '{}'\npassword-file = '{}'\n\
             link-relay = '{}'\nplc-url = '{}'\nhandle-resolver = '{}'\natproto-allow-network = ['127.0.0.1/32', '::1/128']\n",
            account.handle,
            self.write("password", gateway::PASSWORD)?,
            relay.url,
            network.local.plc_url(),
            network.pds_url(),
        );
        // The command asks for the disk, the guest image and vouches. It rejects `large` and `/no/image`.
        let answers = format!("large\n40Gi\n/no/image\nnone\n{}\n\n", network.account(TENANT_HANDLE)?.handle);
        let install = format!("service install bidder --guided --config-file {}", self.write("bidder.toml", &config)?);
        self.run_with_input(&install, "--root", &self.root, answers.as_bytes())?.ok()?;
        ensure!(account.records("sh.tangled.graph.vouch")?.len() == 1, "the bidder has not vouched");
        let summary = self.run("service install bidder")?.ok()?;
        ensure!(summary.contains("is already running") && summary.contains("bidder vouch ACCOUNT"), "{summary}");
        let status = self.run_program("bidder status", "--state-dir", &self.state("bidder"))?.ok()?;
        ensure!(status.contains(&account.did.to_string()), "the bidder has not signed in: {status}");
        check()?;
        relay.teardown()
    }
}

impl Drop for ServiceHost {
    fn drop(&mut self) {
        for entry in fs::read_dir(self.path("/opt/socialweb-computer")).into_iter().flatten().flatten() {
            let role = entry.file_name().display().to_string();
            let id = role.replacen('-', "@", 1);
            if let Ok(log) = fs::read_to_string(self.path(&format!("/var/log/socialweb-computer/{role}/server.log"))) {
                eprintln!("--- log of the {role}:\n{log}");
            }
            if let Err(error) = self.run(&format!("service uninstall {id} --kill-vms")).and_then(CommandOutput::ok) {
                eprintln!("cannot uninstall the {role}: {error:#}");
            }
        }
    }
}
