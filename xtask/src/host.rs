//! What the commands need of this machine, and how it gets there.

use anyhow::{Context, Result, bail};
use std::path::Path;
use std::process::Command;

/// A Debian package, and a file that is there when it is installed.
struct Package {
    name: &'static str,
    proof: &'static [&'static str],
}

const PACKAGES: &[Package] = &[
    Package { name: "qemu-system-x86", proof: &["/usr/bin/qemu-system-x86_64"] },
    Package { name: "e2fsprogs", proof: &["/usr/sbin/mke2fs", "/sbin/mke2fs"] },
    Package { name: "make", proof: &["/usr/bin/make"] },
    Package { name: "python3-pip", proof: &["/usr/bin/pip3", "/usr/local/bin/pip3"] },
    Package { name: "bubblewrap", proof: &["/usr/bin/bwrap"] },
    Package { name: "curl", proof: &["/usr/bin/curl"] },
    Package { name: "gpg", proof: &["/usr/bin/gpg"] },
    Package { name: "gpg-agent", proof: &["/usr/bin/gpg-agent"] },
    Package { name: "gpgv", proof: &["/usr/bin/gpgv"] },
    Package { name: "xz-utils", proof: &["/usr/bin/xz"] },
    Package { name: "git", proof: &["/usr/bin/git", "/usr/local/bin/git"] },
    Package { name: "openssh-client", proof: &["/usr/bin/ssh-keygen"] },
    Package { name: "git-lfs", proof: &["/usr/bin/git-lfs", "/usr/local/bin/git-lfs"] },
    Package { name: "nodejs", proof: &["/usr/bin/node", "/usr/local/bin/node"] },
    Package { name: "python3-asyncssh", proof: &["/usr/lib/python3/dist-packages/asyncssh/__init__.py"] },
    Package { name: "busybox-static", proof: &["/bin/busybox", "/usr/bin/busybox"] },
    Package { name: "docker-registry", proof: &["/usr/bin/docker-registry"] },
    Package { name: "skopeo", proof: &["/usr/bin/skopeo"] },
    Package { name: "apache2-utils", proof: &["/usr/bin/htpasswd"] },
    Package { name: "openssl", proof: &["/usr/bin/openssl"] },
    Package { name: "zstd", proof: &["/usr/bin/zstd"] },
    Package { name: "erofs-utils", proof: &["/usr/bin/fsck.erofs"] },
    Package { name: "dbus", proof: &["/usr/bin/dbus-daemon"] },
    Package { name: "systemd", proof: &["/lib/systemd/systemd"] },
    Package { name: "nginx", proof: &["/usr/sbin/nginx"] },
    Package { name: "libnginx-mod-stream", proof: &["/usr/lib/nginx/modules/ngx_stream_module.so"] },
    Package { name: "nftables", proof: &["/usr/sbin/nft"] },
    Package { name: "iproute2", proof: &["/usr/bin/ip", "/bin/ip"] },
    Package { name: "mmdebstrap", proof: &["/usr/bin/mmdebstrap"] },
    Package { name: "cpio", proof: &["/usr/bin/cpio", "/bin/cpio"] },
    Package { name: "uidmap", proof: &["/usr/bin/newuidmap"] },
];

/// The packages that the cluster demo needs.
const CLUSTERS: [&str; 6] = ["qemu-system-x86", "e2fsprogs", "make", "python3-pip", "busybox-static", "xz-utils"];

/// Those that the story of Idunn needs.
const IDUNN: [&str; 3] = ["bubblewrap", "git", "nginx"];

/// Those that make a Debian; the last takes the place of root.
const DEBIAN: [&str; 3] = ["mmdebstrap", "cpio", "uidmap"];

/// Installs the packages that are missing, when this is root on Debian; else says which they are.
///
/// # Errors
/// When packages are missing and cannot be installed.
pub(crate) fn packages() -> Result<()> {
    install(|package| package.name != "cpio" && (package.name != "uidmap" || !is_root()))
}

/// Installs only the packages that the cluster demo needs. Some of the others start services.
///
/// # Errors
/// As [`packages`].
pub(crate) fn packages_for_clusters() -> Result<()> {
    install(|package| CLUSTERS.contains(&package.name))
}

/// The same, of what the story of Idunn needs.
///
/// # Errors
/// As [`packages`].
pub(crate) fn packages_for_idunn() -> Result<()> {
    install(|package| IDUNN.contains(&package.name))
}

/// The same, of what makes a Debian and boots it.
///
/// # Errors
/// As [`packages`].
pub(crate) fn packages_for_debian() -> Result<()> {
    install(|package| match package.name {
        "uidmap" => !is_root(),
        name => name == "qemu-system-x86" || DEBIAN.contains(&name),
    })
}

fn install(wanted: fn(&Package) -> bool) -> Result<()> {
    let missing: Vec<&str> = PACKAGES
        .iter()
        .filter(|package| wanted(package))
        .filter(|package| !package.proof.iter().any(|path| Path::new(path).exists()))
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
    apt(&["update", "-q"])?;
    let mut arguments = vec!["install", "-y", "-q", "--no-install-recommends"];
    arguments.extend(missing);
    apt(&arguments)
}

fn apt(arguments: &[&str]) -> Result<()> {
    let output = Command::new("apt-get")
        .args(arguments)
        .env("DEBIAN_FRONTEND", "noninteractive")
        .output()
        .context("apt-get cannot be started")?;
    if !output.status.success() {
        bail!("apt-get {} failed:\n{}", arguments.join(" "), String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

fn is_root() -> bool {
    use std::os::unix::fs::MetadataExt;
    std::fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0)
}
