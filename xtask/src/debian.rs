//! `cargo xtask e2e systemd`: Idunn on a Debian that systemd runs, in a machine of its own.

use crate::clients::once;
use crate::host;
use crate::step::{cache_directory, cargo, step, target_directory};
use anyhow::{Context, Result};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// What the machine has beside Debian's essential packages.
const PACKAGES: &str = "bubblewrap,curl,dbus,git,nginx,passwd,systemd";

const ROOT: &str = "root.cpio";

/// Packs the root, which is `$1`, without what nobody reads in the machine.
const PACK: &str = "set -e
cd \"$1\"
find . -xdev \\( -path './dev/*' -o -path './proc/*' -o -path './sys/*' -o -path './tmp/*' -o -path './var/cache/*' \\
    -o -path './var/lib/apt/lists/*' -o -path './usr/share/doc/*' -o -path './usr/share/man/*' \\
    -o -path './usr/share/locale/*' \\) -prune -o -print > tmp/list
cpio --quiet --create --format=newc < tmp/list > tmp/root.cpio";

/// Makes what is not there yet, boots it and has it tested from inside.
///
/// `release` is a codename, or this host's own.
pub(crate) fn run(release: Option<&str>) -> Result<()> {
    host::packages_for_debian()?;
    let root = root(release)?;
    // Fewer packages than for all tests, for a clone that may be fresh.
    let packages = ["--package", "idunn", "--package", "idunn-runtime", "--package", "e2e", "--test", "e2e"];
    step(
        "building Idunn and its test",
        cargo(&["build", "--bins", "--example", "ledger"]).args(packages),
        "Mend what the compiler reports.",
    )?;
    step(
        "Idunn on Debian",
        cargo(&["test", "--quiet"])
            .args(packages)
            .args(["--", "--nocapture", "systemd::"])
            .env("E2E_DEBIAN", root)
            .env("E2E_PROGRAMS", target_directory().join("debug"))
            .env("E2E_CACHE", cache_directory())
            .env("RUST_LIB_BACKTRACE", "0"),
        "What the machine said last is above.",
    )
}

/// Debian's root in the user's cache, as the archive that a kernel unpacks. It is made anew when it would be made from
/// something else.
fn root(release: Option<&str>) -> Result<PathBuf> {
    let own = fs::read_to_string("/etc/os-release").context("/etc/os-release")?;
    let own = own.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    let name = release.or(own).context("/etc/os-release has no VERSION_CODENAME: say `--debian CODENAME`")?;
    // Of another release, mmdebstrap knows the sources itself.
    let sources = if Some(name) == own { e2e::debian_sources()? } else { String::new() };
    let made = [
        "--variant=essential",
        "--format=null",
        "--quiet",
        &format!("--include={PACKAGES}"),
        &format!("--customize-hook={PACK}"),
        &format!("--customize-hook=download /tmp/{ROOT} {ROOT}"),
        name,
        "/dev/null",
    ];
    let arguments: Vec<&str> = made.into_iter().chain(sources.lines()).collect();
    let directory = cache_directory().join("debian").join(name);
    let (source, wanted) = ("source", arguments.join("\n"));
    if fs::read_to_string(directory.join(source)).is_ok_and(|found| found != wanted) {
        fs::remove_dir_all(&directory).with_context(|| format!("cannot remove {}", directory.display()))?;
    }
    once(&directory, |partial| {
        fs::create_dir_all(partial)?;
        step(
            &format!("making a Debian ({name}) from its packages"),
            Command::new("mmdebstrap").args(&arguments).current_dir(partial),
            "It says above what it lacks.",
        )?;
        Ok(fs::write(partial.join(source), &wanted)?)
    })?;
    Ok(directory.join(ROOT))
}
