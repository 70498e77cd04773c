//! Runs plain VMs directly on the host's provider, without a market.

mod extended;

use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use compute_api::vm_conformance::{self, Harness};
use compute_api::{MachineId, NodeProvider, Secret, VmEndReason, VmProvider, VmRequest, VmState};
use e2e::gateway::block_on;
use e2e::rental::{cache_dir, guest_image, is_debian, timeout};
use e2e::{Artifacts, Machine, list_machines, until};
use market_protocol::cloud_config::CloudConfig;
use microvm::{Firecracker, GuestImage, HostOptions, HostProvider};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const END_OF_OUTPUT: &str = "end of output, status ";

/// A host with an empty state directory. Dropping it destroys its VMs.
pub(crate) struct Host {
    artifacts: Artifacts,
    image: GuestImage,
    firecracker: Option<Firecracker>,
    guests: Mutex<BTreeMap<MachineId, Arc<Guest>>>,
    dir: tempfile::TempDir,
}

/// A guest's connections to the test: a shell once it has booted, and a report when it shuts down.
pub(crate) struct Guest {
    listener: TcpListener,
    shell: Mutex<Option<BufReader<TcpStream>>>,
    old_shells: Mutex<Vec<TcpStream>>,
}

impl Host {
    pub(crate) fn new() -> Result<Self> {
        Self::with_firecracker(None)
    }

    pub(crate) fn with_firecracker(firecracker: Option<Firecracker>) -> Result<Self> {
        e2e::acquire_vm_slot()?;
        let (artifacts, image) = (Artifacts::from_environment()?, GuestImage::load(&guest_image()?, None)?);
        Ok(Self { artifacts, image, firecracker, guests: Mutex::default(), dir: tempfile::tempdir()? })
    }

    async fn open_without_image(&self) -> Result<HostProvider> {
        let mut options = HostOptions::new(self.dir.path(), cache_dir()?, &self.artifacts.agent);
        let Some(firecracker) = self.firecracker.clone() else { return Ok(HostProvider::open(options).await?) };
        Firecracker::restrict(&mut options);
        let provider = HostProvider::open(options).await?;
        provider.use_firecracker(firecracker);
        Ok(provider)
    }

    pub(crate) async fn open_provider(&self) -> Result<HostProvider> {
        let provider = self.open_without_image().await?;
        provider.set_guest_image(self.image.clone(), &self.artifacts.program).await?;
        Ok(provider)
    }

    /// Returns a request whose guest applies `user_data` and then connects to the returned [`Guest`].
    pub(crate) fn prepare(&self, name: &str, user_data: &str) -> Result<(VmRequest, Arc<Guest>)> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?.port();
        let unit = format!(
            "[Service]\nExecStart=/bin/busybox nc 10.0.2.2 {port} -e /bin/sh\n\
             ExecStop=/bin/busybox nc 10.0.2.2 {port} -e /bin/echo stopping\n"
        );
        let mut config = CloudConfig::parse(&format!("#cloud-config\n{user_data}"))?;
        config.add_file("/etc/systemd/system/test-shell.service", 0o644, unit);
        config.append_command(&["systemctl", "start", "test-shell.service"]);
        let mut request = VmRequest::new(MachineId(name.into()), name, Secret::new(config.render()));
        request.allowed_urls = vec![format!("http://127.0.0.1:{port}")];
        let guest = Arc::new(Guest { listener, shell: Mutex::default(), old_shells: Mutex::default() });
        self.guests.lock().insert(request.id.clone(), guest.clone());
        Ok((request, guest))
    }

    fn guest(&self, id: &MachineId) -> Arc<Guest> {
        self.guests.lock()[id].clone()
    }

    fn vm_dir(&self, id: &MachineId) -> PathBuf {
        self.dir.path().join("machines").join(&id.0)
    }

    fn machine(&self, id: &MachineId) -> Result<Machine> {
        list_machines(self.dir.path())?.into_iter().find(|machine| machine.id() == id.0).context("no such VM")
    }

    /// The directory of a VM's process in `/proc`.
    pub(crate) fn process_dir(&self, id: &MachineId) -> Result<PathBuf> {
        Ok(format!("/proc/{}", self.machine(id)?.process()?.context("the VM has no process")?.pid).into())
    }

    fn kill_vm(&self, id: &MachineId) -> Result<()> {
        self.machine(id)?.kill()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let destroy_all = async {
            let provider = self.open_without_image().await?;
            for id in provider.list().await.map_err(anyhow::Error::msg)? {
                for file in ["qemu.log", "firecracker.log", "console.log"] {
                    let Ok(text) = fs::read(self.vm_dir(&id).join(file)) else { continue };
                    eprintln!("--- {file} of {id}:\n{}", String::from_utf8_lossy(&text));
                }
                provider.release(&id).await.map_err(anyhow::Error::msg)?;
            }
            anyhow::Ok(())
        };
        if let Err(error) = block_on(destroy_all) {
            eprintln!("cannot clean up {}: {error:#}", self.dir.path().display());
        }
    }
}

