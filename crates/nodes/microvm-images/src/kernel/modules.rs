//! Finds the kernel modules in a package and orders them by dependency.

use crate::{CacheOptions, Error, files, program};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The module sets in the initramfs, which the node agent itself needs. It loads `base` at boot and the others on
/// demand. Pods get their modules from the module drive.
pub(super) const MODULE_SETS: &[(&str, &[&str])] = &[
    ("base", &["virtio_pci", "virtio_blk", "virtio_net", "overlay"]),
    ("pod", &["veth", "bridge"]),
    // The agent does not use `nft_numgen`, but any change to these sets makes every host download its kernel again.
    (
        "nft",
        &["crc32c_generic", "nf_tables", "nft_chain_nat", "nft_nat", "nft_masq", "nft_redir", "nft_ct", "nft_numgen"],
    ),
    ("conntrack", &["crc32c_generic", "nf_conntrack_netlink"]),
    ("nft-filter", &["crc32c_generic", "nf_tables", "nft_ct", "nft_limit", "nft_reject_inet"]),
    ("disk", &["crc32c_generic", "virtio_scsi", "sd_mod", "erofs"]),
    ("iso", &["isofs"]),
    ("nbd", &["crc32c_generic", "nbd", "erofs"]),
    ("tun", &["tun"]),
];

/// Modules that newer kernels have renamed, each with an alias that all versions declare.
const STABLE_ALIASES: &[(&str, &str)] = &[("crc32c_generic", "crypto_crc32c")];

/// A deeper dependency chain is treated as a cycle.
const MAX_DEPTH: usize = 32;

/// A module with its file's bytes, uncompressed.
#[derive(Debug)]
pub(super) struct Module {
    /// Name, with underscores.
    pub name: String,
    /// The ELF file.
    pub bytes: Vec<u8>,
}

/// The modules of an unpacked package.
#[derive(Debug, Default)]
pub(super) struct ModuleTree {
    /// The directories that contain a directory for each kernel release.
    roots: Vec<PathBuf>,
    /// The file of each module, by name.
    pub files: BTreeMap<String, PathBuf>,
    /// The content of `modules.builtin`.
    pub builtin_list: String,
    /// The content of `modules.builtin.modinfo`.
    pub builtin_modinfo: Vec<u8>,
    /// Names and aliases of the built-in modules.
    builtin: BTreeSet<String>,
    /// Maps aliases to module names. Filled on first use, because that reads every module.
    aliases: OnceCell<BTreeMap<String, String>>,
}

impl ModuleTree {
    /// Finds the modules below an unpacked package.
    pub(super) fn read(package_dir: &Path) -> Result<Self, Error> {
        let mut pending_dirs: Vec<PathBuf> = ["lib/modules", "usr/lib/modules"]
            .iter()
            .map(|dir| package_dir.join(dir))
            .filter(|dir| dir.is_dir())
            .collect();
        let mut modules = Self { roots: pending_dirs.clone(), ..Self::default() };
        while let Some(dir) = pending_dirs.pop() {
            for entry in fs::read_dir(&dir).map_err(Error::file("read", &dir))? {
                let path = entry.map_err(Error::file("read", &dir))?.path();
                if path.is_symlink() {
                    continue;
                }
                let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
                if path.is_dir() {
                    pending_dirs.push(path);
                } else if name == "modules.builtin" {
                    let list = fs::read_to_string(&path).map_err(Error::file("read", &path))?;
                    modules.builtin.extend(list.lines().filter_map(module_name));
                    modules.builtin_list = list;
                } else if name == "modules.builtin.modinfo" {
                    // Its entries have the form `module.key=value`.
                    let info = fs::read(&path).map_err(Error::file("read", &path))?;
                    modules
                        .builtin
                        .extend(modinfo_entries(&info).filter_map(|entry| parse_alias(entry.split_once('.')?.1)));
                    modules.builtin_modinfo = info;
                } else if let Some(name) = module_name(name) {
                    modules.files.insert(name, path);
                }
            }
        }
        Ok(modules)
    }

