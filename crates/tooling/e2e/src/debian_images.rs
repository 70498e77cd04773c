//! Container images that are built from Debian packages.

use crate::{Registry, debian_sources, program};
use anyhow::{Context, Result};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const BUILD_TIMEOUT: Duration = Duration::from_secs(1200);

/// Completes the unpacked Docker packages in `$1`, and removes the large files that a build does not need.
///
/// A wrapper starts containerd before dockerd, as Debian's units do. If dockerd starts it, dockerd waits for only 15 s,
/// which is too short for an emulated node on a busy host.
const DOCKER_SETUP: &str = r#"set -e; cd "$1"
rm -rf usr/bin/ctr usr/bin/dnet usr/bin/containerd-shim usr/bin/containerd-shim-runc-v1 usr/sbin/ovrouter \
    usr/bin/perl* usr/lib/*/*perl* usr/share/perl* usr/share/doc usr/share/locale usr/share/man
ln -s iptables-nft usr/sbin/iptables
ln -s ip6tables-nft usr/sbin/ip6tables
mkdir -p bin
busybox=$(ls bin/busybox usr/bin/busybox 2>/dev/null | head -n 1)
for name in $("$busybox" --list); do [ -e "bin/$name" ] || [ -L "bin/$name" ] || ln -s "/$busybox" "bin/$name"; done
echo root:x:0:0::/root:/bin/sh > etc/passwd
printf 'root:x:0:\ndocker:x:999:\n' > etc/group
mkdir -p root run tmp usr/local/bin
cat > usr/local/bin/dockerd <<'END'
#!/bin/sh
containerd &
until [ -S /run/containerd/containerd.sock ]; do sleep 1; done
exec /usr/sbin/dockerd "$@"
END
chmod +x usr/local/bin/dockerd
[ -e var/run ] || ln -s ../run var/run
"#;

/// Adds kopf from PyPI to the unpacked Python in `$1`. An emulated node would take minutes to compile the modules.
const KOPF_SETUP: &str = r#"set -e; cd "$1"
rm -rf usr/share/doc usr/share/locale usr/share/man
mkdir -p tmp
version=$(basename usr/lib/python3.* | sed s/python//)
python3 -m pip install --quiet --no-compile --only-binary=:all: --python-version "$version" --target opt/kopf 'kopf>=1.45'
PATH=/usr/sbin:/sbin:$PATH chroot . /usr/bin/python3 -m compileall -q --invalidation-mode unchecked-hash \
    /opt/kopf "/usr/lib/python$version"
"#;

/// Completes the unpacked packages in `$1`, and compiles the Python modules.
const PYTHON_STACK_SETUP: &str = r#"set -e; cd "$1"
rm -rf usr/bin/perl* usr/lib/*/*perl* usr/share/perl* usr/share/doc usr/share/locale usr/share/man
mkdir -p bin run tmp
chmod 1777 tmp
busybox=$(ls bin/busybox usr/bin/busybox 2>/dev/null | head -n 1)
for name in $("$busybox" --list); do [ -e "bin/$name" ] || [ -L "bin/$name" ] || ln -s "/$busybox" "bin/$name"; done
printf 'root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n' > etc/passwd
printf 'root:x:0:\nnogroup:x:65534:\n' > etc/group
PATH=/usr/sbin:/sbin:$PATH chroot . /usr/bin/python3 -m compileall -q --invalidation-mode unchecked-hash usr/lib/python3*
"#;

const NFS_HOST_PACKAGES: &str = "linux-image-cloud-amd64,nfs-kernel-server,coreutils,dash,e2fsprogs,hostname,iproute2,kmod,mount,netbase,util-linux";
/// Completes the unpacked packages in `$1`.
const NFS_HOST_SETUP: &str = r#"set -e; cd "$1"
version=$(ls boot | sed -n 's/^vmlinuz-//p')
mv "boot/vmlinuz-$version" vmlinuz
PATH=/usr/sbin:/sbin:$PATH chroot . depmod "$version"
rm -rf boot usr/share/doc usr/share/locale usr/share/man usr/lib/python3* usr/share/perl*
mkdir -p dev etc proc root run sys tmp var/lib/nfs
echo root:x:0:0::/root:/bin/sh > etc/passwd
echo 127.0.0.1 localhost > etc/hosts
"#;

/// Copies the layer `$1` to `$2` without the large files that no test reads. `mmtarfilter` is part of mmdebstrap.
const TRIM_SCRIPT: &str = r#"mmtarfilter <"$1" >"$2" \
    --path-exclude='/usr/share/doc/*' --path-exclude='/usr/share/man/*' --path-exclude='/usr/share/locale/*' \
    --path-exclude='/usr/share/i18n/*' --path-exclude='/usr/lib/*/libLLVM*' --path-exclude='/usr/lib/*/libz3*' \
    --path-exclude='/usr/lib/postgresql/*/llvmjit*' --path-exclude='/usr/lib/postgresql/*/bitcode/*'
"#;

/// A single-layer image with a minimal Debian system and additional packages.
#[derive(Clone, Copy, Debug)]
pub struct DebianImage {
    name: &'static str,
    packages: &'static str,
    user: &'static str,
    /// The directories that the image declares with `VOLUME`.
    volumes: &'static [&'static str],
    /// If set, the packages are only unpacked, which is several times faster, and this script replaces their own.
    setup_script: Option<&'static str>,
    is_trimmed: bool,
}

