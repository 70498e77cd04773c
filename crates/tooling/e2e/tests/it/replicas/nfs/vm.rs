//! Runs a test in an emulated Debian VM that is an NFS server and two of its clients.

use crate::systemd::{CACHE_VARIABLE, SUCCESS_MARKER, watch_console};
use anyhow::{Context, Result, ensure};
use e2e::stores::Postgres;
use e2e::{Artifacts, DebianImage};
use os_linux::child::{ChildLimits, confine};
use std::fs::{self, Permissions};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The exported directory, and its mounts, as `init.sh` creates them.
pub(super) const EXPORT: &str = "/srv/clusters";
pub(super) const MOUNTS: [&str; 2] = ["/mnt/client0", "/mnt/client1"];
/// The address in the VM that leads to PostgreSQL on the host. The VM has no other network access.
pub(super) const STORE_ADDRESS: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::new(10, 0, 2, 2), 5432));

/// Set in the VM, to the URL of the store.
const STORE_VARIABLE: &str = "E2E_NFS_STORE";
const VM_TIMEOUT: Duration = Duration::from_secs(3600);
/// With `-icount`, the guest's clock counts instructions, so the product's timeouts hold however slow the emulation is.
const QEMU_ARGUMENTS: &str = "-M q35 -m 3072 -nodefaults -no-user-config -display none -no-reboot -serial stdio \
    -accel tcg,thread=single,tb-size=1024 -icount shift=0,sleep=on -cpu max,la57=off -kernel root/vmlinuz \
    -drive id=root,file=root.img,format=raw,if=none,cache=unsafe -device nvme,drive=root,serial=root \
    -device virtio-net-pci,netdev=uplink,romfile=";
const KERNEL_COMMAND_LINE: &str = "console=ttyS0 root=/dev/nvme0n1 rw quiet panic=-1 mitigations=off nokaslr \
    cryptomgr.notests tsc=reliable init=/init TERM=dumb";

/// Boots the VM, and calls `test` there with the URL of a store. `test_name` is the path of the calling test.
pub(super) fn run(test_name: &str, test: impl FnOnce(&str) -> Result<()>) -> Result<()> {
    if let Ok(store_url) = std::env::var(STORE_VARIABLE) {
        test(&store_url)?;
        println!("\n{SUCCESS_MARKER}");
        return Ok(());
    }
    let postgres = Postgres::start()?;
    let work_dir = tempfile::tempdir()?;
    build_disk(work_dir.path(), test_name, &postgres.url_for(&[STORE_ADDRESS], "replicas"))?;
    let store = postgres.address();
    let forward = format!("guestfwd=tcp:{STORE_ADDRESS}-cmd:busybox nc {} {}", store.ip(), store.port());
    let mut qemu = Command::new("qemu-system-x86_64");
    qemu.args(QEMU_ARGUMENTS.split(' ')).args(["-append", KERNEL_COMMAND_LINE]).current_dir(work_dir.path());
    qemu.args(["-netdev", &format!("user,id=uplink,ipv6=off,host=10.0.2.1,restrict=on,{forward}")]);
    confine(qemu.stdin(Stdio::null()).stdout(Stdio::piped()), ChildLimits::default());
    watch_console(qemu.spawn().context("cannot run QEMU")?, VM_TIMEOUT)
}

/// Writes the directory `root` and its image `root.img` in `work_dir`.
fn build_disk(work_dir: &Path, test_name: &str, store_url: &str) -> Result<()> {
    let cache_dir = std::env::var_os(CACHE_VARIABLE).context("run this test with `cargo xtask e2e nfs`")?;
    let layer = DebianImage::NFS_HOST.build_layer(Path::new(&cache_dir))?;
    let root = work_dir.join("root");
    fs::create_dir_all(root.join("e2e"))?;
    execute(Command::new("tar").args(["--exclude=./dev/*", "-xf"]).arg(layer).arg("-C").arg(&root))?;
    fs::write(root.join("init"), include_str!("init.sh"))?;
    fs::set_permissions(root.join("init"), Permissions::from_mode(0o755))?;

    // Most of a debug build is symbols.
    let install = |source: &Path, name: &str| {
        execute(Command::new("strip").arg(source).arg("-o").arg(root.join("e2e").join(name)))?;
        anyhow::Ok(Path::new("/e2e").join(name))
    };
    let artifacts = Artifacts::from_environment()?;
    let (artifacts_variable, artifacts_json) = Artifacts {
        program: install(&artifacts.program, "socialweb-computer")?,
        agent: install(&artifacts.agent, "socialweb-node")?,
        // Simulated nodes use no image.
        image: PathBuf::new(),
        kubectl: install(&artifacts.kubectl, "kubectl")?,
    }
    .to_variable()?;
    let test_binary = install(&std::env::current_exe()?, "e2e")?;
    let script = format!(
        "export {STORE_VARIABLE}='{store_url}' {artifacts_variable}='{artifacts_json}' RUST_BACKTRACE=0\n\
         exec {} --exact {test_name} --nocapture\n",
        test_binary.display()
    );
    fs::write(root.join("e2e/run"), script)?;
    let mut mke2fs = Command::new(os_linux::ext4::mke2fs()?);
    execute(
        mke2fs.args(["-q", "-t", "ext4", "-O", "^has_journal", "-d", "root", "root.img", "8G"]).current_dir(work_dir),
    )
}

fn execute(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("cannot start {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
