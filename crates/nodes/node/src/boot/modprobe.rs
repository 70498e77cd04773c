//! The node image's `/sbin/modprobe`, which the kernel runs when it needs a module. It is a link to the agent.
//!
//! The modules and their index, in the text formats of depmod, are on the host's read-only *module drive*. A module
//! therefore uses no memory until it is loaded.

use runtime::{BoxError, IoContext};
use rustix::fs::{Advice, CWD, FileType, Mode};
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount};
use std::collections::HashSet;
use std::ffi::CString;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The file name under which the agent acts as modprobe.
pub(crate) const PROGRAM_NAME: &str = "modprobe";

/// The devices that udev opens to all users. The others are for root.
const PUBLIC_DEVICES: [&str; 2] = ["fuse", "net/tun"];

const LOOP_MAJOR: u32 = 7;
/// The number of devices that the loop driver creates when it is loaded.
const LOOP_DEVICE_COUNT: u32 = 8;

/// Parameters that stop a driver from creating a network interface when it is loaded, as systemd's defaults do.
const DEFAULT_PARAMETERS: [(&str, &str); 3] =
    [("bonding", "max_bonds=0"), ("dummy", "numdummies=0"), ("ifb", "numifbs=0")];

/// Modules that the kernel never requests, and that systemd or the setup of Kubernetes loads on other nodes. The
/// balloon's driver returns free memory to the host.
const PRELOADED_MODULES: [&str; 4] = ["ip_tables", "ip6_tables", "br_netfilter", "virtio_balloon"];

fn modules_dir() -> PathBuf {
    Path::new("/lib/modules").join(&*rustix::system::uname().release().to_string_lossy())
}

/// Mounts the module drive, makes `agent` the kernel's modprobe, and creates the devices that load their driver when
/// they are opened.
pub(super) fn install(drive: &Path, agent: &Path) -> io::Result<()> {
    let dir = modules_dir();
    fs::create_dir_all(&dir)?;
    mount(drive, &dir, "ext4", MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV, c"")?;
    let program = Path::new("/sbin").join(PROGRAM_NAME);
    fs::create_dir_all("/sbin")?;
    symlink(agent, &program)?;
    fs::write("/proc/sys/kernel/modprobe", program.as_os_str().as_encoded_bytes())?;
    for (name, kind, major, minor) in fs::read_to_string(dir.join("modules.devname"))?.lines().filter_map(parse_device)
    {
        create_device(name, kind, major, minor)?;
    }
    // A privileged container gets a copy of `/dev`, and would miss the devices that the driver adds later.
    (0..LOOP_DEVICE_COUNT)
        .try_for_each(|minor| create_device(&format!("loop{minor}"), FileType::BlockDevice, LOOP_MAJOR, minor))
}

/// Loads the [`PRELOADED_MODULES`]. The node may lack the module drive, or the kernel one of them.
pub(crate) fn preload() {
    let dir = modules_dir();
    let Ok(index) = Index::read(&dir) else { return };
    for name in PRELOADED_MODULES {
        if let Err(error) = load(&index, &dir, name, "") {
            tracing::debug!(error = runtime::error_chain(&*error), "cannot preload a kernel module");
        }
    }
}

/// Loads a module from the module drive.
pub(crate) fn load_module(name: &str) -> Result<(), BoxError> {
    if Path::new("/sys/module").join(name).exists() {
        return Ok(());
    }
    let dir = modules_dir();
    load(&Index::read(&dir)?, &dir, name, "")
}

/// Parses a line such as `tun net/tun c10:200`.
fn parse_device(line: &str) -> Option<(&str, FileType, u32, u32)> {
    let mut words = line.split(' ').skip(1);
    let (name, (kind, numbers)) = (words.next()?, words.next()?.split_at_checked(1)?);
    let (major, minor) = numbers.split_once(':')?;
    let kind = if kind == "b" { FileType::BlockDevice } else { FileType::CharacterDevice };
    Some((name, kind, major.parse().ok()?, minor.parse().ok()?))
}

fn create_device(name: &str, kind: FileType, major: u32, minor: u32) -> io::Result<()> {
    let path = Path::new("/dev").join(name);
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    match rustix::fs::mknodat(CWD, &path, kind, Mode::empty(), rustix::fs::makedev(major, minor)) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    fs::set_permissions(path, Permissions::from_mode(if PUBLIC_DEVICES.contains(&name) { 0o666 } else { 0o600 }))
}

