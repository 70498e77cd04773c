//! Builds the *module drive*: a read-only file system with all modules of the guest kernel, uncompressed.
//!
//! A kernel package has no index of its modules, because depmod generates one on installation. This module writes the
//! same files, so that the host needs no depmod. The node agent and BusyBox read the text files, and kmod the binary
//! ones.

use super::kmod_index;
use super::modules::{self, ModuleTree};
use crate::{CacheOptions, Error, file_system};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const FREE_MIB: u64 = 8;

/// The metadata of a module on the drive.
#[derive(Debug)]
struct ModuleInfo {
    /// The path relative to the drive's root.
    path: String,
    /// The `.modinfo` section.
    modinfo: Vec<u8>,
}

impl ModuleInfo {
    fn values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        modules::modinfo_entries(&self.modinfo).filter_map(move |entry| entry.strip_prefix(key)?.strip_prefix('='))
    }

    /// Returns the path below `/dev` and the numbers of the device that loads this module when it is opened.
    fn static_device(&self) -> Option<String> {
        let name = self.values("alias").find_map(|alias| alias.strip_prefix("devname:"))?;
        self.values("alias").find_map(|alias| {
            let (kind, numbers) = alias.split_once("-major-")?;
            let (major, minor) = numbers.split_once('-')?;
            let (major, minor) = (major.parse::<u32>().ok()?, minor.parse::<u32>().ok()?);
            Some(format!("{name} {}{major}:{minor}", if kind == "block" { 'b' } else { 'c' }))
        })
    }
}

/// Creates the drive at `destination`, which appears only when it is complete.
pub(super) fn build(
    tree: &ModuleTree,
    destination: &Path,
    work_dir: &Path,
    options: &CacheOptions,
) -> Result<(), Error> {
    let (root, image) = (work_dir.join("drive-tree"), work_dir.join("drive-image"));
    let mut infos = BTreeMap::new();
    for (name, source) in &tree.files {
        let bytes = modules::read_module(source, work_dir, options)?;
        let Some(modinfo) = modules::modinfo(&bytes) else { continue };
        let path = tree.uncompressed_path(source);
        write_public(&root, &path, &bytes)?;
        infos.insert(name.clone(), ModuleInfo { path, modinfo: modinfo.to_vec() });
    }
    for (name, content) in index_files(&infos, &tree.builtin_list, &tree.builtin_modinfo) {
        write_public(&root, name, &content)?;
    }
    file_system::pack(&root, &image, FREE_MIB)?;
    durable_files::sync(&image).map_err(Error::file("sync", &image))?;
    fs::rename(&image, destination).map_err(Error::file("move into place", destination))
}

/// Writes a file below `root` that all users of the guest can read, whatever the host's umask is.
fn write_public(root: &Path, relative_path: &str, content: &[u8]) -> Result<(), Error> {
    let path = root.join(relative_path);
    let write = || {
        fs::create_dir_all(path.parent().unwrap_or(root))?;
        for dir in path.ancestors().skip(1).take_while(|dir| dir.starts_with(root)) {
            fs::set_permissions(dir, Permissions::from_mode(0o755))?;
        }
        fs::write(&path, content)?;
        fs::set_permissions(&path, Permissions::from_mode(0o644))
    };
    write().map_err(Error::file("write", &path))
}