impl Guest {
    pub(crate) fn port(&self) -> Result<u16> {
        Ok(self.listener.local_addr()?.port())
    }

    /// Waits for the guest's next connection.
    pub(crate) fn accept(&self) -> Result<TcpStream> {
        let mut stream = None;
        until("a connection from the guest", timeout(), || {
            match self.listener.accept() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                accepted => stream = Some(accepted?.0),
            }
            Ok(stream.is_some())
        })?;
        let stream = stream.context("no connection")?;
        stream.set_read_timeout(Some(timeout()))?;
        Ok(stream)
    }

    /// Waits until the guest has booted, runs a shell script in it, and returns the output. The script must succeed.
    pub(crate) fn run(&self, script: &str) -> Result<String> {
        let mut shell = self.shell.lock();
        let shell = match &mut *shell {
            Some(shell) => shell,
            None => shell.insert(BufReader::new(self.accept()?)),
        };
        writeln!(shell.get_mut(), "(set -e\n{script}\n) < /dev/null 2>&1; printf '\\n{END_OF_OUTPUT}%s\\n' $?")?;
        let mut output = String::new();
        for line in shell.lines() {
            let line = line?;
            if let Some(status) = line.strip_prefix(END_OF_OUTPUT) {
                ensure!(status == "0", "`{script}` exited with {status}: {output}");
                return Ok(output.trim().to_owned());
            }
            output.extend([&line, "\n"]);
        }
        anyhow::bail!("the guest closed the connection during `{script}`: {output}")
    }

    /// Sends a command that ends the guest's shell. A later [`Self::run`] waits for a new one.
    pub(crate) fn end_with(&self, command: &str) -> Result<()> {
        self.run("true")?;
        let mut shell = self.shell.lock().take().context("no shell")?.into_inner();
        writeln!(shell, "{command}")?;
        // Closing the connection could end the shell's unit before the guest stops it.
        self.old_shells.lock().push(shell);
        Ok(())
    }

    /// Returns whether the guest reports that its init system is stopping the shell's unit.
    pub(crate) fn has_shut_down(&self) -> Result<bool> {
        let mut report = [0; 8];
        self.accept()?.read_exact(&mut report)?;
        Ok(&report == b"stopping")
    }
}

#[async_trait]
impl Harness for Host {
    type Provider = HostProvider;

    async fn open(&self) -> HostProvider {
        self.open_provider().await.unwrap()
    }

    fn request(&self, id: &MachineId) -> VmRequest {
        self.prepare(&id.0, "{}").unwrap().0
    }

    async fn wait_until_booted(&self, id: &MachineId) {
        assert_eq!(self.guest(id).run("hostname").unwrap(), id.0);
    }

    async fn power_off(&self, id: &MachineId) {
        self.guest(id).end_with("poweroff").unwrap();
    }

    async fn kill(&self, id: &MachineId) {
        self.kill_vm(id).unwrap();
    }

    async fn has_shut_down(&self, id: &MachineId) -> bool {
        self.guest(id).has_shut_down().unwrap()
    }

    async fn resources(&self, id: &MachineId) -> Vec<String> {
        let networks = fs::read_dir(self.dir.path().join("networks")).unwrap().flatten();
        networks.map(|entry| entry.path().display().to_string()).chain(resources(&self.vm_dir(id))).collect()
    }

    fn timeout(&self) -> Duration {
        timeout()
    }
}

