//! `cargo xtask e2e systemd`: tests Idunn, the deployment daemon, and the installed services in Debian VMs that run
//! systemd.

use crate::clients::create_if_missing;
use crate::step::{cache_directory, cargo, run_step, target_directory};
use crate::test::report::Report;
use crate::{e2e, host};
use anyhow::{Context, Result};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// Packages to install in addition to Debian's essential set.
const PACKAGES: &str = "bubblewrap,curl,dbus,git,nginx,passwd,systemd";

const ROOT_ARCHIVE: &str = "root.cpio";

/// Packs the root file system at `$1`, without caches, documentation and locales.
const PACK_SCRIPT: &str = "set -e
cd \"$1\"
find . -xdev \\( -path './dev/*' -o -path './proc/*' -o -path './sys/*' -o -path './tmp/*' -o -path './var/cache/*' \\
    -o -path './var/lib/apt/lists/*' -o -path './usr/share/doc/*' -o -path './usr/share/man/*' \\
    -o -path './usr/share/locale/*' \\) -prune -o -print > tmp/list
cpio --quiet --create --format=newc < tmp/list > tmp/root.cpio";

/// A test that has its own VM.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Scenario {
    /// Idunn's systemd driver and a deployment
    Idunn,
    /// The gateway and the bidder, from `install` to `uninstall`
    Services,
}

/// Builds the root file system, and runs all scenarios or `only` one.
///
/// `release` is a Debian codename, and defaults to the host's.
pub(crate) fn run(release: Option<&str>, only: Option<Scenario>) -> Result<Report> {
    host::install_debian_vm_packages()?;
    let root_archive = build_root_archive(release)?;
    let mut build = cargo(&["build", "--workspace", "--test", e2e::TARGET]);
    if only != Some(Scenario::Services) {
        build.args(["--bin", "idunn", "--bin", "idunn-keeper", "--bin", "idunn-provision", "--example", "ledger"]);
    }
    if only != Some(Scenario::Idunn) {
        build.args(["--bin", "socialweb-computer"]);
    }
    run_step("building the programs and the tests", &mut build, "Fix the compiler errors.")?;
    let filter = match only {
        None => "systemd::",
        Some(Scenario::Idunn) => "systemd::idunn",
        Some(Scenario::Services) => "systemd::services",
    };
    let mut tests = e2e::suite_tests(filter)?;
    tests.env("E2E_DEBIAN", root_archive).env("E2E_PROGRAMS", target_directory().join("debug"));
    tests.run("the tests on Debian")
}

/// Returns the cached root file system as an initramfs archive. It is rebuilt when the mmdebstrap arguments change.
fn build_root_archive(release: Option<&str>) -> Result<PathBuf> {
    let os_release = fs::read_to_string("/etc/os-release").context("/etc/os-release")?;
    let host_codename = os_release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    let codename =
        release.or(host_codename).context("/etc/os-release has no VERSION_CODENAME: pass `--debian CODENAME`")?;
    // For any other release, mmdebstrap uses its default sources.
    let sources = if Some(codename) == host_codename { test_artifacts::debian_sources()? } else { String::new() };
    let options = [
        "--variant=essential",
        "--format=null",
        "--quiet",
        &format!("--include={PACKAGES}"),
        &format!("--customize-hook={PACK_SCRIPT}"),
        &format!("--customize-hook=download /tmp/{ROOT_ARCHIVE} {ROOT_ARCHIVE}"),
        codename,
        "/dev/null",
    ];
    let arguments: Vec<&str> = options.into_iter().chain(sources.lines()).collect();
    let directory = cache_directory().join("debian").join(codename);
    let (cache_key_file, cache_key) = ("source", arguments.join("\n"));
    if fs::read_to_string(directory.join(cache_key_file)).is_ok_and(|stored_key| stored_key != cache_key) {
        fs::remove_dir_all(&directory).with_context(|| format!("cannot remove {}", directory.display()))?;
    }
    create_if_missing(&directory, |temp_dir| {
        fs::create_dir_all(temp_dir)?;
        run_step(
            &format!("building a Debian {codename} root file system"),
            Command::new("mmdebstrap").args(&arguments).current_dir(temp_dir),
            "See mmdebstrap's output above.",
        )?;
        Ok(fs::write(temp_dir.join(cache_key_file), &cache_key)?)
    })?;
    Ok(directory.join(ROOT_ARCHIVE))
}