impl DebianImage {
    /// A PostgreSQL server: about 450 MiB.
    pub const POSTGRES: Self = Self::new("postgres:1", "postgresql", "postgres");
    /// The nginx web server.
    pub const NGINX: Self = Self::new("nginx:1", "nginx", "root");
    /// A web server and the PostgreSQL client.
    pub const WEB: Self = Self::new("web:1", "busybox,postgresql-client", "www-data");
    /// The Docker daemon and client, with busybox. Like `docker:dind`, it declares the daemon's directory as a volume.
    pub const DOCKER: Self = Self {
        volumes: &["/var/lib/docker"],
        setup_script: Some(DOCKER_SETUP),
        ..Self::new("docker:1", "docker.io,busybox-static", "root")
    };
    /// iptables, ipset, iproute2 and kmod, with busybox.
    pub const NETWORK_TOOLS: Self = Self {
        setup_script: Some(r#"cd "$1"; rm -rf usr/share/doc usr/share/locale usr/share/man; mkdir -p run"#),
        ..Self::new("network-tools:1", "iptables,ipset,iproute2,kmod,busybox-static", "0")
    };

    /// iperf3, fio and nginx, with busybox.
    pub const LOAD_TOOLS: Self = Self {
        setup_script: Some(
            r#"set -e; cd "$1"; rm -rf usr/share/doc usr/share/locale usr/share/man; mkdir -p run tmp
            echo nobody:x:65534:65534::/:/bin/false > etc/passwd; echo nogroup:x:65534: > etc/group"#,
        ),
        ..Self::new("load-tools:1", "iperf3,fio,nginx,busybox-static", "0")
    };

    /// Python, with the operator framework kopf in `/opt/kopf`.
    pub const KOPF: Self = Self { setup_script: Some(KOPF_SETUP), ..Self::new("kopf:1", "python3,netbase", "0") };

    /// nginx, Redis, and Python with clients of PostgreSQL and Redis, with busybox.
    pub const PYTHON_STACK: Self = Self {
        setup_script: Some(PYTHON_STACK_SETUP),
        ..Self::new("python-stack:1", "nginx,redis-server,python3-psycopg2,python3-redis,busybox-static", "0")
    };

    /// The root file system of a VM with an NFS server and client. Its kernel is `/vmlinuz`.
    pub const NFS_HOST: Self =
        Self { setup_script: Some(NFS_HOST_SETUP), ..Self::new("nfs-host:1", NFS_HOST_PACKAGES, "0") };

    const fn new(name: &'static str, packages: &'static str, user: &'static str) -> Self {
        Self { name, packages, user, volumes: &[], setup_script: None, is_trimmed: false }
    }

    /// Returns the image without documentation, translations and the JIT compiler of PostgreSQL.
    pub const fn trimmed(self) -> Self {
        Self { is_trimmed: true, ..self }
    }

    /// The directory in which the tests cache the layers.
    pub fn cache_dir() -> Result<PathBuf> {
        crate::rental::cache_dir()
    }

    /// Pushes the image and returns its full name. Its layer is built once and kept in `cache_dir`.
    pub fn push(self, registry: &Registry, cache_dir: &Path) -> Result<String> {
        let volumes: Value = self.volumes.iter().map(|path| (*path, json!({}))).collect();
        let environment = ["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"];
        let config = json!({"User": self.user, "Env": environment, "StopSignal": "SIGINT", "Volumes": volumes});
        registry.push(self.name, &[&self.build_layer(cache_dir)?], &config)
    }

    /// Builds the layer unless it is in `cache_dir`, and returns its path.
    pub fn build_layer(self, cache_dir: &Path) -> Result<PathBuf> {
        let directory = cache_dir.join("debian-layers");
        fs::create_dir_all(&directory)?;
        // A changed script must not reuse the cached layer.
        let hash = |script| BuildHasherDefault::<DefaultHasher>::default().hash_one(script);
        let version = self.setup_script.map(|script| format!("-{:x}", hash(script))).unwrap_or_default();
        let layer = directory.join(format!("{}{version}.tar", self.packages));
        let lock = File::create(layer.with_extension("lock"))?;
        lock.lock()?;
        if !layer.exists() {
            let os_release = fs::read_to_string("/etc/os-release")?;
            let codename = os_release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
            let temp_path = layer.with_extension("partial");
            let mut command = Command::new("mmdebstrap");
            match self.setup_script {
                Some(script) => command.args(["--variant=extract", "--extract-hook", script]),
                None => command.arg("--variant=minbase"),
            };
            command.args(["--format=tar", "--quiet", "--include", self.packages]);
            command.arg(codename.context("/etc/os-release has no VERSION_CODENAME")?).arg(&temp_path);
            program::run(command.args(debian_sources()?.lines()), b"", BUILD_TIMEOUT)?.ok()?;
            fs::rename(temp_path, &layer)?;
        }
        if !self.is_trimmed {
            return Ok(layer);
        }
        let trimmed_layer = layer.with_extension(format!("{:x}.tar", hash(TRIM_SCRIPT)));
        if !trimmed_layer.exists() {
            let temp_path = layer.with_extension("partial");
            let mut command = Command::new("sh");
            command.args(["-c", TRIM_SCRIPT, "sh"]).arg(&layer).arg(&temp_path);
            program::run(&mut command, b"", BUILD_TIMEOUT)?.ok()?;
            fs::rename(temp_path, &trimmed_layer)?;
        }
        Ok(trimmed_layer)
    }
}