/// Lists a machine's directory if it exists, and the processes that name it or write their errors to it.
pub(crate) fn resources(dir: &Path) -> Vec<String> {
    let uses_dir = |process: &PathBuf| {
        let command_line = fs::read(process.join("cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&command_line).contains(dir.to_str().unwrap())
            || fs::read_link(process.join("fd/2")).is_ok_and(|file| file.starts_with(dir))
    };
    let processes = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path()).filter(uses_dir);
    processes.chain(dir.exists().then(|| dir.to_owned())).map(|path| path.display().to_string()).collect()
}

pub(crate) fn wait_for_end(provider: &HostProvider, id: &MachineId) -> Result<(VmEndReason, String)> {
    until("the end of the VM", timeout(), || Ok(block_on(provider.observe_vm(id)) != VmState::Running))?;
    match block_on(provider.observe_vm(id)) {
        VmState::Ended { reason, message } => Ok((reason, message)),
        state => anyhow::bail!("{id} is {state:?}"),
    }
}

mod long {
    use super::*;

    #[test]
    fn clones_are_independent_and_have_the_tools_drive() -> Result<()> {
        let host = Host::new()?;
        let provider = block_on(host.open_provider())?;
        let user_data = r#"
bootcmd: ['/opt/swc/socialweb-computer version > /run/version']
write_files: [{path: /etc/note, permissions: "0640", content: "it's \"quoted\" \\n $HOME\n\tsecond line"}]"#;
        let (mut request, first) = host.prepare("first", user_data)?;
        request.disk_mib = 3 << 10;
        block_on(provider.start_vm(&request))?;
        ensure!(first.run("cat /run/version")?.starts_with("socialweb-computer "));
        assert_eq!(first.run("stat -c %a /etc/note; cat /etc/note")?, "640\nit's \"quoted\" \\n $HOME\n\tsecond line");
        assert_eq!(first.run("head -n 1 /etc/swc-image")?, host.image.marker());
        let disk_mib: u32 = first.run("df -Pm / | awk 'NR == 2 { print $2 }'")?.parse()?;
        ensure!((2900..=3072).contains(&disk_mib), "the root file system has {disk_mib} MiB");
        // The program uses none of the guest's libraries.
        let libraries = first.run("LD_TRACE_LOADED_OBJECTS=1 /opt/swc/socialweb-computer")?;
        ensure!(libraries.contains("=> /opt/swc/libc.so") && !libraries.contains("=> /lib"), "{libraries}");
        ensure!(first.run("touch /opt/swc/file").is_err());
        assert_eq!(first.run("stat -c %a /var/lib/cloud/seed/nocloud-net/user-data")?, "400");
        ensure!(fs::metadata(host.vm_dir(&request.id).join("seed.iso"))?.permissions().mode() & 0o077 == 0);
        let overlay_mib = fs::metadata(host.vm_dir(&request.id).join("disk.qcow2"))?.blocks() >> 11;
        ensure!(overlay_mib < 40, "the clone occupies {overlay_mib} MiB");
        let identity = "cut -d ' ' -f 2 /etc/ssh/ssh_host_*.pub; cat /etc/machine-id 2> /dev/null || true";
        let first_identity = first.run(&format!("echo changed > /etc/swc-image; sync; {identity}"))?;
        assert_eq!(first_identity.lines().count(), 1 + usize::from(is_debian()), "{first_identity}");

        // The other implementation's nested requester runs in a user session. The minimal image has no systemd.
        if is_debian() {
            assert_eq!(host.image.outdated_warning(), None);
            first.run(
                "useradd -m -u 1500 tenant; loginctl enable-linger tenant; systemctl start user@1500.service\n\
                 test -S /run/user/1500/bus",
            )?;
        }

        // A panic ends the VM, and must not look like a reboot.
        first.end_with("echo c > /proc/sysrq-trigger")?;
        let (reason, message) = wait_for_end(&provider, &request.id)?;
        ensure!(reason == VmEndReason::VmmExited && message.contains("Kernel panic"), "{reason:?}: {message}");

        let (second_request, second) = host.prepare("second", "{}")?;
        block_on(provider.start_vm(&second_request))?;
        assert_eq!(second.run("test ! -e /etc/note; head -n 1 /etc/swc-image")?, host.image.marker());
        ensure!(second.run(identity)?.lines().all(|line| !first_identity.contains(line)));
        host.image.check_unchanged()?;

        // After a reboot of the host, QEMU is gone and the record has the ID of an earlier boot.
        drop(provider);
        let provider = block_on(host.open_without_image())?;
        let (third_request, _) = host.prepare("third", "{}")?;
        ensure!(
            block_on(provider.start_vm(&third_request))
                .is_err_and(|error| error.to_string().contains("no guest image"))
        );
        drop(provider);
        let record_path = host.vm_dir(&second_request.id).join("record.json");
        let mut record: Value = serde_json::from_slice(&fs::read(&record_path)?)?;
        record["boot_id"] = "an earlier boot".into();
        fs::write(record_path, record.to_string())?;
        let provider = block_on(host.open_without_image())?;
        host.kill_vm(&second_request.id)?;
        assert_eq!(wait_for_end(&provider, &second_request.id)?.0, VmEndReason::HostReboot);
        assert_eq!(wait_for_end(&provider, &request.id)?.0, VmEndReason::VmmExited);
        for id in [request.id, second_request.id] {
            block_on(provider.stop_vm(&id, timeout())).map_err(anyhow::Error::msg)?;
        }
        Ok(())
    }

    #[test]
    fn the_host_is_a_conforming_vm_provider() -> Result<()> {
        block_on(vm_conformance::run(&Host::new()?));
        Ok(())
    }
}