/// Runs as modprobe. The kernel passes `-q -- NAME`. Pods that enter the node's mount namespace may also pass module
/// parameters, or `-a` and several names.
pub(crate) fn main(arguments: &[String]) -> ExitCode {
    let (options, operands): (Vec<&str>, Vec<&str>) =
        arguments.iter().map(String::as_str).partition(|argument| argument.starts_with('-'));
    let is_known = |option: &&str| matches!(*option, "--" | "-a" | "--all" | "-q" | "--quiet" | "-v" | "--verbose");
    if operands.is_empty() || !options.iter().all(is_known) {
        eprintln!("usage: modprobe [-q] MODULE [PARAMETER=VALUE]... or modprobe [-q] -a MODULE...");
        return ExitCode::FAILURE;
    }
    let loads_all = options.iter().any(|option| matches!(*option, "-a" | "--all"));
    let (names, parameters) = operands.split_at(if loads_all { operands.len() } else { 1 });
    let dir = modules_dir();
    let loaded = Index::read(&dir)
        .and_then(|index| names.iter().try_for_each(|name| load(&index, &dir, name, &parameters.join(" "))));
    let Err(error) = loaded else { return ExitCode::SUCCESS };
    if !options.iter().any(|option| matches!(*option, "-q" | "--quiet")) {
        eprintln!("modprobe: {}", runtime::error_chain(&*error));
    }
    ExitCode::FAILURE
}

/// Loads the modules that have this name or alias. One success suffices, because some implementations of an algorithm
/// need a CPU feature.
fn load(index: &Index, dir: &Path, request: &str, parameters: &str) -> Result<(), BoxError> {
    let mut result: Result<(), BoxError> = match index.is_built_in(request) {
        true => Ok(()),
        false => Err(format!("module {request} not found in {}", dir.display()).into()),
    };
    for name in index.resolve(request) {
        let mut load_order = Vec::new();
        index.plan(&name, &mut HashSet::new(), &mut load_order);
        let mut inserted = Ok(());
        for path in load_order {
            // The kernel rejects a module whose required dependency has failed, so only its own result counts.
            if module_name(path) == name {
                inserted = insert(dir, path, parameters);
            } else {
                let _ = insert(dir, path, "");
            }
        }
        result = result.or(inserted);
    }
    result
}

fn insert(dir: &Path, path: &str, parameters: &str) -> Result<(), BoxError> {
    let name = module_name(path);
    if fs::read(format!("/sys/module/{name}/initstate")).is_ok_and(|state| state == b"live\n") {
        return Ok(());
    }
    let defaults = DEFAULT_PARAMETERS.iter().find(|(module, _)| *module == name).map_or("", |(_, defaults)| defaults);
    let file = File::open(dir.join(path)).path_context("open", path)?;
    let inserted = rustix::system::finit_module(&file, &CString::new(format!("{defaults} {parameters}"))?, 0);
    // The kernel has its own copy, so the file need not stay in the page cache.
    let _ = rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
    if inserted != Err(Errno::EXIST) {
        inserted.path_context("load", path)?;
    }
    Ok(())
}

/// The content of depmod's text files.
struct Index {
    /// Lines such as `kernel/a.ko: kernel/b.ko`, with all dependencies in reverse load order.
    dependencies: String,
    /// Lines such as `alias block-major-7-* loop`.
    aliases: String,
    /// Lines such as `softdep a pre: b post: c`.
    soft_dependencies: String,
    /// The paths that the built-in modules would have.
    built_in: String,
}

impl Index {
    fn read(dir: &Path) -> Result<Self, BoxError> {
        let read = |name: &str| fs::read_to_string(dir.join(name)).path_context("read", dir.join(name));
        Ok(Self {
            dependencies: read("modules.dep")?,
            aliases: read("modules.alias")?,
            soft_dependencies: read("modules.softdep")?,
            built_in: read("modules.builtin")?,
        })
    }

    fn is_built_in(&self, name: &str) -> bool {
        self.built_in.lines().any(|path| has_name(path, name))
    }

    /// Returns the path of a module and the paths of its dependencies.
    fn find(&self, name: &str) -> Option<(&str, &str)> {
        self.dependencies.lines().filter_map(|line| line.split_once(':')).find(|(path, _)| has_name(path, name))
    }

