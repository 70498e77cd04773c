//! Runs a test in a disposable Debian VM that has `/dev/kvm`.
//!
//! The VM uses this machine's KVM if that works and supports nesting. Otherwise QEMU emulates a CPU with AMD's
//! virtualization. A second disk holds the programs and this test binary, which systemd runs there.

use crate::systemd::service::shell;
use crate::systemd::{CACHE_VARIABLE, SUCCESS_MARKER, watch_console};
use anyhow::{Context, Result, ensure};
use e2e::Artifacts;
use microvm::Acceleration;
use os_linux::child::{ChildLimits, confine};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use test_artifacts::KVM_HOST_VARIABLE;

/// The environment variable that names the QEMU which emulates the host.
const EMULATOR_VARIABLE: &str = "E2E_KVM_QEMU";
/// Set when systemd in the VM runs this test binary.
const INSIDE_VARIABLE: &str = "E2E_INSIDE_KVM_HOST";
/// The mount point of the second disk. The host's `e2e.service` runs the script `run` in it.
pub(super) const FILES_DIR: &str = "/mnt/e2e";
/// The harness reads these files of the checkout, also in the VM.
const LEXICONS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../lexicons");
/// An emulated host is about twenty times slower than this machine, which may be busy too.
const HOST_TIMEOUT: Duration = Duration::from_secs(3 * 3600);

const COMMON_ARGUMENTS: &str = "-M q35 -m 4096 -nodefaults -no-user-config -display none -no-reboot -serial stdio \
    -device nvme,drive=root,serial=root -device virtio-blk-pci,drive=files -device virtio-rng-pci";
const KVM_ARGUMENTS: &str = "-accel kvm -cpu host -smp 2";
/// With `-icount`, the guest's clock counts instructions, so the product's timeouts hold however slow the emulation is.
const EMULATION_ARGUMENTS: &str = "-accel tcg,thread=single,tb-size=1024 -icount shift=0,sleep=on -cpu max,la57=off";
const KERNEL_COMMAND_LINE: &str = "console=ttyS0 root=/dev/nvme0n1 rw quiet panic=-1 mitigations=off nokaslr \
    cryptomgr.notests tsc=reliable systemd.unit=e2e.service systemd.show_status=no TERM=dumb";

/// Boots the host, and calls `test` there as root. `test_name` is the path of the calling test. Each of `files` is
/// copied to [`FILES_DIR`] under the given name, and the environment variable of that name has its path there.
pub(super) fn run_on_kvm_host(
    test_name: &str,
    files: &[(&str, &Path)],
    test: impl FnOnce(&Artifacts) -> Result<()>,
) -> Result<()> {
    let artifacts = Artifacts::from_environment()?;
    if std::env::var_os(INSIDE_VARIABLE).is_some() {
        fs::create_dir_all(env!("CARGO_MANIFEST_DIR"))?;
        std::os::unix::fs::symlink(Path::new(FILES_DIR).join("lexicons"), LEXICONS_DIR)?;
        let result = test(&artifacts);
        match &result {
            Ok(()) => println!("\n{SUCCESS_MARKER}"),
            Err(_) => println!("{}", shell("journalctl --no-pager --lines=80 --unit='socialweb-computer-*' || true")?),
        }
        return result;
    }
    let path_from = |variable| {
        std::env::var_os(variable)
            .map(PathBuf::from)
            .with_context(|| format!("{variable} is not set: run `cargo xtask e2e kvm`"))
    };
    let (host_dir, cache_dir) = (path_from(KVM_HOST_VARIABLE)?, path_from(CACHE_VARIABLE)?);
    let work_dir = tempfile::tempdir()?;
    let mut qemu = select_qemu(&cache_dir)?;
    build_files_disk(work_dir.path(), &artifacts, &cache_dir, test_name, files)?;
    // QEMU's options would need their commas escaped.
    std::os::unix::fs::symlink(host_dir.join("root.img"), work_dir.path().join("root.img"))?;
    qemu.args(COMMON_ARGUMENTS.split(' ')).current_dir(work_dir.path());
    qemu.args(["-drive", "id=root,file=root.img,format=raw,if=none,snapshot=on"]);
    qemu.args(["-drive", "id=files,file=files.img,format=raw,if=none,cache=unsafe"]);
    qemu.arg("-kernel").arg(host_dir.join("vmlinuz")).args(["-append", KERNEL_COMMAND_LINE]);
    confine(qemu.stdin(Stdio::null()).stdout(Stdio::piped()), ChildLimits::default());
    watch_console(qemu.spawn().with_context(|| format!("cannot start {:?}", qemu.get_program()))?, HOST_TIMEOUT)
}

