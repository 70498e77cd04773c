//! Installs the Debian packages that the xtask commands need.

use crate::step::run_step;
use anyhow::{Context, Result, bail};
use std::path::Path;
use std::process::Command;
use test_artifacts::Target;

/// A Debian package. It counts as installed if any of `files` exists.
struct Package {
    name: &'static str,
    files: &'static [&'static str],
}

const QEMU_X86: Package = Package { name: Target::AMD64.qemu_package, files: &["/usr/bin/qemu-system-x86_64"] };
const QEMU_ARM: Package = Package { name: Target::ARM64.qemu_package, files: &["/usr/bin/qemu-system-aarch64"] };
const NATIVE_QEMU: Package = if cfg!(target_arch = "aarch64") { QEMU_ARM } else { QEMU_X86 };

const WINDOWS_PACKAGES: [Package; 3] = [
    Package { name: "gcc-mingw-w64-x86-64-win32", files: &["/usr/bin/x86_64-w64-mingw32-gcc"] },
    Package { name: "wine", files: &["/usr/bin/wine"] },
    Package { name: "wine64", files: &["/usr/lib/wine/wine64"] },
];
const AMD64_TOOLCHAIN: [Package; 2] = [
    Package { name: "gcc-x86-64-linux-gnu", files: &["/usr/bin/x86_64-linux-gnu-gcc"] },
    Package { name: "libc6-dev-amd64-cross", files: &["/usr/x86_64-linux-gnu/lib/libc.a"] },
];
const ARM64_TOOLCHAIN: [Package; 2] = [
    Package { name: "gcc-aarch64-linux-gnu", files: &["/usr/bin/aarch64-linux-gnu-gcc"] },
    Package { name: "libc6-dev-arm64-cross", files: &["/usr/aarch64-linux-gnu/lib/libc.a"] },
];

const PACKAGES: &[Package] = &[
    NATIVE_QEMU,
    Package { name: "e2fsprogs", files: &["/usr/sbin/mke2fs", "/sbin/mke2fs"] },
    Package { name: "etcd-server", files: &["/usr/bin/etcd"] },
    Package { name: "postgresql", files: &["/usr/bin/pg_ctlcluster"] },
    Package { name: "pgbouncer", files: &["/usr/sbin/pgbouncer"] },
    Package { name: "make", files: &["/usr/bin/make"] },
    Package { name: "g++", files: &["/usr/bin/g++"] },
    Package { name: "python3-pip", files: &["/usr/bin/pip3", "/usr/local/bin/pip3"] },
    Package { name: "bubblewrap", files: &["/usr/bin/bwrap"] },
    Package { name: "curl", files: &["/usr/bin/curl"] },
    Package { name: "gpg", files: &["/usr/bin/gpg"] },
    Package { name: "gpg-agent", files: &["/usr/bin/gpg-agent"] },
    Package { name: "gpgv", files: &["/usr/bin/gpgv"] },
    Package { name: "xz-utils", files: &["/usr/bin/xz"] },
    Package { name: "git", files: &["/usr/bin/git", "/usr/local/bin/git"] },
    Package { name: "openssh-client", files: &["/usr/bin/ssh-keygen"] },
    Package { name: "openssh-server", files: &["/usr/sbin/sshd"] },
    Package { name: "shellcheck", files: &["/usr/bin/shellcheck", "/usr/local/bin/shellcheck"] },
    Package { name: "jq", files: &["/usr/bin/jq"] },
    Package { name: "git-lfs", files: &["/usr/bin/git-lfs", "/usr/local/bin/git-lfs"] },
    Package { name: "nodejs", files: &["/usr/bin/node", "/usr/local/bin/node"] },
    Package { name: "chromium", files: &["/usr/bin/chromium"] },
    Package { name: "libnss3-tools", files: &["/usr/bin/certutil"] },
    Package { name: "python3-asyncssh", files: &["/usr/lib/python3/dist-packages/asyncssh/__init__.py"] },
    Package { name: "busybox-static", files: &["/bin/busybox", "/usr/bin/busybox"] },
    Package { name: "docker-registry", files: &["/usr/bin/docker-registry"] },
    Package { name: "skopeo", files: &["/usr/bin/skopeo"] },
    Package { name: "apache2-utils", files: &["/usr/bin/htpasswd"] },
    Package { name: "openssl", files: &["/usr/bin/openssl"] },
    Package { name: "zstd", files: &["/usr/bin/zstd"] },
    Package { name: "erofs-utils", files: &["/usr/bin/fsck.erofs"] },
    Package { name: "dbus", files: &["/usr/bin/dbus-daemon"] },
    Package { name: "systemd", files: &["/lib/systemd/systemd"] },
    Package { name: "nginx", files: &["/usr/sbin/nginx"] },
    Package { name: "libnginx-mod-stream", files: &["/usr/lib/nginx/modules/ngx_stream_module.so"] },
    Package { name: "pebble", files: &["/usr/bin/pebble"] },
    Package { name: "bind9", files: &["/usr/sbin/named"] },
    Package { name: "bind9-dnsutils", files: &["/usr/bin/nsupdate"] },
    Package { name: "unbound", files: &["/usr/sbin/unbound"] },
    Package { name: "caddy", files: &["/usr/bin/caddy"] },
    Package { name: "gunicorn", files: &["/usr/bin/gunicorn"] },
    Package { name: "python3-django", files: &["/usr/lib/python3/dist-packages/django/__init__.py"] },
    Package { name: "python3-msgpack", files: &["/usr/lib/python3/dist-packages/msgpack/__init__.py"] },
    Package { name: "python3-cryptography", files: &["/usr/lib/python3/dist-packages/cryptography/__init__.py"] },
    Package { name: "npm", files: &["/usr/bin/npm", "/usr/local/bin/npm"] },
    Package { name: "podman", files: &["/usr/bin/podman"] },
    Package { name: "runc", files: &["/usr/sbin/runc", "/usr/bin/runc"] },
    Package { name: "catatonit", files: &["/usr/bin/catatonit"] },
    Package { name: "xfsprogs", files: &["/usr/sbin/xfs_io"] },
    Package { name: "nftables", files: &["/usr/sbin/nft"] },
    Package { name: "iproute2", files: &["/usr/bin/ip", "/bin/ip"] },
    Package {
        name: "libfaketime",
        files: &["/usr/lib/x86_64-linux-gnu/faketime", "/usr/lib/aarch64-linux-gnu/faketime"],
    },
    Package { name: "mmdebstrap", files: &["/usr/bin/mmdebstrap"] },
    Package { name: "cpio", files: &["/usr/bin/cpio", "/bin/cpio"] },
    Package { name: "uidmap", files: &["/usr/bin/newuidmap"] },
];

