//! Selects the image that rented VMs boot in tests.
//!
//! The default is a minimal image that boots in seconds under emulation. It has busybox (including `httpd`), this
//! host's OpenSSH, bash, curl and jq, and scripts that stand in for cloud-init and `systemctl`.

use crate::{WAIT_TIMEOUT, program};
use anyhow::{Context, Result};
use microvm::GuestImage;
use std::fs::{self, File, Permissions};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use test_artifacts::GUEST_IMAGE_VARIABLE;

const DEBIAN_TIMEOUT: Duration = Duration::from_secs(900);
/// The longest step runs the unoptimised program in an emulated VM to rent another, on cores that other tests share.
const MINIMAL_TIMEOUT: Duration = Duration::from_secs(600);

/// The programs that are copied from this host, with their libraries.
const PROGRAMS: [&str; 9] = [
    "/bin/bash",
    "/sbin/resize2fs",
    "/usr/bin/curl",
    "/usr/bin/jq",
    "/usr/bin/scp",
    "/usr/bin/ssh",
    "/usr/bin/ssh-keygen",
    "/usr/lib/openssh/sftp-server",
    "/usr/sbin/sshd",
];
/// Newer versions of sshd run these.
const OPTIONAL_PROGRAMS: [&str; 2] = ["/usr/lib/openssh/sshd-auth", "/usr/lib/openssh/sshd-session"];

const DIRECTORIES: &str = "bin dev etc/systemd/system proc root run sbin sys tmp usr/local/bin var/lib var/log";

const FILES: [(&str, &str); 9] = [
    ("etc/swc-image", "socialweb-computer minimal test image\n"),
    ("etc/passwd", "root:*:0:0::/root:/bin/sh\nsshd:*:100:65534::/run/sshd:/bin/false\n"),
    ("etc/group", "root:x:0:\n"),
    ("etc/hosts", "127.0.0.1 localhost\n"),
    ("etc/resolv.conf", "nameserver 10.0.2.3\n"),
    ("etc/inittab", "::once:/usr/bin/cloud-init\n::ctrlaltdel:/bin/reboot\n::shutdown:/usr/bin/systemctl stop-all\n"),
    ("etc/ssh/sshd_config", "HostKey /etc/ssh/ssh_host_ed25519_key\nSubsystem sftp /usr/lib/openssh/sftp-server\n"),
    ("usr/bin/cloud-init", include_str!("cloud-init.sh")),
    ("usr/bin/systemctl", include_str!("systemctl.sh")),
];

/// Returns whether VMs boot the Debian image, as they do under `cargo xtask e2e rental`.
pub fn is_debian() -> bool {
    std::env::var_os(GUEST_IMAGE_VARIABLE).is_some()
}

/// The timeout for a step that includes booting a VM.
pub fn timeout() -> Duration {
    if is_debian() { DEBIAN_TIMEOUT } else { MINIMAL_TIMEOUT }
}

/// Returns the directory of the guest image. The minimal image is built once and cached.
pub fn guest_image() -> Result<PathBuf> {
    if let Some(dir) = std::env::var_os(GUEST_IMAGE_VARIABLE) {
        return Ok(dir.into());
    }
    let mut hasher = DefaultHasher::new();
    // The cache key covers the code that builds the image, and the programs.
    (include_str!("image.rs"), include_str!("../../../../nodes/microvm-images/src/guest_image/init.sh"))
        .hash(&mut hasher);
    FILES.hash(&mut hasher);
    for path in PROGRAMS {
        let metadata = fs::metadata(path).with_context(|| format!("{path} is missing; run `cargo xtask e2e`"))?;
        metadata.modified()?.hash(&mut hasher);
    }
    let cache_dir = cache_dir()?;
    let parent = cache_dir.join("test-guest-images");
    fs::create_dir_all(&parent)?;
    let lock = File::create(parent.join("lock"))?;
    lock.lock()?;
    let dir = parent.join(format!("{:016x}", hasher.finish()));
    if !dir.exists() {
        let tree = tempfile::tempdir()?;
        write_tree(tree.path())?;
        GuestImage::build_from_tree(&dir, tree.path(), &cache_dir)?;
    }
    Ok(dir)
}

/// Returns the cache directory that the program uses by default, which holds the guest kernel.
pub fn cache_dir() -> Result<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from);
    let user_cache = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
    variable("SOCIALWEB_CACHE").or_else(|| Some(user_cache?.join("socialweb-computer"))).context("HOME is not set")
}

fn write_tree(root: &Path) -> Result<()> {
    for directory in DIRECTORIES.split(' ') {
        fs::create_dir_all(root.join(directory))?;
    }
    let install = |path: &str, content: &[u8]| -> Result<()> {
        let target = root.join(path.trim_start_matches('/'));
        fs::create_dir_all(target.parent().context("a file has a parent")?)?;
        fs::write(&target, content)?;
        Ok(fs::set_permissions(&target, Permissions::from_mode(0o755))?)
    };
    let copy = |path: &str| install(path, &fs::read(path).with_context(|| format!("cannot read {path}"))?);
    let output = |command: &mut Command| program::run(command, b"", WAIT_TIMEOUT)?.ok();

    let programs: Vec<_> =
        OPTIONAL_PROGRAMS.into_iter().filter(|path| Path::new(path).exists()).chain(PROGRAMS).collect();
    let listing = output(Command::new("ldd").args(&programs))?;
    let libraries = listing.split_whitespace().filter(|word| word.starts_with('/') && !word.ends_with(':'));
    let paths: std::collections::BTreeSet<_> = libraries.chain(programs).chain(["/bin/busybox"]).collect();
    paths.into_iter().try_for_each(copy)?;
    for applet in output(Command::new("/bin/busybox").arg("--list"))?.lines().filter(|name| *name != "busybox") {
        symlink("busybox", root.join("bin").join(applet))?;
    }
    symlink("../bin/busybox", root.join("sbin/init"))?;
    symlink("../../bin/busybox", root.join("usr/bin/env"))?;
    symlink("/proc/mounts", root.join("etc/mtab"))?;
    FILES.iter().try_for_each(|(path, content)| install(path, content.as_bytes()))
}