    /// Returns the names of the modules that a name or an alias denotes.
    fn resolve(&self, request: &str) -> Vec<String> {
        if let Some((path, _)) = self.find(request) {
            return vec![module_name(path)];
        }
        let aliases = self.aliases.lines().filter_map(|line| line.strip_prefix("alias ")?.rsplit_once(' '));
        aliases
            .filter(|(pattern, _)| matches_pattern(pattern.as_bytes(), request.as_bytes()))
            .map(|(_, name)| name.to_owned())
            .collect()
    }

    /// Appends the paths of a module and of its required and optional dependencies, in load order.
    fn plan<'a>(&'a self, name: &str, visited: &mut HashSet<String>, load_order: &mut Vec<&'a str>) {
        if !visited.insert(name.to_owned()) {
            return;
        }
        let Some((path, dependencies)) = self.find(name) else { return };
        let required = dependencies.split_whitespace().rev().map(module_name);
        for dependency in required.chain(self.soft_dependencies(name, "pre:")) {
            self.plan(&dependency, visited, load_order);
        }
        load_order.push(path);
        for dependency in self.soft_dependencies(name, "post:") {
            self.plan(&dependency, visited, load_order);
        }
    }

    /// Returns the optional dependencies of a module that follow `marker`.
    fn soft_dependencies(&self, name: &str, marker: &str) -> Vec<String> {
        self.soft_dependencies
            .lines()
            .filter_map(|line| line.strip_prefix("softdep ")?.strip_prefix(name)?.strip_prefix(' '))
            .flat_map(|list| {
                let after_marker = list.split_whitespace().skip_while(move |word| *word != marker).skip(1);
                after_marker.take_while(|word| !word.ends_with(':'))
            })
            .flat_map(|request| self.resolve(request))
            .collect()
    }
}

fn file_stem(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, file)| file).trim_end_matches(".ko")
}

fn module_name(path: &str) -> String {
    file_stem(path).replace('-', "_")
}

fn has_name(path: &str, name: &str) -> bool {
    matches_pattern(file_stem(path).as_bytes(), name.as_bytes())
}

/// Matches a pattern with `*` and `?`, in which `-` equals `_`. Only the aliases of hardware use other shell patterns.
fn matches_pattern(pattern: &[u8], text: &[u8]) -> bool {
    match (pattern, text) {
        ([], _) => text.is_empty(),
        ([b'*', rest @ ..], _) => (0..=text.len()).any(|skipped| matches_pattern(rest, &text[skipped..])),
        (_, []) => false,
        ([b'?', pattern @ ..], [_, text @ ..]) | ([b'-' | b'_', pattern @ ..], [b'-' | b'_', text @ ..]) => {
            matches_pattern(pattern, text)
        }
        ([expected, pattern @ ..], [actual, text @ ..]) => expected == actual && matches_pattern(pattern, text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index() -> Index {
        Index {
            dependencies: "k/a-x.ko: k/b.ko k/c.ko\nk/b.ko: k/c.ko\nk/c.ko:\nk/d.ko: k/c.ko\nk/e.ko: k/a-x.ko\n".into(),
            aliases: "alias block-major-7-* a_x\nalias hash d\nalias hash e\nalias b e\n".into(),
            soft_dependencies: "softdep b pre: d absent\nsoftdep a_x unmarked post: e\n".into(),
            built_in: "k/ext-4.ko\n".into(),
        }
    }

    #[test]
    fn a_request_is_a_name_or_an_alias() {
        let cases: [(&str, &[&str]); 6] = [
            ("a-x", &["a_x"]),
            ("block_major-7-12", &["a_x"]),
            ("block-major-70", &[]),
            ("hash", &["d", "e"]),
            ("b", &["b"]),
            ("../k/b", &[]),
        ];
        for (request, expected) in cases {
            assert_eq!(index().resolve(request), expected, "{request}");
        }
        assert!(load(&index(), Path::new("/none"), "ext_4", "").is_ok());
        let error = load(&index(), Path::new("/none"), "absent", "").unwrap_err();
        assert_eq!(error.to_string(), "module absent not found in /none");
    }

    #[test]
    fn required_and_optional_dependencies_load_in_order_and_once() {
        let (index, mut load_order) = (index(), Vec::new());
        index.plan("a_x", &mut HashSet::new(), &mut load_order);
        assert_eq!(load_order, ["k/c.ko", "k/d.ko", "k/b.ko", "k/a-x.ko", "k/e.ko"]);
    }
}