/// The runtimes and frameworks that only Idunn's long tests deploy.
const FRAMEWORK_PACKAGES: [Package; 9] = [
    Package { name: "golang-go", files: &["/usr/bin/go", "/usr/local/go/bin/go"] },
    Package { name: "node-express", files: &["/usr/share/nodejs/express"] },
    Package { name: "php-cli", files: &["/usr/bin/php"] },
    Package { name: "puma", files: &["/usr/bin/puma"] },
    Package { name: "python3-fastapi", files: &["/usr/lib/python3/dist-packages/fastapi"] },
    Package { name: "python3-flask-migrate", files: &["/usr/lib/python3/dist-packages/flask_migrate"] },
    Package { name: "python3-uvicorn", files: &["/usr/lib/python3/dist-packages/uvicorn"] },
    Package { name: "ruby-bundler", files: &["/usr/bin/bundle"] },
    Package { name: "ruby-sinatra", files: &["/var/lib/dpkg/info/ruby-sinatra.list"] },
];

/// The packages that the cluster demo needs.
const CLUSTER_DEMO_PACKAGES: [&str; 5] = [NATIVE_QEMU.name, "e2fsprogs", "python3-pip", "busybox-static", "xz-utils"];

/// The packages that build jemalloc, which is part of every build of the whole workspace.
const BUILD_PACKAGES: [&str; 1] = ["make"];

/// The packages for the demo of Idunn, the deployment daemon.
const IDUNN_DEMO_PACKAGES: [&str; 3] = ["bubblewrap", "git", "nginx"];

/// The packages that build a Debian root file system. `uidmap` is needed only without root.
const DEBIAN_VM_PACKAGES: [&str; 3] = ["mmdebstrap", "cpio", "uidmap"];

/// The packages that enable a service, with its systemd unit. The tests start their own servers.
const SERVICES: [(&str, &str); 9] = [
    ("bind9", "named"),
    ("caddy", "caddy"),
    ("docker-registry", "docker-registry"),
    ("etcd-server", "etcd"),
    ("nginx", "nginx"),
    ("openssh-server", "ssh"),
    ("pgbouncer", "pgbouncer"),
    ("postgresql", "postgresql"),
    ("unbound", "unbound"),
];

/// The program that Debian's packages ask before they start a service.
const SERVICE_POLICY: &str = "/usr/sbin/policy-rc.d";

/// Runs a command while the policy `$0` forbids every start, and removes the policy even after a signal. A policy that
/// the host already has stays in force.
const WITH_POLICY_SCRIPT: &str = r#"set -e
if [ ! -e "$0" ] && [ ! -L "$0" ]; then
    trap 'rm -f "$0"' EXIT
    trap 'exit 1' HUP INT TERM
    printf '#!/bin/sh\nexit 101\n' > "$0"
    chmod 755 "$0"
fi
"$@"
"#;

/// Installs the packages that the tests need. Without root or apt, the error lists the missing ones.
pub(crate) fn install_test_packages() -> Result<()> {
    // Only the Debian VM needs `cpio`, and root does not need `uidmap`.
    install_missing(|package| package.name != "cpio" && (package.name != "uidmap" || !is_root()))
}

/// Installs the further packages that the long tests need.
pub(crate) fn install_long_test_packages() -> Result<()> {
    install(&FRAMEWORK_PACKAGES)
}