    /// Returns the path of one of the [`Self::files`] within its release's directory, without a compression suffix.
    pub(super) fn uncompressed_path(&self, file: &Path) -> String {
        let path = self.roots.iter().find_map(|root| file.strip_prefix(root).ok()).unwrap_or(file).to_string_lossy();
        let path = path.split_once('/').map_or(&*path, |(_release, path)| path);
        format!("{}.ko", path.rsplit_once(".ko").map_or(path, |(stem, _)| stem))
    }

    /// Returns the named modules and their transitive dependencies, in load order.
    pub(super) fn with_dependencies(
        &self,
        names: &[&str],
        work_dir: &Path,
        options: &CacheOptions,
    ) -> Result<Vec<Module>, Error> {
        let mut order = Vec::new();
        for name in names {
            self.visit(name, 0, &mut order, work_dir, options)?;
        }
        Ok(order)
    }

    /// Finds the module with this name or alias. Returns `None` if it is built in.
    fn resolve(
        &self,
        requested: &str,
        work_dir: &Path,
        options: &CacheOptions,
    ) -> Result<Option<(&String, &PathBuf)>, Error> {
        if let Some(module) = self.files.get_key_value(requested) {
            return Ok(Some(module));
        }
        let stable_alias =
            STABLE_ALIASES.iter().find(|(name, _)| *name == requested).map_or(requested, |(_, alias)| *alias);
        if self.builtin.contains(requested) || self.builtin.contains(stable_alias) {
            return Ok(None);
        }
        let aliases = self.aliases(work_dir, options)?;
        let name = aliases.get(requested).or_else(|| aliases.get(stable_alias));
        let name = name.ok_or_else(|| Error::Kernel(format!("{requested} is neither built in nor a module")))?;
        Ok(self.files.get_key_value(name))
    }

    /// Maps aliases to module names by reading every module. A package has no `modules.alias` file, because depmod
    /// generates it on installation.
    fn aliases(&self, work_dir: &Path, options: &CacheOptions) -> Result<&BTreeMap<String, String>, Error> {
        if let Some(aliases) = self.aliases.get() {
            return Ok(aliases);
        }
        let mut aliases = BTreeMap::new();
        // Accelerated variants share the alias of the generic module, but fail to load on a CPU without their feature.
        for (name, path) in self.files.iter().filter(|(_, path)| !path.to_string_lossy().contains("/kernel/arch/")) {
            let bytes = read_module(path, work_dir, options)?;
            aliases.extend(
                modinfo_entries(modinfo(&bytes).unwrap_or_default())
                    .filter_map(parse_alias)
                    .map(|alias| (alias, name.clone())),
            );
        }
        Ok(self.aliases.get_or_init(|| aliases))
    }

    fn visit(
        &self,
        name: &str,
        depth: usize,
        order: &mut Vec<Module>,
        work_dir: &Path,
        options: &CacheOptions,
    ) -> Result<(), Error> {
        let Some((name, path)) = self.resolve(name, work_dir, options)? else { return Ok(()) };
        if order.iter().any(|module| module.name == *name) {
            return Ok(());
        }
        if depth > MAX_DEPTH {
            return Err(Error::Kernel(format!("the module {name} depends on itself")));
        }
        let bytes = read_module(path, work_dir, options)?;
        let info = modinfo(&bytes).ok_or_else(|| Error::Kernel(format!("{name} is not a kernel module")))?;
        for dependency in parse_dependencies(info) {
            self.visit(&dependency, depth + 1, order, work_dir, options)?;
        }
        order.push(Module { name: name.to_owned(), bytes });
        Ok(())
    }
}

/// Returns the module name for a file path. For example, `virtio-net.ko.xz` and `virtio_net.ko` both give `virtio_net`.
pub(super) fn module_name(path: &str) -> Option<String> {
    let file = path.rsplit('/').next()?;
    let (name, suffix) = file.split_once(".ko")?;
    matches!(suffix, "" | ".xz" | ".zst" | ".gz").then(|| name.replace('-', "_"))
}

