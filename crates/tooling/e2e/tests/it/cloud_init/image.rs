//! Builds and boots a Debian cloud image: the distribution's kernel, systemd, networkd, resolved and cloud-init.

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use serde_json::json;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const PACKAGES: &str = "cloud-init,curl,dbus,e2fsprogs,iproute2,jq,linux-image-cloud-amd64,openssh-client,\
    systemd-resolved,systemd-sysv,udev,zstd";

/// Configures the root file system at `$1`, and packs it into `/boot-files` there, together with the kernel.
const PACK_SCRIPT: &str = r#"set -e
echo '{datasource_list: [NoCloud], locale: C.UTF-8, ssh_genkeytypes: [ed25519]}' \
    > "$1/etc/cloud/cloud.cfg.d/99-test.cfg"
chroot "$1" systemctl --quiet enable systemd-networkd
chroot "$1" systemctl --quiet mask timers.target getty.target
chroot "$1" apt-get clean
work=$(mktemp -d)
mkdir "$work/root" "$work/boot-files"
cp -L "$1/vmlinuz" "$1/initrd.img" "$work/boot-files"
# The bind mount omits /proc, /sys and /dev.
mount --bind "$1" "$work/root"
/sbin/mke2fs -q -t ext4 -d "$work/root" "$work/boot-files/root.img" 1G
umount "$work/root"
mv "$work/boot-files" "$1"
rmdir "$work/root" "$work""#;

/// The size of a VM's disk. cloud-init grows the file system to fill it.
const DISK_BYTES: u64 = 4 << 30;

const KERNEL_COMMAND_LINE: &str = "root=/dev/vda rw console=ttyS0 quiet panic=-1 cryptomgr.notests ds=nocloud \
    systemd.default_timeout_start_sec=600";

const MAC_ADDRESS: &str = "52:54:00:00:00:01";

/// A directory with a kernel, an initramfs and a root disk.
pub(crate) struct CloudImage {
    dir: PathBuf,
    kernel_command_line: String,
}

/// The settings of one VM.
pub(crate) struct VmOptions<'a> {
    pub(crate) user_data: &'a str,
    pub(crate) vendor_data: &'a str,
    pub(crate) memory_mib: u32,
    /// The loopback ports of the host that the VM reaches at 10.0.2.2. It has no other network access.
    pub(crate) host_ports: &'a [u16],
}

/// A QEMU process, which is killed on drop. Its console is this process's stdout.
pub(crate) struct Vm {
    process: Child,
    _dir: tempfile::TempDir,
}

impl CloudImage {
    /// Returns the image for the host's Debian release. It is rebuilt when the mmdebstrap arguments change.
    pub(crate) fn build(cache_dir: &Path) -> Result<Self> {
        Self::build_release(&cache_dir.join("debian-cloud-image"), &host_codename()?, PACKAGES)
    }

    /// Like [`Self::build`], for Debian 13, which the clouds' drivers request. It also has `dnsmasq`.
    pub(crate) fn build_debian_13(cache_dir: &Path) -> Result<Self> {
        Self::build_release(&cache_dir.join("debian-13-cloud-image"), "trixie", &format!("{PACKAGES},dnsmasq-base"))
    }

    fn build_release(dir: &Path, codename: &str, packages: &str) -> Result<Self> {
        static BUILD: Mutex<()> = Mutex::new(());
        let _one_build = BUILD.lock();
        let arguments = [
            "--variant=apt",
            "--format=null",
            "--quiet",
            &format!("--include={packages}"),
            &format!("--customize-hook={PACK_SCRIPT}"),
            "--customize-hook=sync-out /boot-files .",
            codename,
            "/dev/null",
        ];
        let (cache_key_file, cache_key) = (dir.join("arguments"), arguments.join("\n"));
        if !fs::read_to_string(&cache_key_file).is_ok_and(|stored_key| stored_key == cache_key) {
            println!("building a Debian cloud image in {}", dir.display());
            fs::create_dir_all(dir)?;
            fs::write(&cache_key_file, "")?;
            let mut mmdebstrap = Command::new("mmdebstrap");
            let sources = e2e::debian_sources()?.replace(&host_codename()?, codename);
            mmdebstrap.args(arguments).args(sources.lines()).current_dir(dir);
            ensure!(mmdebstrap.status().context("cannot run mmdebstrap")?.success(), "mmdebstrap failed");
            fs::write(cache_key_file, cache_key)?;
        }
        Ok(Self { dir: dir.to_owned(), kernel_command_line: KERNEL_COMMAND_LINE.to_owned() })
    }