/// Installs only the packages that the cluster demo and `cargo xtask artifacts` need.
pub(crate) fn install_cluster_demo_packages() -> Result<()> {
    install_missing(|package| CLUSTER_DEMO_PACKAGES.contains(&package.name) || BUILD_PACKAGES.contains(&package.name))
}

/// Installs only the packages that compile the workspace and download the tools of `cargo xtask check`.
pub(crate) fn install_build_packages() -> Result<()> {
    install_missing(|package| {
        BUILD_PACKAGES.contains(&package.name) || ["curl", "python3-pip", "zstd"].contains(&package.name)
    })
}

/// Installs only the packages that the Idunn demo needs.
pub(crate) fn install_idunn_demo_packages() -> Result<()> {
    install_missing(|package| IDUNN_DEMO_PACKAGES.contains(&package.name) || BUILD_PACKAGES.contains(&package.name))
}

/// Installs only the packages that build and boot a Debian VM.
pub(crate) fn install_debian_vm_packages() -> Result<()> {
    install_missing(|package| match package.name {
        "uidmap" => !is_root(),
        name => name == NATIVE_QEMU.name || DEBIAN_VM_PACKAGES.contains(&name) || BUILD_PACKAGES.contains(&name),
    })
}

/// Installs the C toolchain that builds for `target` on a host of the other architecture.
pub(crate) fn install_cross_packages(target: Target) -> Result<()> {
    install(if target == Target::ARM64 { &ARM64_TOOLCHAIN } else { &AMD64_TOOLCHAIN })
}

/// Installs the font that the console prefers, so that its screenshots look the same from every host.
pub(crate) fn install_console_font() -> Result<()> {
    install([&Package { name: "fonts-inter", files: &["/usr/share/fonts/opentype/inter"] }])
}

/// Installs the C toolchain for Windows, and Wine.
pub(crate) fn install_windows_packages() -> Result<()> {
    install(&WINDOWS_PACKAGES)
}

/// Installs QEMU for the guests of `target`.
pub(crate) fn install_qemu(target: Target) -> Result<()> {
    install([if target == Target::ARM64 { &QEMU_ARM } else { &QEMU_X86 }])
}

fn install_missing(is_needed: fn(&Package) -> bool) -> Result<()> {
    install(PACKAGES.iter().filter(|package| is_needed(package)))
}

fn install<'a>(packages: impl IntoIterator<Item = &'a Package>) -> Result<()> {
    let missing: Vec<&str> = packages
        .into_iter()
        .filter(|package| !package.files.iter().any(|path| Path::new(path).exists()))
        .map(|package| package.name)
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    let command = format!("apt-get install -y --no-install-recommends {}", missing.join(" "));
    if !is_root() || !Path::new("/usr/bin/apt-get").exists() {
        bail!("these Debian packages are missing: {}.\nInstall them as root with `{command}`", missing.join(", "));
    }
    eprintln!("==> installing {}", missing.join(", "));
    run_apt_get(&["update", "-q"])?;
    let mut arguments = vec!["install", "-y", "-q", "--no-install-recommends"];
    arguments.extend(&missing);
    run_apt_get(&arguments)?;
    disable_services(&missing)
}

/// Keeps the services of newly installed packages from starting at the next boot.
fn disable_services(packages: &[&str]) -> Result<()> {
    let units: Vec<&str> =
        SERVICES.into_iter().filter(|(package, _)| packages.contains(package)).map(|(_, unit)| unit).collect();
    if units.is_empty() || !Path::new("/run/systemd/system").exists() {
        return Ok(());
    }
    let mut systemctl = Command::new("systemctl");
    run_step("disabling the new services", systemctl.arg("disable").args(units), "Disable them by hand, and try again.")
}

/// Returns a command for `program` during which packages start no service.
fn with_service_policy(policy: &Path, program: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", WITH_POLICY_SCRIPT]).arg(policy).arg(program);
    command
}

fn run_apt_get(arguments: &[&str]) -> Result<()> {
    let output = with_service_policy(Path::new(SERVICE_POLICY), "apt-get")
        .args(arguments)
        .env("DEBIAN_FRONTEND", "noninteractive")
        .output()
        .context("apt-get cannot be started")?;
    if !output.status.success() {
        bail!("apt-get {} failed:\n{}", arguments.join(" "), String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

pub(crate) fn is_root() -> bool {
    use std::os::unix::fs::MetadataExt;
    std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_service_policy_lasts_as_long_as_the_command() {
        let directory = tempfile::tempdir().unwrap();
        let policy = directory.path().join("policy-rc.d");
        let run = |script: &str| with_service_policy(&policy, "sh").args(["-c", script]).arg(&policy).status().unwrap();
        assert_eq!(run("\"$0\" nginx start").code(), Some(101));
        assert!(!policy.exists());
        assert_eq!(run("kill $PPID").code(), Some(1));
        assert!(!policy.exists());

        std::fs::write(&policy, "the host's").unwrap();
        assert!(run("true").success());
        assert_eq!(std::fs::read_to_string(&policy).unwrap(), "the host's");
    }
}