/// Reads a module, and decompresses it if necessary.
pub(super) fn read_module(path: &Path, work_dir: &Path, options: &CacheOptions) -> Result<Vec<u8>, Error> {
    let tool = match path.extension().and_then(|extension| extension.to_str()) {
        Some("xz") => "xz",
        Some("zst") => "zstd",
        Some("gz") => "gzip",
        _ => return fs::read(path).map_err(Error::file("read", path)),
    };
    // The tools write beside their input and drop the suffix. The input may be the operator's, so it is copied.
    let copy = files::temp_path(work_dir).with_extension(path.extension().unwrap_or_default());
    fs::copy(path, &copy).map_err(Error::file("copy", path))?;
    let mut unpack = Command::new(tool);
    unpack.args(["-d", "-k", "-f"]).arg(&copy);
    program::run(&mut unpack, work_dir, options.fetch_timeout)?;
    files::remove(&copy)?;
    let decompressed = copy.with_extension("");
    let bytes = fs::read(&decompressed).map_err(Error::file("read", &decompressed))?;
    files::remove(&decompressed)?;
    Ok(bytes)
}

/// Returns the `.modinfo` section, which holds NUL-terminated `key=value` strings.
pub(super) fn modinfo(elf: &[u8]) -> Option<&[u8]> {
    if elf.get(..6)? != b"\x7fELF\x02\x01" {
        return None;
    }
    // The ELF header fields `e_shoff`, `e_shentsize`, `e_shnum` and `e_shstrndx`.
    let section_table_offset = usize::try_from(read_le(elf, 0x28, 8)?).ok()?;
    let (header_bytes, section_count, name_section_index) =
        (read_le(elf, 0x3a, 2)? as usize, read_le(elf, 0x3c, 2)? as usize, read_le(elf, 0x3e, 2)? as usize);
    let section = |index: usize| {
        let header = elf.get(section_table_offset.checked_add(index.checked_mul(header_bytes)?)?..)?;
        // The section header fields `sh_name`, `sh_offset` and `sh_size`.
        let (name, start, length) = (read_le(header, 0, 4)?, read_le(header, 0x18, 8)?, read_le(header, 0x20, 8)?);
        let start = usize::try_from(start).ok()?;
        let end = start.checked_add(usize::try_from(length).ok()?)?;
        Some((usize::try_from(name).ok()?, start, end))
    };
    let (_, start, end) = section(name_section_index)?;
    let section_names = elf.get(start..end)?;
    (0..section_count).filter_map(section).find_map(|(name, start, end)| {
        let name = section_names.get(name..)?;
        if name.starts_with(b".modinfo\0") { elf.get(start..end) } else { None }
    })
}

pub(super) fn modinfo_entries(info: &[u8]) -> impl Iterator<Item = &str> {
    info.split(|byte| *byte == 0).filter_map(|entry| std::str::from_utf8(entry).ok())
}

fn parse_alias(entry: &str) -> Option<String> {
    Some(entry.strip_prefix("alias=")?.replace('-', "_"))
}

pub(super) fn parse_dependencies(info: &[u8]) -> Vec<String> {
    modinfo_entries(info)
        .filter_map(|entry| entry.strip_prefix("depends="))
        .flat_map(|list| list.split(','))
        .filter(|name| !name.is_empty())
        .map(|name| name.replace('-', "_"))
        .collect()
}