    /// Makes the kernel refuse to load these modules.
    pub(crate) fn without_modules(mut self, modules: &[&str]) -> Self {
        self.kernel_command_line += &format!(" module_blacklist={}", modules.join(","));
        self
    }

    /// Boots an emulated VM from a copy of the image, and copies its console output to `console_log`.
    pub(crate) fn boot(&self, options: &VmOptions<'_>, console_log: &Path) -> Result<Vm> {
        let dir = tempfile::tempdir()?;
        write_nocloud_seed(&dir.path().join("seed"), options)?;
        let disk = dir.path().join("root.img");
        fs::copy(self.dir.join("root.img"), &disk)?;
        File::options().write(true).open(disk)?.set_len(DISK_BYTES)?;

        let mut network = vec!["user,id=uplink,ipv6=off,host=10.0.2.1,restrict=on".to_owned()];
        let forward = |port| format!("guestfwd=tcp:10.0.2.2:{port}-cmd:busybox nc 127.0.0.1 {port}");
        network.extend(options.host_ports.iter().map(forward));
        let mut qemu = Command::new("qemu-system-x86_64");
        qemu.args(["-nodefaults", "-no-reboot", "-display", "none", "-M", "q35", "-accel", "tcg", "-cpu", "max"]);
        qemu.args(["-m", &options.memory_mib.to_string(), "-append", &self.kernel_command_line]);
        qemu.arg("-kernel").arg(self.dir.join("vmlinuz")).arg("-initrd").arg(self.dir.join("initrd.img"));
        qemu.args(["-drive", "if=virtio,format=raw,cache=unsafe,file=root.img"]);
        qemu.args(["-drive", "if=virtio,driver=vvfat,dir=seed,label=CIDATA,read-only=on"]);
        qemu.args(["-netdev", &network.join(",")]);
        qemu.args(["-device", &format!("virtio-net-pci,netdev=uplink,romfile=,mac={MAC_ADDRESS}")]);
        qemu.args(["-chardev", &format!("stdio,id=console,logappend=on,logfile={}", console_log.display())]);
        qemu.args(["-serial", "chardev:console"]).current_dir(dir.path()).stdin(Stdio::null());
        Ok(Vm { process: qemu.spawn().context("cannot run QEMU")?, _dir: dir })
    }
}

fn host_codename() -> Result<String> {
    let os_release = fs::read_to_string("/etc/os-release")?;
    let codename = os_release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    Ok(codename.context("/etc/os-release has no VERSION_CODENAME")?.to_owned())
}

/// Writes the files that cloud-init's NoCloud datasource reads.
fn write_nocloud_seed(dir: &Path, options: &VmOptions<'_>) -> Result<()> {
    // The interface name and the addresses differ from those of the node image, which the agent must not assume.
    let network_config = json!({"version": 1, "config": [{
        "type": "physical", "name": "wan0", "mac_address": MAC_ADDRESS,
        "subnets": [{"type": "static", "address": "10.0.2.77/24", "gateway": "10.0.2.1"}],
    }]});
    fs::create_dir(dir)?;
    fs::write(dir.join("meta-data"), "instance-id: guest\nlocal-hostname: guest\n")?;
    fs::write(dir.join("network-config"), network_config.to_string())?;
    fs::write(dir.join("user-data"), options.user_data)?;
    Ok(fs::write(dir.join("vendor-data"), options.vendor_data)?)
}

impl Vm {
    pub(crate) fn is_running(&mut self) -> bool {
        matches!(self.process.try_wait(), Ok(None))
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        // QEMU may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