/// Returns the name and content of each index file.
fn index_files(
    infos: &BTreeMap<String, ModuleInfo>,
    builtin_list: &str,
    builtin_modinfo: &[u8],
) -> Vec<(&'static str, Vec<u8>)> {
    let (mut dependency_lines, mut aliases) = (Vec::new(), Vec::new());
    let (mut alias_text, mut softdep_text, mut devname_text) = (String::new(), String::new(), String::new());
    for (name, info) in infos {
        let mut load_order = Vec::new();
        collect_dependencies(infos, info, &mut BTreeSet::from([name.clone()]), &mut load_order);
        let dependencies: String = load_order.iter().rev().flat_map(|path| [" ", path]).collect();
        dependency_lines.push((name.as_str(), format!("{}:{dependencies}", info.path)));
        alias_text.extend(info.values("alias").map(|alias| format!("alias {alias} {name}\n")));
        aliases.extend(info.values("alias").map(|alias| (normalize_alias(alias), name.as_str())));
        softdep_text.extend(info.values("softdep").map(|softdep| format!("softdep {name} {softdep}\n")));
        devname_text.extend(info.static_device().map(|device| format!("{name} {device}\n")));
    }
    let dependency_text: String = dependency_lines.iter().flat_map(|(_, line)| [line.as_str(), "\n"]).collect();
    let builtin_names: Vec<String> = builtin_list.lines().filter_map(modules::module_name).collect();
    let builtin_aliases: Vec<(String, &str)> = modules::modinfo_entries(builtin_modinfo)
        .filter_map(|entry| entry.split_once(".alias="))
        .map(|(name, alias)| (normalize_alias(alias), name))
        .collect();
    let alias_index =
        |aliases: &[(String, &str)]| kmod_index::encode(aliases.iter().map(|(alias, name)| (alias.as_str(), *name)));
    vec![
        ("modules.dep", dependency_text.into()),
        ("modules.dep.bin", kmod_index::encode(dependency_lines.iter().map(|(name, line)| (*name, line.as_str())))),
        ("modules.alias", alias_text.into()),
        ("modules.alias.bin", alias_index(&aliases)),
        ("modules.softdep", softdep_text.into()),
        ("modules.devname", devname_text.into()),
        ("modules.builtin", builtin_list.into()),
        ("modules.builtin.bin", kmod_index::encode(builtin_names.iter().map(|name| (name.as_str(), "")))),
        ("modules.builtin.modinfo", builtin_modinfo.into()),
        ("modules.builtin.alias.bin", alias_index(&builtin_aliases)),
        // kmod requires this index, which serves only to find a module by a symbol that it exports.
        ("modules.symbols.bin", kmod_index::encode([])),
    ]
}

/// Appends the paths of the transitive dependencies of a module, in load order.
fn collect_dependencies<'a>(
    infos: &'a BTreeMap<String, ModuleInfo>,
    module: &ModuleInfo,
    visited: &mut BTreeSet<String>,
    load_order: &mut Vec<&'a str>,
) {
    for name in modules::parse_dependencies(&module.modinfo) {
        if let Some(dependency) = infos.get(&name)
            && visited.insert(name)
        {
            collect_dependencies(infos, dependency, visited, load_order);
            load_order.push(&dependency.path);
        }
    }
}

/// Replaces hyphens with underscores, except in the character ranges of a pattern.
fn normalize_alias(alias: &str) -> String {
    let mut in_range = false;
    let normalize = |character| {
        in_range = character == '[' || in_range && character != ']';
        if character == '-' && !in_range { '_' } else { character }
    };
    alias.chars().map(normalize).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_lists_transitive_dependencies_aliases_and_devices() {
        let infos = [
            ("a", "depends=b-x,built_in\0alias=devname:net/a\0alias=char-major-10-200\0softdep=pre: c"),
            ("b_x", "depends=c\0alias=block-major-7-*\0alias=devname:b"),
            ("c", "depends="),
        ];
        let infos = infos.map(|(name, modinfo)| {
            (name.to_owned(), ModuleInfo { path: format!("kernel/{name}.ko"), modinfo: modinfo.into() })
        });
        let files = BTreeMap::from_iter(index_files(&infos.into(), "", b""));
        let text = |name: &str| String::from_utf8_lossy(&files[name]);
        assert_eq!(
            text("modules.dep"),
            "kernel/a.ko: kernel/b_x.ko kernel/c.ko\nkernel/b_x.ko: kernel/c.ko\nkernel/c.ko:\n"
        );
        assert!(text("modules.alias").contains("alias block-major-7-* b_x\n"));
        assert_eq!(text("modules.softdep"), "softdep a pre: c\n");
        assert_eq!(text("modules.devname"), "a net/a c10:200\n");
        assert_eq!(normalize_alias("a-b[0-9]-*"), "a_b[0-9]_*");
    }
}