fn read_le(bytes: &[u8], offset: usize, width: usize) -> Option<u64> {
    let field = bytes.get(offset..offset.checked_add(width)?)?;
    Some(field.iter().rev().fold(0, |value, byte| value << 8 | u64::from(*byte)))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// An ELF file with a name table and a `.modinfo` section.
    fn module_elf(depends: &str) -> Vec<u8> {
        let (names, info) = (b"\0.modinfo\0".to_vec(), format!("license=GPL\0depends={depends}\0name=x\0"));
        let mut elf = vec![0; 64];
        elf[..6].copy_from_slice(b"\x7fELF\x02\x01");
        let sections = [(0, 0, 0), (0, 64, names.len()), (1, 64 + names.len(), info.len())];
        elf.extend(&names);
        elf.extend(info.bytes());
        let table = elf.len() as u64;
        elf[0x28..0x30].copy_from_slice(&table.to_le_bytes());
        elf[0x3a] = 64;
        elf[0x3c] = 3;
        elf[0x3e] = 1;
        for (name, start, length) in sections {
            let mut header = [0u8; 64];
            header[0] = name;
            header[0x18..0x20].copy_from_slice(&(start as u64).to_le_bytes());
            header[0x20..0x28].copy_from_slice(&(length as u64).to_le_bytes());
            elf.extend(header);
        }
        elf
    }

    fn module_tree(modules: &[(&str, &str)], builtin: &str) -> (tempfile::TempDir, ModuleTree) {
        let dir = tempfile::tempdir().unwrap();
        let kernel = dir.path().join("lib/modules/6/kernel");
        fs::create_dir_all(kernel.join("arch")).unwrap();
        for (name, depends) in modules {
            fs::write(kernel.join(name), module_elf(depends)).unwrap();
        }
        fs::write(dir.path().join("lib/modules/6/modules.builtin"), builtin).unwrap();
        let tree = ModuleTree::read(dir.path()).unwrap();
        (dir, tree)
    }

    fn load_order(tree: &ModuleTree, requested: &[&str]) -> Result<Vec<String>, Error> {
        let options = CacheOptions::new("c", "a");
        Ok(tree.with_dependencies(requested, Path::new("."), &options)?.into_iter().map(|module| module.name).collect())
    }

    #[test]
    fn dependencies_come_first_and_once() {
        let modules = [("a.ko", "b-x,c"), ("b-x.ko", "c,core"), ("c.ko", ""), ("d.ko", "c")];
        let (_dir, tree) = module_tree(&modules, "kernel/core.ko\nkernel/veth.ko\n");
        assert_eq!(load_order(&tree, &["a", "veth", "d"]).unwrap(), ["c", "b_x", "a", "d"]);
    }

    #[test]
    fn a_renamed_module_is_found_by_alias_or_as_a_built_in() {
        let info = "\0alias=crypto-crc32c";
        let (dir, tree) = module_tree(&[("crc32c-cryptoapi.ko", info), ("arch/crc32c-intel.ko", info)], "");
        assert_eq!(load_order(&tree, &["crc32c_generic", "crypto_crc32c"]).unwrap(), ["crc32c_cryptoapi"]);
        fs::write(dir.path().join("lib/modules/6/modules.builtin.modinfo"), "crc32c.alias=crypto-crc32c\0").unwrap();
        assert!(load_order(&ModuleTree::read(dir.path()).unwrap(), &["crc32c_generic"]).unwrap().is_empty());
    }

    #[test]
    fn missing_and_circular_dependencies_are_reported() {
        let (_dir, tree) = module_tree(&[("a.ko", "nowhere"), ("b.ko", "c"), ("c.ko", "b")], "");
        assert!(load_order(&tree, &["a"]).unwrap_err().to_string().contains("nowhere"));
        assert!(load_order(&tree, &["b"]).unwrap_err().to_string().contains("depends on itself"));
    }

    #[test]
    fn paths_on_the_drive_omit_the_release_and_the_compression() {
        let (_dir, tree) = module_tree(&[("arch/a-b.ko.xz", "")], "");
        assert_eq!(tree.uncompressed_path(&tree.files["a_b"]), "kernel/arch/a-b.ko");
    }

    #[test]
    fn truncated_files_are_not_modules() {
        let elf = module_elf("a");
        assert!(modinfo(&elf).is_some());
        for length in 0..elf.len() - 64 {
            assert!(modinfo(&elf[..length]).is_none(), "cut at {length}");
        }
    }
}