/// Fills the cache with the nodes' kernel, and returns the command of a QEMU whose guest has KVM.
fn select_qemu(cache_dir: &Path) -> Result<Command> {
    let acceleration = microvm::Standalone::prepare(cache_dir)?;
    let is_nested = |module| {
        let parameter = fs::read_to_string(format!("/sys/module/{module}/parameters/nested"));
        parameter.is_ok_and(|value| ["1", "Y"].contains(&value.trim()))
    };
    let (program, arguments) =
        if acceleration == Acceleration::Kvm && ["kvm_amd", "kvm_intel"].into_iter().any(is_nested) {
            ("qemu-system-x86_64".into(), KVM_ARGUMENTS)
        } else {
            let emulator = std::env::var_os(EMULATOR_VARIABLE).with_context(|| {
                format!(
                    "this machine has no nested KVM. Set {EMULATOR_VARIABLE} to the absolute path of a QEMU that can \
                 emulate a KVM host; see CONTRIBUTING.md"
                )
            })?;
            (emulator, EMULATION_ARGUMENTS)
        };
    println!("the host runs in {} {arguments}", program.display());
    let mut command = Command::new(program);
    command.args(arguments.split(' '));
    Ok(command)
}

/// Writes `files.img` in `work_dir`.
fn build_files_disk(
    work_dir: &Path,
    artifacts: &Artifacts,
    cache_dir: &Path,
    test_name: &str,
    files: &[(&str, &Path)],
) -> Result<()> {
    let content_dir = work_dir.join("files");
    fs::create_dir(&content_dir)?;
    let path_inside = |name: &str| Path::new(FILES_DIR).join(name);
    let copy = |source: &Path, name: &str| {
        run(Command::new("cp").arg("-rL").arg(source).arg(content_dir.join(name))).map(|()| path_inside(name))
    };
    // Each release is copied and hashed, and most of a debug build is symbols.
    let copy_stripped = |source: &Path, name: &str| {
        run(Command::new("strip").arg(source).arg("-o").arg(content_dir.join(name))).map(|()| path_inside(name))
    };
    let (variable, json) = Artifacts {
        program: copy_stripped(&artifacts.program, "socialweb-computer")?,
        agent: copy(&artifacts.agent, "socialweb-node")?,
        image: copy(&artifacts.image, "busybox.tar")?,
        kubectl: copy(&artifacts.kubectl, "kubectl")?,
    }
    .to_variable()?;
    let test_binary = copy_stripped(&std::env::current_exe()?, "e2e")?;
    copy(&cache_dir.join("kernels"), "kernels")?;
    copy(Path::new(LEXICONS_DIR), "lexicons")?;
    let copy_and_name = |(name, source): &(&str, &Path)| Ok(format!(" {name}={}", copy(source, name)?.display()));
    let file_variables = files.iter().map(copy_and_name).collect::<Result<String>>()?;
    let script = format!(
        "export {INSIDE_VARIABLE}=1 {variable}='{json}' HOME=/root RUST_BACKTRACE=0{file_variables}\n\
         exec {} --exact {test_name} --nocapture\n",
        test_binary.display()
    );
    fs::write(content_dir.join("run"), script)?;
    run(Command::new("chmod").args(["-R", "a+rX"]).arg(&content_dir))?;
    let mut mke2fs = Command::new(os_linux::ext4::mke2fs()?);
    run(mke2fs
        .args(["-q", "-t", "ext4", "-O", "^has_journal", "-d", "files", "files.img", "4G"])
        .current_dir(work_dir))?;
    Ok(fs::remove_dir_all(content_dir)?)
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("cannot start {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Gives the installed service of a role the nodes' kernel, which it cannot download in this host.
pub(super) fn link_kernels(role: &str) -> Result<()> {
    let kernels = format!("{FILES_DIR}/kernels");
    shell(&format!("chown -R socialweb-{role}: {kernels} && ln -s {kernels} /var/cache/socialweb-computer/{role}/"))?;
    Ok(())
}
